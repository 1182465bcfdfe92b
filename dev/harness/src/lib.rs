//! Runs the `ferrozone` program as real processes on loopback, for the tests of the command line
//! and for `dev/bench`.
//!
//! A [`Server`] has all roles in one process, and a [`Cluster`] has one process per node. Dropping
//! either kills its processes, so that a failed test leaves none behind.
//!
//! Not here: the harness of the Python tests (`s3-tests/harness`), simulated nodes (`dev/sim`).

mod cluster;
mod network;
mod process;
mod server;
mod stopwatch;

pub use cluster::{Cluster, Node, Role, Topology};
pub use process::{Output, Process, Program, resident_bytes};
pub use server::Server;
pub use stopwatch::{Stopwatch, wait_until, wait_until_every};
