//! The replication manager: keeps every container at its redundancy, and moves and converts data.
//!
//! ```text
//!   a report, a changed row, a changed datanode, a timer --marks--> attention
//!   row + reports --planner--> commands (proposed at once)
//!                          |-> findings (status), and the orders that each datanode is due
//!                          \-> tasks --> queue, by risk --manager--> a free slot on each disk
//! ```
//!
//! * `attention`: which containers are evaluated next. `evaluation` does that, and `findings` keeps
//!   the sums.
//! * `planner`: says what one container needs. `health` says what operators see of it.
//! * `queue`, `slots`, `backoff`: which task is next, and whether it may begin. `manager` joins
//!   them.
//! * `copies`, `block_repair`, `read_back`, `conversion`, `rebalance`: one kind of task each.
//!
//! Decisions depend only on rows, reports, settings, a seed and the time. `apply` checks them
//! again. See design 0046.
//!
//! Not here: which replicas count (`containers`), orders to datanodes (`orders`).

pub(crate) mod activity;
mod attention;
mod backoff;
pub(crate) mod block_repair;
pub(crate) mod conversion;
mod copies;
mod evaluation;
pub(crate) mod findings;
pub(crate) mod health;
mod manager;
mod planner;
mod queue;
mod read_back;
mod rebalance;
mod rebuild;
mod rotation;
mod slots;
#[cfg(test)]
mod tests;
pub(crate) mod unlisted;

pub(crate) use self::activity::Activity;
pub(crate) use self::manager::{COMMANDS_MAX, ReplicationManager};
