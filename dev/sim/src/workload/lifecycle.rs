//! A client whose keys a lifecycle rule removes.
//!
//! The rule must not remove a key early, or one that it does not name. In the end it must have
//! removed all others. The other buckets have a rule that judges every version and names none.

use std::rc::Rc;
use std::time::Duration;

use node::config::Role;
use rand::seq::IndexedRandom;
use s3_client::{ListRequest, Payload};
use tokio::time::{Instant, sleep};

use crate::cluster::LIFECYCLE_DAY;
use crate::plan::workload::LIFECYCLE_BUCKET;
use crate::run::Run;
use crate::seed::{self, millis};
use crate::shape::SKEW_MS_MAX;

/// The prefix of the keys that expire, and their life in days.
const EXPIRING: &str = "old/";
const DAYS: u32 = 2;

/// Returns the lifecycle configuration of a bucket.
pub(super) fn rules(bucket: &str) -> String {
    let (filter, more) = match bucket {
        LIFECYCLE_BUCKET => (format!("<Prefix>{EXPIRING}</Prefix>"), ""),
        _ => (
            "<Tag><Key>is</Key><Value>nowhere</Value></Tag>".to_owned(),
            "<NoncurrentVersionExpiration><NoncurrentDays>1</NoncurrentDays>\
             </NoncurrentVersionExpiration>",
        ),
    };
    format!(
        "<LifecycleConfiguration><Rule><Status>Enabled</Status><Filter>{filter}</Filter>\
         <Expiration><Days>{DAYS}</Days></Expiration>{more}</Rule></LifecycleConfiguration>"
    )
}

/// Writes a key that expires and one that stays, again and again until the load ends.
pub(super) async fn client(run: Rc<Run>) {
    let mut rng = seed::stream(run.seed, "lifecycle");
    let shortest_life = LIFECYCLE_DAY * DAYS - Duration::from_millis(2 * SKEW_MS_MAX as u64);
    for number in (0..).take_while(|_| !run.is_load_over.get()) {
        run.pause(&mut rng).await;
        let Some(gateway) = run.cluster.ready(Role::Gateway).choose(&mut rng).copied() else {
            continue;
        };
        let (s3, outside) = (run.s3(gateway), &run.cluster.outside);
        let put = async |key: &str| {
            outside
                .run(s3.put_object(LIFECYCLE_BUCKET, key, Payload::from(vec![7; 100])))
                .await
                .is_ok()
        };

        let (kept, expiring) = (format!("kept/{number}"), format!("{EXPIRING}{number}"));
        if put(&kept).await {
            run.kept_keys.borrow_mut().insert(kept);
        }
        let begun = Instant::now();
        if put(&expiring).await {
            sleep(millis(&mut rng, 0..shortest_life.as_millis() as u64)).await;
            let found = outside.run(s3.head_object(LIFECYCLE_BUCKET, &expiring)).await;
            if found.is_err_and(|error| error.is_not_found()) && begun.elapsed() < shortest_life {
                run.violation(format!("{expiring} has expired after {:?}", begun.elapsed()));
            }
        }
    }
}

/// Checks that the bucket has all keys that stay, and none that expires.
pub(crate) async fn expired(run: Rc<Run>) -> Result<(), String> {
    let (s3, all) = (run.s3(run.cluster.gateways()[0]), ListRequest::default());
    let page = run.cluster.outside.run(s3.list_objects_v2(LIFECYCLE_BUCKET, &all)).await;
    let keys = page.map_err(|error| error.to_string())?.objects.into_iter().map(|entry| entry.key);
    let keys: Vec<String> = keys.collect();

    if let Some(lost) = run.kept_keys.borrow().iter().find(|key| !keys.contains(key)) {
        run.violation(format!("{lost} is gone, although no rule names it"));
    }
    keys.into_iter().find(|key| key.starts_with(EXPIRING)).map_or(Ok(()), Err)
}
