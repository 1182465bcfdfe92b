//! Chooses which claims of a provider's token its session keeps, for the policies of the role.
//!
//! Policies can change during a session, so it keeps all claims that fit into its token. Of the
//! others it keeps the names, because a policy must not take them for missing.

use std::collections::BTreeMap;

/// Maximum size of the kept values in bytes. Clients send the session token with each request.
const VALUE_BYTES_MAX: usize = 2048;
/// Bytes that a value takes in the token besides its text.
const VALUE_OVERHEAD_BYTES: usize = 2;

/// Returns the claims in the form of `WebIdentity::claims`. The smallest come first, so that a long
/// list of groups does not displace a name.
pub(super) fn kept(claims: &[(String, Vec<String>)]) -> BTreeMap<String, Vec<String>> {
    let bytes_of = |values: &[String]| -> usize {
        values.iter().map(|value| value.len() + VALUE_OVERHEAD_BYTES).sum()
    };
    let mut claims: Vec<_> = claims.iter().filter(|(_, values)| !values.is_empty()).collect();
    claims.sort_by_cached_key(|(_, values)| bytes_of(values));

    let (mut kept, mut bytes) = (BTreeMap::new(), 0);
    for (name, values) in claims {
        bytes += bytes_of(values);
        kept.insert(
            name.clone(),
            if bytes <= VALUE_BYTES_MAX { values.clone() } else { Vec::new() },
        );
    }
    kept
}
