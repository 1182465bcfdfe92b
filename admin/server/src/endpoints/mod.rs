//! The handlers of the admin API, by topic.
//!
//! The crate `admin_api` declares each endpoint. Each file here implements some of them by calling
//! OM, SCM, gateways or nodes, and lists them in its `routes()`. `server::all_routes` collects
//! those.

pub(crate) mod accounts;
pub(crate) mod buckets;
pub(crate) mod metadata;
pub(crate) mod nodes;
pub(crate) mod storage;
pub(crate) mod traffic;
