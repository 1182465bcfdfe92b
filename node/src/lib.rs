//! One node of Ferrozone: its configuration, its identity, its ports, and the roles that it runs.
//!
//! [`Node::start`] opens a node on a machine, [`Node::ready`] joins the cluster and serves S3, and
//! [`Node::shutdown`] stops it. A server with all roles is a cluster of one.
//!
//! A sole voter that finds its state file damaged ends the process, and the next start rebuilds the
//! file. A program that has no supervisor calls [`platform::abort::set_restart`] for that start.
//!
//! Code map:
//! * `node`: the order of start and stop;
//! * [`config`], [`identity`], `endpoints`, [`files`]: what a node is told, and what it keeps;
//! * [`join`], `certificates`: how a machine becomes a node of a cluster without any files;
//! * `data_dir`, `foreign_data`: checks of directories before a start;
//! * `roles`, `network`, `role_config`, `contacts`: the settings of these roles, and
//!   their links to other nodes;
//! * [`disk_set`]: the node's directories, the replicas and datanodes that run on them, and
//!   their recovery;
//! * [`backup_file`], `backup_schedule`: the file of a backup, and making one regularly;
//! * [`hooks`]: where the simulator looks into a node;
//! * `cluster_identity`, `keys`, `admin_keys`: the cluster key and its rotation;
//! * `root_key`: keeps root's credentials the same on all nodes;
//! * `web_identity`: the OpenID Connect issuers of STS and the console;
//! * `alerts`: sends the problems of the store to webhooks;
//! * `worker_report`: tells SCM about the background workers, and pauses those that it names;
//! * `listeners`, `s3`, `vault`, `admin_port`, `backup`, `console`: the ports and what they serve.
//!
//! Not here: what the roles do, and what belongs to the whole process, such as arguments, signals,
//! the log's output and the runtime (`ferrozone server`).

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests use the real machine"))]

mod admin_keys;
mod admin_port;
mod alerts;
mod backup;
pub mod backup_file;
mod backup_schedule;
mod certificates;
mod cluster_identity;
pub mod config;
mod console;
mod contacts;
mod data_dir;
pub mod disk_set;
mod endpoints;
mod error;
pub mod files;
mod foreign_data;
pub mod hooks;
pub mod identity;
pub mod join;
mod keys;
mod link_check;
mod listeners;
mod logging;
mod minio_targets;
mod network;
mod node;
mod quorum_check;
mod role_config;
mod roles;
mod root_key;
mod s3;
mod upgrade;
mod vault;
mod web_identity;
mod worker_report;

pub use self::alerts::report_refused_start;
pub use self::endpoints::Endpoints;
pub use self::error::SetupError;
pub use self::listeners::Certificates;
pub use self::logging::start_logging;
pub use self::node::Node;
