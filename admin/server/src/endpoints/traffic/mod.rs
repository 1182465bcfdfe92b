//! Endpoints that explain S3 traffic: recent activity, denied requests and bottlenecks.

pub(crate) mod access;
pub(crate) mod activity;
pub(crate) mod bottleneck;
