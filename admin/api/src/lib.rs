//! The admin API's endpoints, the signature of its requests, and its client.
//!
//! Each endpoint is a request type that implements [`Endpoint`]. The server's routes, the
//! [`Client`], the OpenAPI document and the console's TypeScript types are all derived from these
//! types. If the API forwards a request unchanged to OM or SCM, the message type from `wire` serves
//! as the endpoint.
//!
//! The handlers and signature verification are in the crate `admin`.

mod access_key;
mod bucket_grant;
mod client;
mod codes;
mod diagnostics;
mod endpoint;
mod gateway;
mod group;
mod iam;
mod join;
mod key_rotation;
mod load;
mod namespace;
mod node;
mod om;
mod om_group;
mod provisioning;
mod reconcile;
mod scm;
mod scrub;
pub mod signature;
mod status;
mod target;
mod time;
mod upgrade;
mod workers;

pub use access_key::AccessKey;
pub use bucket_grant::{BucketGrant, BucketRight};
pub use client::{Client, ClientKey};
pub use codes::{ProblemCode, Reason};
pub use diagnostics::*;
pub use endpoint::*;
pub use gateway::*;
pub use group::*;
pub use iam::*;
pub use join::*;
pub use key_rotation::*;
pub use load::*;
pub use namespace::*;
pub use node::*;
pub use om::*;
pub use om_group::*;
pub use provisioning::*;
pub use reconcile::*;
pub use scm::*;
pub use scrub::*;
pub use status::*;
pub use target::*;
pub use time::time_text;
pub use upgrade::*;
pub use workers::*;
