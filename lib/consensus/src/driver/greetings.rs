//! The driver's part in finding out which process speaks for a peer: asks, answers and greets.
//!
//! Each of these is a packet without messages. A process that has just started greets all members,
//! even if it has a leader, because followers send nothing to one another. So all know it before
//! its first vote or acknowledgement, which would not count while they ask.
//!
//! Not here: which process is trusted (see `lives`).

use wire::group::Member;

use super::Driver;
use crate::lives::Question;
use crate::packet::encode;

/// Ticks after its start during which a replica greets. This is longer than other replicas doubt
/// it.
const GREETING_TICKS: u64 = 20;
/// Ticks between two greetings.
const GREETING_INTERVAL: u64 = 2;

impl<R: Send + 'static> Driver<R> {
    /// Repeats the questions that were not answered, and greets.
    pub(super) fn ask_who_lives(&mut self) {
        let questions = self.shared.lives.lock().tick();
        for question in questions {
            self.ask(question);
        }
        if self.now <= GREETING_TICKS && self.now.is_multiple_of(GREETING_INTERVAL) {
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

    pub(super) fn ask(&self, question: Question) {
        let Question { raft_id, address, number } = question;
        let known = self.routes.to(raft_id, &self.membership);
        if let Some(member) = known {
            self.send_empty(&Member { address, ..member.clone() }, number, 0);
        }
    }

    pub(super) fn send_empty(&self, member: &Member, question: u64, answer: u64) {
        let Some(transport) = &self.place.transport else { return };
        let head =
            crate::packet::Head { question, answer, marks: Vec::new(), ..self.head_to(member) };
        for packet in encode(&head, &[]) {
            transport.send(&self.shared.name, member, packet);
        }
    }
}
