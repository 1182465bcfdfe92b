//! Batches linearizable reads into ReadIndex rounds (Raft thesis, section 6.4).
//!
//! In a *round*, the leader sends a heartbeat with a unique context to all peers. If a quorum
//! responds, no newer leader had been elected when the round started. One round per read would be
//! wasteful, so all waiting reads share the next round.
//!
//! A read must not join a round that has already started:
//!
//! ```text
//!  round 1 starts --> the followers respond --> a new leader commits a write
//!                 --> read R arrives --> the delayed responses to round 1 arrive
//! ```
//!
//! Round 1 succeeds, but R would miss the write. So R waits for round 2, which fails.
//!
//! Lost heartbeats are harmless. Raft repeats the newest context with every heartbeat, and its
//! confirmation covers all earlier rounds.
//!
//! A confirmed read does not wait for the apply thread. A leader acknowledges a command only after
//! applying it, and starts no round before it has applied an entry of its own term. So its rows
//! already reflect every acknowledged command.
//!
//! Invariant: a read succeeds only through a round that started after it arrived, and only while
//! this replica leads in that round's term.
//!
//! The driver starts the rounds (`Driver::begin_reads`).

use std::collections::VecDeque;

use tokio::sync::oneshot;

use crate::error::ReadError;

/// The maximum number of rounds in flight. Further reads wait until one completes.
const ROUNDS_MAX: usize = 64;

/// The channel back to a waiting reader.
pub(crate) type ReadReply = oneshot::Sender<Result<(), ReadError>>;

struct PendingRead {
    reply: ReadReply,
    /// The tick at which it times out.
    expires: u64,
}

struct ReadIndexRound {
    number: u64,
    reads: Vec<PendingRead>,
}

/// The reads that wait for a round to start or to be confirmed.
#[derive(Default)]
pub(crate) struct ReadIndexQueue {
    waiting: Vec<PendingRead>,
    rounds: VecDeque<ReadIndexRound>,
    last_number: u64,
}

impl ReadIndexQueue {
    pub(crate) fn add(&mut self, reply: ReadReply, expires: u64) {
        self.waiting.push(PendingRead { reply, expires });
    }

    pub(crate) fn wants_round(&self) -> bool {
        !self.waiting.is_empty() && self.rounds.len() < ROUNDS_MAX
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.rounds.is_empty()
    }

    /// Begins a round for all waiting reads and returns its context.
    pub(crate) fn begin(&mut self) -> Vec<u8> {
        self.last_number += 1;
        let reads = std::mem::take(&mut self.waiting);
        self.rounds.push_back(ReadIndexRound { number: self.last_number, reads });
        self.last_number.to_be_bytes().to_vec()
    }

    /// Completes the reads of a confirmed round, and those of all earlier rounds.
    pub(crate) fn confirm(&mut self, context: &[u8]) {
        let Ok(number) = context.try_into().map(u64::from_be_bytes) else { return };
        while self.rounds.front().is_some_and(|round| round.number <= number) {
            let round = self.rounds.pop_front().expect("looked at above");
            round.reads.into_iter().for_each(|read| respond(read, Ok(())));
        }
    }

    /// Fails all reads with `NotLeader`.
    pub(crate) fn refuse(&mut self, hint: Option<u64>) {
        let reads =
            self.rounds.drain(..).flat_map(|round| round.reads).chain(self.waiting.drain(..));
        reads.for_each(|read| respond(read, Err(ReadError::NotLeader { hint })));
    }

    /// Fails the reads that have timed out. Their rounds stay, because raft may still confirm them.
    pub(crate) fn expire(&mut self, now: u64) {
        let lists = self.rounds.iter_mut().map(|round| &mut round.reads).chain([&mut self.waiting]);
        for list in lists {
            for read in list.extract_if(.., |read| now >= read.expires) {
                respond(read, Err(ReadError::TimedOut));
            }
        }
    }
}

fn respond(read: PendingRead, outcome: Result<(), ReadError>) {
    // The reader may be gone. That does no harm.
    let _ = read.reply.send(outcome);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_round_answers_only_those_who_came_before_it() {
        let mut reads = ReadIndexQueue::default();
        let (early, mut early_reply) = oneshot::channel();
        let (late, mut late_reply) = oneshot::channel();
        reads.add(early, 10);
        let context = reads.begin();
        reads.add(late, 10);

        reads.confirm(&context);
        assert!(matches!(early_reply.try_recv(), Ok(Ok(()))));
        assert!(late_reply.try_recv().is_err());

        let context = reads.begin();
        reads.confirm(b"junk");
        reads.confirm(&context);
        assert!(matches!(late_reply.try_recv(), Ok(Ok(()))));
        assert!(reads.is_empty());
    }

    #[test]
    fn late_rounds_are_told_so() {
        let mut reads = ReadIndexQueue::default();
        let (asked, mut asked_reply) = oneshot::channel();
        let (waits, mut waits_reply) = oneshot::channel();
        reads.add(asked, 10);
        reads.begin();
        reads.add(waits, 11);
        reads.expire(10);
        assert!(matches!(asked_reply.try_recv(), Ok(Err(ReadError::TimedOut))));
        reads.refuse(Some(3));
        assert!(matches!(waits_reply.try_recv(), Ok(Err(ReadError::NotLeader { hint: Some(3) }))));
    }
}
