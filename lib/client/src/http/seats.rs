//! Limits the proven connections of the operators' port and of the console's, so that no user can
//! take them all.
//!
//! A connection that leaves the lobby takes a seat in the name of its user. When there are too
//! many, the user with the most seats loses the connection whose last request is the oldest. It
//! does not matter why a connection is held: it may be idle, send its body slowly, or not read its
//! answer.
//!
//! Invariant: a user loses a connection only if no other user has more.
//!
//! Not here: unproven connections (see `lobby`), the S3 port (gateway).

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::lobby::Standing;

/// The proven connections of a port.
#[derive(Debug)]
pub(super) struct Seats {
    seats_max: usize,
    /// The user of each connection and the signal that closes it, in the order of their last
    /// requests.
    taken: Mutex<Vec<(String, Weak<Notify>)>>,
}

/// A connection's claim to a seat. Handlers find it among the extensions of a request.
#[derive(Debug, Clone)]
pub struct Seat {
    seats: Arc<Seats>,
    standing: Standing,
    lost: Arc<Notify>,
}

impl Seats {
    pub(super) fn new(seats_max: usize) -> Arc<Self> {
        Arc::new(Self { seats_max: seats_max.max(1), taken: Mutex::default() })
    }

    /// Returns the seat of a new connection, which is not taken yet.
    pub(super) fn offer(self: &Arc<Self>, standing: Standing) -> Seat {
        Seat { seats: self.clone(), standing, lost: Arc::default() }
    }
}

impl Seat {
    /// Records that a request has proven to come from `user`, who is charged for the connection
    /// from now on.
    pub fn take(&self, user: &str) {
        self.standing.prove();
        let own = Arc::downgrade(&self.lost);
        let mut taken = self.seats.taken.lock();
        taken.retain(|(_, other)| other.strong_count() > 0 && !other.ptr_eq(&own));
        taken.push((user.to_owned(), own));
        if taken.len() <= self.seats.seats_max {
            return;
        }

        let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
        for (user, _) in taken.iter() {
            *counts.entry(user).or_default() += 1;
        }
        let most = counts.values().max();
        let oldest = taken.iter().position(|(user, _)| counts.get(user.as_str()) == most);
        if let Some(lost) = oldest.and_then(|oldest| taken.remove(oldest).1.upgrade()) {
            lost.notify_one();
        }
    }

    /// Resolves when the connection must be closed to make room.
    pub(super) async fn lost(&self) {
        self.lost.notified().await;
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;
    use crate::http::Lobby;

    #[test]
    fn the_user_with_the_most_loses_the_least_recently_used() {
        let (lobby, seats) = (Lobby::new(1, 1), Seats::new(3));
        let connect = |user| {
            let seat = seats.offer(lobby.enter([10, 0, 0, 1].into()));
            seat.take(user);
            seat
        };
        drop(connect("gone"));
        let all = ["root", "greedy", "greedy"].map(connect);
        all[1].take("greedy");

        connect("new");
        assert_eq!(all.map(|seat| seat.lost().now_or_never().is_some()), [false, false, true]);
    }
}
