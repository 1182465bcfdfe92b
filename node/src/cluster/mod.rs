//! How a node finds its cluster and reaches the other nodes.
//!
//! Code map:
//! * [`join`]: founding and joining a cluster;
//! * `network`: the clients of all services, and the routes of the internal port;
//! * `address_refresh`: remembers the addresses of other nodes. `peers`: surveys them without a
//!   leader;
//! * `link_check`: finds links that do not work.

pub(crate) mod address_refresh;
pub mod join;
pub(crate) mod link_check;
pub(crate) mod network;
pub(crate) mod peers;
