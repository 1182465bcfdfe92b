//! Limits the connections that have not proven themselves, so that they cannot keep others out.
//!
//! Anyone who can reach a port can open connections and send nothing. So a connection waits in the
//! lobby until its first call with a valid proof. On an internal port the proof is made with the
//! cluster key; on the S3 port it is a user's signature. A caller with a key needs only a moment
//! for that. When too many connections wait, the oldest one from the address with the most is
//! closed. A caller with a key has proven itself long before its turn comes.
//!
//! Invariants:
//! * At most `guests_max` connections wait, at most `per_address_max` of them from one address.
//!   Proven connections do not count.
//!
//! Not here: proofs (see `auth`), the accept loop (see `serve`).

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use tokio::sync::Notify;

/// Number of leading bits that name an IPv6 network. Whoever has one address has the whole network,
/// so it counts as one.
const NETWORK_BITS: u32 = 64;

/// The connections that have not proven themselves yet.
#[derive(Debug)]
pub struct Lobby {
    guests_max: usize,
    per_address_max: usize,
    guests: Mutex<Guests>,
}

#[derive(Debug, Default)]
struct Guests {
    /// By address. The oldest connection of each comes first.
    waiting: BTreeMap<IpAddr, VecDeque<(u64, Arc<Notify>)>>,
    count: usize,
    next: u64,
}

/// A connection's place in the lobby. Clones share it, and the last one to be dropped gives it
/// back.
#[derive(Debug, Clone)]
pub struct Standing(Arc<Guest>);

#[derive(Debug)]
struct Guest {
    lobby: Arc<Lobby>,
    address: IpAddr,
    number: u64,
    is_proven: AtomicBool,
    sent_away: Arc<Notify>,
}

impl Lobby {
    /// Creates a lobby in which at most `guests_max` connections wait, at most `per_address_max` of
    /// them from one address.
    pub fn new(guests_max: usize, per_address_max: usize) -> Arc<Self> {
        let (guests_max, per_address_max) = (guests_max.max(1), per_address_max.max(1));
        Arc::new(Self { guests_max, per_address_max, guests: Mutex::default() })
    }

    /// Takes a connection in. If there are too many, another one is sent away.
    pub fn enter(self: &Arc<Self>, address: IpAddr) -> Standing {
        let address = network_of(address);
        let sent_away = Arc::new(Notify::new());
        let mut guests = self.guests.lock();
        if guests.waiting.get(&address).is_some_and(|waiting| waiting.len() >= self.per_address_max)
        {
            guests.send_away(address);
        } else if guests.count >= self.guests_max {
            guests.make_room();
        }
        guests.next += 1;
        guests.count += 1;
        let number = guests.next;
        guests.waiting.entry(address).or_default().push_back((number, sent_away.clone()));
        drop(guests);
        let is_proven = AtomicBool::new(false);
        Standing(Arc::new(Guest { lobby: self.clone(), address, number, is_proven, sent_away }))
    }

    /// Sends a connection away because the port is full. Returns false if none waits.
    pub fn make_room(&self) -> bool {
        self.guests.lock().make_room()
    }
}

impl Guests {
    /// Sends away the oldest connection of the addresses that have the most.
    fn make_room(&mut self) -> bool {
        let fullest = self.waiting.iter().max_by_key(|(_, waiting)| {
            (waiting.len(), Reverse(waiting.front().map(|(number, _)| *number)))
        });
        let Some((&address, _)) = fullest else { return false };
        self.send_away(address);
        true
    }

    fn send_away(&mut self, address: IpAddr) {
        let oldest = self.waiting.get_mut(&address).and_then(VecDeque::pop_front);
        if let Some((_, sent_away)) = oldest {
            sent_away.notify_one();
            self.forget(address);
        }
    }

    /// Counts one connection of this address less.
    fn forget(&mut self, address: IpAddr) {
        self.count -= 1;
        if self.waiting.get(&address).is_some_and(VecDeque::is_empty) {
            self.waiting.remove(&address);
        }
    }

    fn leave(&mut self, guest: &Guest) {
        let Some(waiting) = self.waiting.get_mut(&guest.address) else { return };
        if let Ok(place) = waiting.binary_search_by_key(&guest.number, |(number, _)| *number) {
            waiting.remove(place);
            self.forget(guest.address);
        }
    }
}

impl Standing {
    /// Records that a call with a valid proof has come, so the connection leaves the lobby.
    pub fn prove(&self) {
        if !self.0.is_proven.swap(true, Ordering::AcqRel) {
            self.0.lobby.guests.lock().leave(&self.0);
        }
    }

    pub(super) fn is_proven(&self) -> bool {
        self.0.is_proven.load(Ordering::Acquire)
    }

    /// Resolves when the connection must be closed to make room. Never resolves for a proven
    /// connection.
    pub async fn sent_away(&self) {
        self.0.sent_away.notified().await;
        if self.is_proven() {
            // The connection proved itself at the last moment and may stay.
            std::future::pending::<()>().await;
        }
    }
}

impl Drop for Guest {
    fn drop(&mut self) {
        if !*self.is_proven.get_mut() {
            let lobby = self.lobby.clone();
            lobby.guests.lock().leave(self);
        }
    }
}

/// Returns the address that stands for a client: its own, or that of its IPv6 network.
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

    const UNPROVEN_MAX: usize = 1024;
    const UNPROVEN_PER_ADDRESS_MAX: usize = 512;

    fn address(last: u8) -> IpAddr {
        IpAddr::from([10, 0, 0, last])
    }

    fn is_sent_away(standing: &Standing) -> bool {
        standing.sent_away().now_or_never().is_some()
    }

    #[test]
    fn the_oldest_of_an_address_makes_room_and_proven_ones_stay() {
        let lobby = Lobby::new(UNPROVEN_MAX, UNPROVEN_PER_ADDRESS_MAX);
        let proven = lobby.enter(address(1));
        proven.prove();
        let mut waiting: Vec<_> =
            (0..UNPROVEN_PER_ADDRESS_MAX).map(|_| lobby.enter(address(1))).collect();
        assert!(!waiting.iter().any(is_sent_away));
        waiting.push(lobby.enter(address(1)));
        assert!(is_sent_away(&waiting[0]) && !waiting[1..].iter().any(is_sent_away));
        assert!(proven.is_proven() && !is_sent_away(&proven));
        // Other addresses are not affected, and a connection that leaves makes room.
        let other = lobby.enter(address(2));
        waiting.drain(..2);
        waiting.push(lobby.enter(address(1)));
        assert!(!waiting.iter().chain([&other]).any(is_sent_away));
    }

    #[test]
    fn of_all_addresses_the_one_with_the_most_makes_room() {
        let lobby = Lobby::new(UNPROVEN_MAX, UNPROVEN_PER_ADDRESS_MAX);
        let few: Vec<_> =
            (0..UNPROVEN_MAX - UNPROVEN_PER_ADDRESS_MAX).map(|_| address(1)).collect();
        let mut all: Vec<_> = few.into_iter().map(|address| lobby.enter(address)).collect();
        all.pop();
        let single = lobby.enter(address(3));
        let many: Vec<_> = (0..UNPROVEN_PER_ADDRESS_MAX).map(|_| lobby.enter(address(2))).collect();
        let next = lobby.enter(address(4));
        assert!(is_sent_away(&many[0]) && !is_sent_away(&single) && !is_sent_away(&next));
        assert!(!all.iter().any(is_sent_away));
        drop((all, many, single, next));
        let guests = lobby.guests.lock();
        assert_eq!((guests.count, guests.waiting.len()), (0, 0));
    }

    #[test]
    fn among_equal_addresses_the_oldest_makes_room() {
        let lobby = Lobby::new(2, 2);
        let all = [1, 9, 2].map(|last| lobby.enter(address(last)));
        assert_eq!(all.each_ref().map(is_sent_away), [true, false, false]);
        assert_eq!([(); 3].map(|()| lobby.make_room()), [true, true, false]);
    }

    #[test]
    fn an_ipv6_network_counts_as_one_address() {
        let of = |text: &str| network_of(text.parse().unwrap());
        assert_eq!(of("2001:db8::1"), of("2001:db8::ffff:1"));
        assert_ne!(of("2001:db8::1"), of("2001:db8:0:1::1"));
        assert_eq!(of("::ffff:10.0.0.7"), of("10.0.0.7"));
    }
}
