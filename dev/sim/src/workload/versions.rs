//! The clients of versioned buckets. They write, delete, restore, remove, lock and list versions of
//! a few keys.
//!
//! One bucket has an object lock. The versioning of the other one is suspended and enabled again
//! all the time.
//!
//! Not here: how an operation is carried out (`gateway`).

use std::collections::BTreeMap;
use std::rc::Rc;

use checker::{Answer, Ask, Condition, KeyIndex, Lock, Look, Version};
use futures_util::future;
use platform::{node, task};
use rand::Rng;
use rand::seq::IndexedRandom;
use rand_chacha::ChaCha8Rng;

use super::perform;
use crate::gateway::{LOCKED_KEYS, Manner, VERSIONED_KEYS};
use crate::run::Run;
use crate::seed;

/// Percentage of removals for each version that a key has. It keeps the number of versions small.
const REMOVALS: usize = 5;
/// Maximum percentage of removals. Locked versions stay, whatever is tried.
const REMOVALS_MAX: usize = 50;

/// Runs one client until the load ends.
pub(crate) async fn client(run: Rc<Run>, number: usize) {
    let mut draws = seed::stream(run.seed, &format!("versions {number}"));
    let keys = run.plan.versioned_keys();
    // The versions of each key as this client last saw them, the newest first.
    let mut seen: BTreeMap<KeyIndex, Vec<Version>> = BTreeMap::new();
    let mut has_buckets = false;
    while !run.is_load_over() {
        run.pause(&mut draws).await;
        let Some((index, gateway)) = run.cluster.gateways().choose(&mut draws).cloned() else {
            continue;
        };
        if !has_buckets || draws.random_ratio(1, 40) {
            let is_enabled = draws.random();
            let set = node::enter(Some(index), || {
                task::spawn(async move {
                    if !has_buckets {
                        gateway.create_versioned_buckets().await?;
                    }
                    gateway.set_versioning(is_enabled).await
                })
            });
            has_buckets |= matches!(set.await, Ok(Ok(())));
            continue;
        }
        let Some(key) = keys.choose(&mut draws).copied() else { return };
        let known = seen.entry(key).or_default();
        let ask = draw_ask(&run, &mut draws, key, known);
        let manner = Manner { replication: run.plan.replication(&mut draws), ..Manner::default() };
        // A lock often races with a deletion, because only one of them may succeed.
        let rival = match ask {
            Ask::Lock { key, version, .. } if draws.random() => Some(Ask::Remove { key, version }),
            _ => None,
        };
        let rival = rival.map(|rival| perform(&run, index, gateway.clone(), rival, manner));
        let answer = perform(&run, index, gateway.clone(), ask.clone(), manner);
        let (answer, _) = future::join(answer, future::OptionFuture::from(rival)).await;
        match (ask, answer) {
            (_, Answer::Added { version, .. }) => known.insert(0, version),
            (Ask::Look { look: Look::ListVersions, .. }, Answer::Shown { versions, .. }) => {
                *known = versions
            }
            (Ask::Remove { version, .. }, Answer::Deleted { .. }) => {
                known.retain(|known| known.name != version);
            }
            _ => {}
        }
    }
}

fn draw_ask(run: &Run, draws: &mut ChaCha8Rng, key: KeyIndex, known: &[Version]) -> Ask {
    // The newest version is chosen often, because it decides what is visible.
    let chosen = if draws.random() { known.first() } else { known.choose(draws) };
    let removals = (REMOVALS * known.len()).min(REMOVALS_MAX);
    if let Some(chosen) = chosen
        && draws.random_range(0..100) < removals
    {
        return Ask::Remove { key, version: chosen.name };
    }
    match (draws.random_range(0..100), chosen) {
        (0..10, Some(Version { name, content: Some(_) })) => Ask::Restore { key, version: *name },
        (10..20, Some(Version { name, .. })) if key >= LOCKED_KEYS => {
            let locks = [Lock::Hold, Lock::Hold, Lock::NoHold, Lock::NoHold, Lock::Retention];
            Ask::Lock { key, version: *name, lock: *locks.choose(draws).unwrap_or(&Lock::Hold) }
        }
        (20..25, Some(Version { name, .. })) => Ask::Look { key, look: Look::GetVersion(*name) },
        (25..30, _) => {
            let first = if key < LOCKED_KEYS { VERSIONED_KEYS } else { LOCKED_KEYS };
            Ask::Copy { from: first + draws.random_range(0..run.plan.version_keys), to: key }
        }
        (30..35, _) => Ask::Look { key, look: Look::Get },
        (35..45, _) => Ask::Look { key, look: Look::List },
        (45..60, _) => Ask::Look { key, look: Look::ListVersions },
        (60..75, _) => Ask::Delete { key },
        _ => Ask::Put {
            key,
            condition: if draws.random_ratio(1, 4) { Condition::IfAbsent } else { Condition::None },
            bytes: run.plan.draw_bytes(draws),
            by_upload: draws.random_ratio(1, 8),
        },
    }
}
