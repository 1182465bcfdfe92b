//! A client whose objects live long enough to be converted to shards, and are then read.
//!
//! The objects of the other clients are too small to be worth coding, and are overwritten within
//! seconds. Without this client, faults would hardly ever meet a conversion.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use checker::{Condition, KeyIndex, OpRequest};

use super::{ChaosRng, LoadState, lock, perform};

/// The keys, which follow those of the other clients in the same bucket.
pub(super) const KEYS: Range<KeyIndex> = super::KEYS..super::KEYS + 256;
/// The lengths of the bodies in bytes. Those from 1 MiB on are coded as they are written.
const BODY_BYTES: Range<u64> = 700_000..1_100_000;
/// The pause before each key. So an object lives for more than half a minute.
const PAUSE: Duration = Duration::from_millis(120);

/// Reads and then overwrites one key after the other, until the load is over.
pub(super) async fn client(shared: Arc<LoadState>) {
    let mut rng = ChaosRng::new(0);
    for key in KEYS.cycle().take_while(|_| !shared.is_over.load(Ordering::Acquire)) {
        tokio::time::sleep(PAUSE).await;
        let bytes = BODY_BYTES.start + rng.below(BODY_BYTES.end - BODY_BYTES.start);
        let put = OpRequest::Put { key, condition: Condition::None, bytes, by_upload: false };

        for request in [OpRequest::Get { key }, put] {
            if lock(&shared.avoided).is_some() {
                break;
            }
            perform(&shared, 0, request).await;
        }
    }
}
