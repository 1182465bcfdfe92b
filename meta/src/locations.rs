//! A cache of container locations that SCM reported, with a limited size.
//!
//! The cache has two maps. When `young` is full, it replaces `old`, and the entries that were in
//! `old` are dropped. An entry that is used moves from `old` to `young`, so only unused entries are
//! dropped. This needs no list of recent uses and no clock, and it behaves the same in every run.
//!
//! Not here: asking SCM (see `leader_memory`).

use std::collections::BTreeMap;
use std::mem;

use wire::block::ContainerLocation;
use wire::ids::ContainerId;

/// Maximum number of entries in each map. Both maps together take about 10 MiB.
const GENERATION_ENTRIES_MAX: usize = 32_768;

/// A cache of container locations. See the module.
#[derive(Debug)]
pub(crate) struct LocationCache {
    ttl_ms: u64,
    young: BTreeMap<ContainerId, CachedLocation>,
    old: BTreeMap<ContainerId, CachedLocation>,
}

#[derive(Debug, Clone)]
struct CachedLocation {
    location: ContainerLocation,
    expires_ms: u64,
}

impl LocationCache {
    /// Creates a cache whose entries are valid for `ttl_ms`.
    pub(crate) fn new(ttl_ms: u64) -> Self {
        Self { ttl_ms, young: BTreeMap::new(), old: BTreeMap::new() }
    }

    /// Returns the location of a container, if it is known and still valid. `now_ms` is steady
    /// time.
    pub(crate) fn get(&mut self, container: ContainerId, now_ms: u64) -> Option<ContainerLocation> {
        let entry = match self.young.get(&container) {
            Some(entry) => entry.clone(),
            None => {
                let entry = self.old.remove(&container)?;
                self.put(container, entry.clone());
                entry
            }
        };
        (entry.expires_ms > now_ms).then_some(entry.location)
    }

    /// Adds a location that SCM reported.
    pub(crate) fn insert(&mut self, location: ContainerLocation, now_ms: u64) {
        let expires_ms = now_ms + self.ttl_ms;
        self.put(location.container, CachedLocation { location, expires_ms });
    }

    /// Forgets a container.
    pub(crate) fn remove(&mut self, container: ContainerId) {
        self.young.remove(&container);
        self.old.remove(&container);
    }

    fn put(&mut self, container: ContainerId, entry: CachedLocation) {
        if self.young.len() >= GENERATION_ENTRIES_MAX {
            self.old = mem::take(&mut self.young);
        }
        self.young.insert(container, entry);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn location(container: u64) -> ContainerLocation {
        ContainerLocation { container: ContainerId(container), replicas: Vec::new(), coded: None }
    }

    #[test]
    fn what_was_said_is_believed_for_a_while() {
        let mut cache = LocationCache::new(100);
        cache.insert(location(1), 1000);
        assert_eq!(cache.get(ContainerId(1), 1099), Some(location(1)));
        assert_eq!(cache.get(ContainerId(1), 1100), None);
        assert_eq!(cache.get(ContainerId(2), 1000), None);
        cache.insert(location(1), 2000);
        cache.remove(ContainerId(1));
        assert_eq!(cache.get(ContainerId(1), 2000), None);
    }

    #[test]
    fn what_is_asked_for_stays_and_the_rest_is_bounded() {
        let mut cache = LocationCache::new(u64::MAX / 2);
        let count = GENERATION_ENTRIES_MAX as u64 * 4;
        for container in 0..count {
            cache.insert(location(container), 0);
            assert!(cache.get(ContainerId(0), 0).is_some(), "asked for all the time");
        }
        assert!(cache.young.len() + cache.old.len() <= 2 * GENERATION_ENTRIES_MAX);
        assert!(cache.get(ContainerId(1), 0).is_none(), "long forgotten");
    }
}
