//! The MessagePack decoder, on the requests that nodes send each other.
//!
//! Properties: whatever it accepts, `rmp-serde` reads as the same value, and both encode that value
//! to the same bytes.

use anyhow::Result;
use serde::de::IgnoredAny;
use wire::message_pack::{decode, encode};
use wire::names::BucketName;
use wire::om::{Authority, GetBucket, OmRequest};
use wire::storage::reconcile::GetReconciliation;

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let name = BucketName::new("photos").expect("it is a valid name");
    let requests: [OmRequest; 2] =
        [GetBucket { name, authority: Authority::default() }.into(), GetReconciliation {}.into()];
    requests.iter().map(encode).collect()
}

pub(crate) fn run(input: &[u8]) -> Result<()> {
    // This reaches every kind of value, whatever the fuzzer has learnt about requests.
    if decode::<IgnoredAny>(input).is_ok() {
        rmp_serde::from_slice::<IgnoredAny>(input).expect("rmp-serde accepts it too");
    }

    let ours: OmRequest = decode(input)?;
    let theirs: OmRequest = rmp_serde::from_slice(input).expect("rmp-serde accepts it too");
    assert_eq!(ours, theirs);
    assert_eq!(encode(&ours), rmp_serde::to_vec(&theirs)?);
    Ok(())
}
