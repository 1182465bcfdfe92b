//! Limits unauthenticated connections, so that they cannot lock out legitimate clients.
//!
//! Anyone who can reach a port can open connections and send nothing. With a plain connection
//! limit, an attacker would fill every slot. So a new connection is *pending* until its first
//! request with a valid signature, made with the cluster key on an internal port or a user's
//! credentials on the other ports.
//!
//! When the pending list is full, the oldest connection from the address with the most pending
//! connections is closed. A legitimate client authenticates long before it becomes the oldest.
//! There is no limit per address, because an address may be a proxy or a client that opens many
//! connections concurrently. Such an address may fill the list, but it is the first to lose
//! connections.
//!
//! Invariant: at most `pending_max` connections are pending. Authenticated connections do not
//! count.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use platform::fair_share::{Budget, EvictableGrant, Limits, Payer};
use tokio::sync::Notify;

/// IPv6 prefix length. A client with one address controls the whole /64, so it counts as one
/// client.
const NETWORK_BITS: u32 = 64;

/// The connections that are not authenticated yet.
#[derive(Debug)]
pub struct PendingConnections(Arc<Budget>);

/// A connection's slot in the pending list. Clones share it, and dropping the last one releases it.
#[derive(Debug, Clone)]
pub struct PendingSlot(Arc<PendingEntry>);

#[derive(Debug)]
struct PendingEntry {
    list: Arc<Budget>,
    payer: Payer,
    /// Released when the connection is authenticated, and while the slot is suspended.
    grant: Mutex<Option<EvictableGrant>>,
    is_authenticated: AtomicBool,
    evicted: Arc<Notify>,
}

impl PendingConnections {
    /// Creates a pending list in which at most `pending_max` connections wait.
    pub fn new(pending_max: usize) -> Self {
        Self(Budget::new(Limits { capacity: pending_max.max(1), ..Limits::NONE }))
    }

    /// Adds a connection. If there are too many, another one is evicted.
    pub fn enter(&self, address: IpAddr) -> PendingSlot {
        let slot = PendingSlot(Arc::new(PendingEntry {
            list: self.0.clone(),
            payer: Payer::anonymous(network_of(address)),
            grant: Mutex::default(),
            is_authenticated: AtomicBool::new(false),
            evicted: Arc::default(),
        }));
        slot.resume();
        slot
    }

    /// Evicts a connection because the port is full. Returns false if none waits.
    pub fn evict_one(&self) -> bool {
        self.0.evict_one()
    }
}

impl PendingSlot {
    /// Records a request with a valid signature, and removes the connection from the pending list.
    pub fn mark_authenticated(&self) {
        if !self.0.is_authenticated.swap(true, Ordering::AcqRel) {
            self.suspend();
        }
    }

    /// Returns whether the connection has carried a request with a valid signature.
    pub fn is_authenticated(&self) -> bool {
        self.0.is_authenticated.load(Ordering::Acquire)
    }

    /// Returns the payer for the client's address.
    pub fn payer(&self) -> &Payer {
        &self.0.payer
    }

    /// Removes the connection from the pending list until [`Self::resume`]. The caller must count it
    /// against another limit meanwhile.
    pub fn suspend(&self) {
        *self.0.grant.lock() = None;
    }

    /// Adds the connection to the pending list as the newest one, unless it is authenticated.
    pub fn resume(&self) {
        let PendingEntry { list, payer, grant, evicted, .. } = &*self.0;
        let mut grant = grant.lock();
        if grant.is_some() || self.is_authenticated() {
            return;
        }

        // Evict before the new connection is counted. Otherwise a client's second connection would
        // evict its first if an attacker fills the list with one connection per address.
        if list.is_full() {
            list.evict_one();
        }
        *grant = Some(list.reserve_evicting(payer, 1, Some(evicted.clone())));
    }

    /// Resolves when the connection is evicted and must be closed. Never resolves for an
    /// authenticated connection, or while the slot is suspended.
    pub async fn evicted(&self) {
        loop {
            self.0.evicted.notified().await;
            // A connection that has left the list at the last moment may stay.
            if self.0.grant.lock().is_some() {
                return;
            }
        }
    }
}

/// Returns the address by which a client is counted: its IPv4 address, or its IPv6 /64 network.
pub fn network_of(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => {
            IpAddr::V6((address.to_bits() >> NETWORK_BITS << NETWORK_BITS).into())
        }
        address => address,
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    const PENDING_MAX: usize = 1024;

    fn address(last: u8) -> IpAddr {
        IpAddr::from([10, 0, 0, last])
    }

    fn is_evicted(pending_slot: &PendingSlot) -> bool {
        pending_slot.evicted().now_or_never().is_some()
    }

    #[test]
    fn the_oldest_of_an_address_makes_room_and_proven_ones_stay() {
        let pending = PendingConnections::new(PENDING_MAX);
        let proven = pending.enter(address(1));
        proven.mark_authenticated();
        let mut waiting: Vec<_> = (0..PENDING_MAX).map(|_| pending.enter(address(1))).collect();
        assert!(!waiting.iter().any(is_evicted));

        waiting.push(pending.enter(address(1)));
        assert!(is_evicted(&waiting[0]) && !waiting[1..].iter().any(is_evicted));
        assert!(proven.is_authenticated() && !is_evicted(&proven));

        // Another address gets in, and a connection that leaves makes room.
        let other = pending.enter(address(2));
        assert!(is_evicted(&waiting[1]));
        waiting.drain(..3);
        waiting.push(pending.enter(address(1)));
        assert!(!waiting.iter().chain([&other]).any(is_evicted));
    }

    #[test]
    fn of_all_addresses_the_one_with_the_most_makes_room() {
        let pending = PendingConnections::new(PENDING_MAX);
        let few: Vec<_> = (0..PENDING_MAX / 2).map(|_| address(1)).collect();
        let mut all: Vec<_> = few.into_iter().map(|address| pending.enter(address)).collect();
        all.pop();
        let single = pending.enter(address(3));
        let many: Vec<_> = (0..PENDING_MAX / 2).map(|_| pending.enter(address(2))).collect();

        let next = pending.enter(address(4));
        assert!(is_evicted(&many[0]) && !is_evicted(&single) && !is_evicted(&next));
        assert!(!all.iter().any(is_evicted));

        drop((all, many, single, next));
        assert!(!pending.0.has_other_payer(&Payer::account("unused")), "no address is left");
    }

    #[test]
    fn among_equal_addresses_the_oldest_makes_room() {
        let pending = PendingConnections::new(2);
        let all = [1, 9, 2].map(|last| pending.enter(address(last)));
        assert_eq!(all.each_ref().map(is_evicted), [true, false, false]);
        assert_eq!([(); 3].map(|()| pending.evict_one()), [true, true, false]);
    }

    #[test]
    fn a_new_connection_does_not_count_against_its_own_address() {
        let pending = PendingConnections::new(3);
        let all = [1, 2, 3, 9, 9].map(|last| pending.enter(address(last)));
        assert_eq!(all.each_ref().map(is_evicted), [true, true, false, false, false]);
    }

    #[test]
    fn a_suspended_connection_stays_and_returns_as_the_newest() {
        let pending = PendingConnections::new(2);
        let [suspended, second, third] = [1; 3].map(|last| pending.enter(address(last)));
        suspended.suspend();
        assert!(!is_evicted(&suspended), "it left the list at the last moment");

        suspended.resume();
        assert_eq!([&suspended, &second, &third].map(is_evicted), [false, true, false]);
        assert!(pending.evict_one() && pending.evict_one() && is_evicted(&suspended));
    }

    #[test]
    fn an_ipv6_network_counts_as_one_address() {
        let of = |text: &str| network_of(text.parse().unwrap());
        assert_eq!(of("2001:db8::1"), of("2001:db8::ffff:1"));
        assert_ne!(of("2001:db8::1"), of("2001:db8:0:1::1"));
        assert_eq!(of("::ffff:10.0.0.7"), of("10.0.0.7"));
    }
}
