//! How MinIO's health check with `?maintenance=true` learns whether this node may be stopped.

use futures_util::future::BoxFuture;

/// Evaluates the safety of the cluster for a gateway, which cannot ask SCM itself.
pub trait StopCheck: std::fmt::Debug + Send + Sync {
    /// Returns whether the store is known to stay available without this node. Anonymous clients
    /// cause the calls, so the implementation must limit its work.
    fn may_stop(&self) -> BoxFuture<'_, bool>;
}
