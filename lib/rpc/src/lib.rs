//! Calls between the services of a cluster.
//!
//! A gateway must not care whether OM runs in its own process or on three other machines. So each
//! service is a trait (`service`), which the service implements directly and which a stub
//! implements over HTTP. The other modules find the process that should get a call.
//!
//! | module | purpose |
//! | --- | --- |
//! | `service` | the traits of OM, SCM, datanodes, gateways and nodes, with typed calls |
//! | `http` | the transport: stubs, routers, authentication, TLS, the accept loop and its limits |
//! | `peers` | Raft's messages and snapshots over that transport |
//! | `failover`, `relay` | find the leader of OM or SCM, retry calls, and forward them to it |
//! | `session` | numbers a gateway's commands, so that a retry takes effect only once |
//! | `router`, `batch` | choose the OM group for a call, and batch calls to group 0 |
//! | `health`, `load` | how well each datanode responds, and the requests in flight to it |
//!
//! The messages are in `wire`. Reading and writing the blocks of objects is in `client`.

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests use the real machine"))]

pub mod batch;
pub mod failover;
pub mod health;
pub mod http;
pub mod load;
mod metrics;
pub mod peers;
pub mod relay;
pub mod router;
pub mod service;
pub mod session;
