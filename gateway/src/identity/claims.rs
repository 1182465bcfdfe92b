//! Chooses which claims of a provider's token its session keeps, for the policies of the role.
//!
//! Policies can change during a session, so it keeps all claims that fit into its token. Of the
//! others it keeps the names, because a policy must not take them for missing. If not even a name
//! fits, the empty name stands for it.

use std::collections::BTreeMap;

/// Maximum size of the kept claims in bytes. Clients send the session token with each request.
const CLAIM_BYTES_MAX: usize = 2048;
/// Bytes that a name or a value takes in the token besides its text.
const OVERHEAD_BYTES: usize = 3;

/// Returns the claims in the form of `WebIdentity::claims`, in at most `free_bytes`. The smallest
/// come first, so that a long list of groups does not displace a name.
pub(super) fn kept(
    claims: &[(String, Vec<String>)],
    free_bytes: usize,
) -> BTreeMap<String, Vec<String>> {
    let bytes_of = |name: &String, values: &[String]| -> usize {
        values.iter().chain([name]).map(|text| text.len() + OVERHEAD_BYTES).sum()
    };
    let is_usable =
        |(name, values): &&(String, Vec<String>)| !name.is_empty() && !values.is_empty();
    let mut claims: Vec<_> = claims.iter().filter(is_usable).collect();
    claims.sort_by_cached_key(|(name, values)| bytes_of(name, values));

    let (mut kept, mut left) = (BTreeMap::new(), free_bytes.min(CLAIM_BYTES_MAX));
    for (name, values) in claims {
        let values = if bytes_of(name, values) <= left { values.clone() } else { Vec::new() };
        match left.checked_sub(bytes_of(name, &values)) {
            Some(rest) => {
                left = rest;
                kept.insert(name.clone(), values);
            }
            None => drop(kept.insert(String::new(), Vec::new())),
        }
    }
    kept
}
