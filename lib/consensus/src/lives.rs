//! Which process speaks for a peer. If two run under one raft id, only one of them is accepted.
//!
//! A data directory that was copied and started on another host has the raft id and the incarnation
//! of the first one. If both were accepted, they could vote for two candidates in one term, and
//! entries that one of them holds would be counted for the other. So acknowledged entries could be
//! lost. Each process therefore draws a number, its *life*, and sends it in every packet. A peer
//! with a new life may have restarted, or it may be a copy. The address decides:
//!
//! ```text
//!  new life --> doubted: its packets do not count; a question goes to the address where the peer is known
//!     the new life answers there --> it has restarted: accepted
//!     the former one answers -----> two processes: the new one is refused, and an operator has to stop one of them
//!     no answer for a second -----> it has moved: accepted, unless it was refused before
//! ```
//!
//! The question carries a random number that the answer repeats, so only a process at that address
//! can answer.
//!
//! Invariants:
//! * Messages of two lives of a raft id never count together, unless the former one's address is
//!   silent.
//! * A life that was seen beside another one is never accepted, even if the other one becomes
//!   silent, because the network may be cut only between that one and this replica.
//!
//! One case remains: a replica that is cut off from the first process, and never saw both together,
//! accepts the copy.
//!
//! Not here: who is a member (see `members`); the questions a node asks before it starts (its
//! configuration's part).

use std::collections::{BTreeMap, VecDeque};

use wire::group::Member;
use wire::host::HostPort;

/// Ticks without an answer after which an address counts as silent: a second.
const PATIENCE_TICKS: u64 = 10;

/// How often a peer must answer, while another process speaks in its name, to count as two
/// processes. A single answer may be a packet that was long on its way.
const PROOFS_MIN: u32 = 3;

/// The maximum number of copies that are remembered for a peer, the latest ones.
const TWINS_MAX: usize = 8;

/// The maximum number of peers that are remembered. Groups have five members. Beyond it all are
/// forgotten.
const PEERS_MAX: usize = 64;

/// What to do with a packet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Heard {
    /// It comes from the peer.
    Current,
    /// It is not known yet whether it comes from the peer. If there is a question, it is to be sent
    /// at once.
    Doubted(Option<Question>),
    /// Another process answers at the peer's known address, which is reported once.
    Twin(Option<HostPort>),
}

/// Asks which process runs at an address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Question {
    pub(crate) raft_id: u64,
    pub(crate) address: HostPort,
    /// Never 0.
    pub(crate) number: u64,
}

/// The processes that speak for peers.
#[derive(Debug, Default)]
pub(crate) struct Lives {
    peers: BTreeMap<u64, Peer>,
    now: u64,
}

#[derive(Debug, Default)]
struct Peer {
    /// The accepted life, and its address.
    current: Option<(u64, HostPort)>,
    claim: Option<Claim>,
    /// Lives that spoke while another one answered at the peer's known address.
    twins: VecDeque<u64>,
}

/// Another life that claims to be the peer.
#[derive(Debug)]
struct Claim {
    life: u64,
    address: HostPort,
    /// Where the peer is known, and the number of the question that is sent there.
    known: HostPort,
    number: u64,
    /// The question waits for an answer.
    is_open: bool,
    /// The tick since which there is no answer.
    since: u64,
    /// How often the peer has answered while this life spoke.
    proofs: u32,
    is_told: bool,
}

/// Draws the life of a process. It is never 0, which stands for none.
pub(crate) fn draw() -> u64 {
    wire::random::u64().max(1)
}

impl Lives {
    /// Judges a packet of this life, which may answer a question. `recorded` is the peer's address
    /// in the membership.
    pub(crate) fn hear(
        &mut self,
        from: &Member,
        life: u64,
        answer: u64,
        recorded: Option<&HostPort>,
    ) -> Heard {
        if self.peers.len() >= PEERS_MAX && !self.peers.contains_key(&from.raft_id) {
            self.peers.clear();
        }
        let now = self.now;
        let peer = self.peers.entry(from.raft_id).or_default();
        let is_answer = |claim: &Claim| claim.is_open && answer == claim.number;
        if peer.current.as_ref().is_some_and(|(current, _)| *current == life) {
            if let Some(claim) = &mut peer.claim {
                claim.since = now;
                if is_answer(claim) {
                    claim.is_open = false;
                    claim.proofs += 1;
                    if !peer.twins.contains(&claim.life) {
                        peer.twins.truncate(TWINS_MAX - 1);
                        peer.twins.push_front(claim.life);
                    }
                }
            }
            return Heard::Current;
        }
        let known = peer.current.as_ref().map(|(_, address)| address).or(recorded).cloned();
        let is_first =
            peer.current.is_none() && known.as_ref().is_none_or(|known| *known == from.address);
        if is_first || peer.claim.as_ref().is_some_and(is_answer) {
            (peer.current, peer.claim) = (Some((life, from.address.clone())), None);
            return Heard::Current;
        }
        let known = known.expect("who is known nowhere is the first");
        let address = from.address.clone();
        let fresh = Claim {
            life,
            address,
            known,
            number: 0,
            is_open: false,
            since: now,
            proofs: 0,
            is_told: false,
        };
        let claim = match &mut peer.claim {
            Some(claim) if claim.life == life => claim,
            other => other.insert(fresh),
        };
        let question = (!claim.is_open).then(|| {
            (claim.is_open, claim.since, claim.number) = (true, now, draw());
            claim.question(from.raft_id)
        });
        if claim.proofs == 0 {
            return Heard::Doubted(question);
        }
        // A question that was just opened is sent at the next tick.
        let is_due = claim.proofs >= PROOFS_MIN && !claim.is_told;
        claim.is_told |= is_due;
        Heard::Twin(is_due.then(|| claim.known.clone()))
    }

    /// Advances the time and returns the questions to be asked (again).
    pub(crate) fn tick(&mut self) -> Vec<Question> {
        self.now += 1;
        let mut questions = Vec::new();
        for (raft_id, peer) in &mut self.peers {
            let Some(claim) = peer.claim.as_ref().filter(|claim| claim.is_open) else { continue };
            if self.now < claim.since + PATIENCE_TICKS || peer.twins.contains(&claim.life) {
                questions.push(claim.question(*raft_id));
                continue;
            }
            tracing::info!(raft_id, address = %claim.address, former = %claim.known, "a replica has moved: its former address is silent");
            (peer.current, peer.claim) = (Some((claim.life, claim.address.clone())), None);
        }
        questions
    }

    /// Forgets peers that are no longer members.
    pub(crate) fn forget(&mut self, former: &[u64]) {
        self.peers.retain(|raft_id, _| !former.contains(raft_id));
    }
}

impl Claim {
    fn question(&self, raft_id: u64) -> Question {
        Question { raft_id, address: self.known.clone(), number: self.number }
    }
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;

    const HOME: &str = "om1:9002";
    const AWAY: &str = "copy:9002";

    fn host(text: &str) -> HostPort {
        HostPort::new(text).unwrap()
    }

    fn member(address: &str) -> Member {
        Member {
            raft_id: 1,
            incarnation: Uuid::from_u128(6),
            node: "om1".to_owned(),
            address: host(address),
        }
    }

    fn hear(lives: &mut Lives, address: &str, life: u64, answer: u64) -> Heard {
        lives.hear(&member(address), life, answer, Some(&host(HOME)))
    }

    fn asked(heard: Heard) -> u64 {
        let Heard::Doubted(Some(question)) = heard else { panic!("{heard:?}") };
        assert_eq!((question.raft_id, question.address), (1, host(HOME)));
        question.number
    }

    #[test]
    fn who_restarts_in_place_is_heard_as_soon_as_it_answers() {
        let mut lives = Lives::default();
        assert_eq!(hear(&mut lives, HOME, 10, 0), Heard::Current);
        let number = asked(hear(&mut lives, HOME, 11, 0));
        assert_eq!(hear(&mut lives, HOME, 11, 0), Heard::Doubted(None));
        assert_eq!(hear(&mut lives, HOME, 11, number ^ 1), Heard::Doubted(None));
        assert_eq!(hear(&mut lives, HOME, 11, number), Heard::Current);
        // This is a late packet of the former process.
        assert!(matches!(hear(&mut lives, HOME, 10, 0), Heard::Doubted(Some(_))));
    }

    #[test]
    fn who_moves_is_heard_after_a_second_of_silence() {
        let mut lives = Lives::default();
        hear(&mut lives, HOME, 10, 0);
        asked(hear(&mut lives, AWAY, 11, 0));
        for _ in 1..PATIENCE_TICKS {
            assert_eq!(lives.tick().len(), 1);
            assert_eq!(hear(&mut lives, AWAY, 11, 0), Heard::Doubted(None));
        }
        assert_eq!(lives.tick(), []);
        assert_eq!(hear(&mut lives, AWAY, 11, 0), Heard::Current);
    }

    #[test]
    fn a_copy_beside_a_living_process_never_counts() {
        let mut lives = Lives::default();
        hear(&mut lives, HOME, 10, 0);
        let mut told = 0;
        for round in 0..100 {
            let heard = hear(&mut lives, AWAY, 11, 0);
            assert_ne!(heard, Heard::Current);
            assert_eq!(matches!(heard, Heard::Twin(_)), round > 0, "round {round}");
            told += usize::from(heard == Heard::Twin(Some(host(HOME))));
            for question in lives.tick() {
                assert_eq!(hear(&mut lives, HOME, 10, question.number), Heard::Current);
            }
        }
        assert_eq!(told, 1, "once");
    }

    #[test]
    fn a_copy_that_was_once_refused_is_not_believed_when_the_network_is_cut() {
        let mut lives = Lives::default();
        hear(&mut lives, HOME, 10, 0);
        let number = asked(hear(&mut lives, AWAY, 11, 0));
        assert_eq!(hear(&mut lives, HOME, 10, number), Heard::Current);
        // From here on only copies send packets.
        for _ in 0..10 * PATIENCE_TICKS {
            assert_ne!(hear(&mut lives, AWAY, 11, 0), Heard::Current);
            lives.tick();
        }
        // Another process, which was never seen beside the first one, counts as moved.
        for _ in 0..=PATIENCE_TICKS {
            hear(&mut lives, "third:9002", 12, 0);
            lives.tick();
        }
        assert_eq!(hear(&mut lives, "third:9002", 12, 0), Heard::Current);
        for _ in 0..10 * PATIENCE_TICKS {
            assert_ne!(hear(&mut lives, AWAY, 11, 0), Heard::Current);
            lives.tick();
        }
    }

    #[test]
    fn a_copy_that_speaks_first_gives_way_to_who_answers_at_the_address() {
        let mut lives = Lives::default();
        let number = asked(hear(&mut lives, AWAY, 11, 0));
        assert_eq!(hear(&mut lives, HOME, 10, number), Heard::Current);
        assert_ne!(hear(&mut lives, AWAY, 11, 0), Heard::Current);
        // At its own address it is the first, so there is no question.
        let mut lives = Lives::default();
        asked(hear(&mut lives, AWAY, 11, 0));
        assert_eq!(hear(&mut lives, HOME, 10, 0), Heard::Current);
    }

    #[test]
    fn who_is_known_nowhere_is_heard() {
        let mut lives = Lives::default();
        assert_eq!(lives.hear(&member(AWAY), 11, 0, None), Heard::Current);
        lives.forget(&[1]);
        assert_eq!(hear(&mut lives, HOME, 10, 0), Heard::Current);
    }
}
