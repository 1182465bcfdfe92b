//! Sends the probes, responses and announcements that `protocol::fencing` needs.
//!
//! Each is a packet without Raft messages. Peers drop the packets of a restarted process until a
//! *probe* of its known address shows that it is not a duplicate. Followers normally send nothing
//! to one another, so the first packet between two of them would be a vote or a request for one,
//! and dropping it would delay the election. A new process therefore announces itself to all
//! members for its first two seconds, even if it has a leader.

use wire::cluster::group::Member;
use wire::cluster::peer::Lane;

use super::Driver;
use crate::protocol::fencing::Probe;
use crate::protocol::packet::encode;

/// Ticks after its start during which a replica announces itself. This is longer than other
/// replicas need to verify it.
const ANNOUNCE_TICKS: u64 = 20;
/// Ticks between two announcements.
const ANNOUNCE_INTERVAL_TICKS: u64 = 2;
/// Ticks of silence after which a peer is looked for at another address.
const MOVED_AFTER_TICKS: u64 = 10;

impl<R: Send + 'static> Driver<R> {
    /// Repeats the probes that were not answered, and announces this process if it is new.
    pub(super) fn tick_probes(&mut self) {
        if let Some(transport) = &self.config.transport {
            let silent_since = self.now.saturating_sub(MOVED_AFTER_TICKS);
            self.routes.follow_hints(&self.membership, silent_since, |it| transport.locate(it));
        }

        let probes = self.shared.fencing.lock().tick();
        for probe in probes {
            self.send_probe(probe);
        }

        if self.now <= ANNOUNCE_TICKS && self.now.is_multiple_of(ANNOUNCE_INTERVAL_TICKS) {
            let me = self.node.raft.id;
            for (raft_id, member) in &self.membership.members {
                if *raft_id != me {
                    self.send_empty(
                        self.routes.to(*raft_id, &self.membership).unwrap_or(member),
                        0,
                        0,
                    );
                }
            }
        }
    }

    pub(super) fn send_probe(&self, probe: Probe) {
        let Probe { raft_id, address, number } = probe;
        let known = self.routes.to(raft_id, &self.membership);
        if let Some(member) = known {
            self.send_empty(&Member { address, ..member.clone() }, number, 0);
        }
    }

    pub(super) fn send_empty(&self, member: &Member, probe: u64, probe_response: u64) {
        let Some(transport) = &self.config.transport else { return };
        let head = crate::protocol::packet::PacketHead {
            probe,
            probe_response,
            hash_samples: Vec::new(),
            ..self.head_to(member)
        };
        for packet in encode(&head, &[]) {
            transport.send(&self.shared.name, member, Lane::Control, packet);
        }
    }
}
