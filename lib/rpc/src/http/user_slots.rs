//! Limits authenticated connections on the operators' port and the console, so that one user cannot
//! take them all.
//!
//! Once a connection is authenticated, it leaves the pending list (see `pending`) and is charged to
//! its user. When there are too many, `principal` picks the account with the most connections, and
//! then a user in it. That user loses their least recently used connection. This one rule covers
//! idle connections, slow uploads, and clients that never read their responses.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::pending::PendingSlot;
use super::principal::Holder;

/// The authenticated connections of a port.
#[derive(Debug)]
pub(super) struct UserSlots {
    slots_max: usize,
    /// The user of each connection and the signal that closes it, in the order of their last
    /// requests.
    charged: Mutex<Vec<(Holder, Weak<Notify>)>>,
}

/// A connection's claim to a user slot. Handlers find it among the extensions of a request.
#[derive(Debug, Clone)]
pub struct UserSlot {
    user_slots: Arc<UserSlots>,
    pending_slot: PendingSlot,
    lost: Arc<Notify>,
}

impl UserSlots {
    pub(super) fn new(slots_max: usize) -> Arc<Self> {
        Arc::new(Self { slots_max: slots_max.max(1), charged: Mutex::default() })
    }

    /// Returns the user slot of a new connection, which is not taken yet.
    pub(super) fn offer(self: &Arc<Self>, pending_slot: PendingSlot) -> UserSlot {
        UserSlot { user_slots: self.clone(), pending_slot, lost: Arc::default() }
    }
}

impl UserSlot {
    /// Records that a request was authenticated as `user`, who is charged for the connection
    /// from now on.
    pub fn charge_to(&self, user: &Holder) {
        self.pending_slot.mark_authenticated();
        let own = Arc::downgrade(&self.lost);
        let mut charged = self.user_slots.charged.lock();
        charged.retain(|(_, other)| other.strong_count() > 0 && !other.ptr_eq(&own));
        charged.push((user.clone(), own));
        if charged.len() <= self.user_slots.slots_max {
            return;
        }

        let oldest = Holder::loser(charged.iter().map(|(user, _)| (user, 1)));
        if let Some(lost) = oldest.and_then(|oldest| charged.remove(oldest).1.upgrade()) {
            lost.notify_one();
        }
    }

    /// Resolves when the connection is evicted and must be closed.
    pub(super) async fn lost(&self) {
        self.lost.notified().await;
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;
    use crate::http::PendingConnections;

    #[test]
    fn the_user_with_the_most_loses_the_least_recently_used() {
        let (pending, user_slots) = (PendingConnections::new(1), UserSlots::new(3));
        let holder = |user: &str| Holder { account: "a".to_owned(), user: Some(user.to_owned()) };
        let connect = |user| {
            let user_slot = user_slots.offer(pending.enter([10, 0, 0, 1].into()));
            user_slot.charge_to(&holder(user));
            user_slot
        };
        drop(connect("gone"));
        let all = ["root", "greedy", "greedy"].map(connect);
        all[1].charge_to(&holder("greedy"));

        connect("new");
        assert_eq!(
            all.map(|user_slot| user_slot.lost().now_or_never().is_some()),
            [false, false, true]
        );
    }
}
