//! The daemons' access to the machine: disks, connections, tasks and threads.
//!
//! Daemons use these only through this crate, which clippy enforces. So the same code runs in
//! production and in the deterministic simulator. The simulator runs all nodes on one thread, with
//! a virtual clock and in-memory disks, and can kill a node at any await point or disk operation.
//!
//! | file | what |
//! | --- | --- |
//! | `machine`, `hardware` | the real or simulated machine on which a task runs, and what it offers |
//! | `fs`, `net` | the paths, ports and connections of that machine |
//! | `user_file` | decodes the text files that users write |
//! | `disk` | traits for a daemon's directory and files, and their real implementation |
//! | `reserve` | disk space that is set aside for deletions on a full disk |
//! | `system`, `systemd` | the calls that differ between operating systems; the service manager |
//! | `allocator`, `memory` | allocate memory, and give freed memory back to the system |
//! | `open_files` | the file descriptor limit, and its division among uses |
//! | `fair_share` | divides memory, connections and other limited resources among accounts |
//! | `simulated`, `disk_time` | an in-memory disk that has latency and loses unsynced writes |
//! | `task`, `join_handle` | tasks and blocking work |
//! | `actor` | a loop that owns its state and takes inputs from a queue: a thread or a task |
//! | `worker` | periodic jobs that operators can see and pause |
//! | `timer_grid` | makes periodic timers expire together |
//! | `watch` | like tokio's `watch` channel, with a deterministic wake-up order |
//! | `abort` | stops the process, one disk's threads, or a simulated machine |
//! | `bulkhead`, `scope` | isolates each disk's threads, so that they can hang or fail alone |
//! | `fence` | closes the files of such threads, so that their disk can be opened again |
//! | `database::pages` | verifies redb pages as they are read; scans a redb file in file order |
//! | `database::scan` | throttles scrubs, backups and other scans |
//! | `drive`, `usage` | the hardware below a directory; how busy the machine is |
//! | `database::read_ahead` | keeps a redb file in the page cache |
//!
//! Time and randomness are `wire::clock` and `wire::random`, which the simulator replaces likewise.
//! Simulated machines and disks need the cargo feature `simulation`, which only tests and the
//! simulator enable.

pub mod abort;
pub mod actor;
mod allocator;
pub mod bulkhead;
mod copy_on_write;
pub mod database;
pub mod disk;
pub mod disk_time;
pub mod drive;
pub mod fair_share;
pub mod fence;
pub mod fs;
pub mod hardware;
mod join_handle;
pub mod machine;
pub mod memory;
mod mount_table;
pub mod net;
pub mod open_files;
pub mod reserve;
mod scope;
#[cfg(feature = "simulation")]
pub mod simulated;
pub mod system;
pub mod systemd;
pub mod task;
pub mod timer_grid;
pub mod usage;
pub mod user_file;
pub mod watch;
pub mod worker;
