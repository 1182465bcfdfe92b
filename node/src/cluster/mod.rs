//! How a node finds its cluster and reaches the other nodes.
//!
//! Code map:
//! * [`join`]: founding and joining a cluster;
//! * `network`: the clients of all services, and the routes of the internal port;
//! * `address_refresh`: keeps the addresses of other nodes current;
//! * `peers`: queries other nodes directly, without a leader;
//! * `link_check`: detects broken network links.

pub(crate) mod address_refresh;
pub mod join;
pub(crate) mod link_check;
pub(crate) mod network;
pub(crate) mod peers;
