//! Scans many containers in batches, and lets heartbeats run between the batches.
//!
//! Each container is evaluated with the caller's view and the current reports. The findings serve
//! only to select the containers.

use std::ops::ControlFlow;

use store::ReadView;
use wire::ids::{ContainerId, DatanodeId};
use wire::status::Failure;

use super::Scm;
use super::leader::ScmLeader;
use crate::containers::ContainerView;
use crate::error::store_failure;
use crate::schema::containers_after;
use crate::state::{find_serving, serving};

impl Scm {
    /// Calls `visit` with the container that serves each of these origins, until it breaks.
    pub(crate) async fn visit_origins(
        &self,
        leader: &ScmLeader,
        view: &ReadView,
        origins: &[ContainerId],
        mut visit: impl FnMut(&ContainerView<'_>) -> ControlFlow<()> + Send,
    ) -> Result<(), Failure> {
        for origins in origins.chunks(self.config.scan_batch_size) {
            let step = || {
                self.decide(leader, view, |cluster| {
                    for origin in origins {
                        let Some((id, row)) = find_serving(view, *origin)? else { continue };
                        if visit(&ContainerView::new(cluster, id, &row)).is_break() {
                            return Ok(true);
                        }
                    }
                    Ok(false)
                })
            };
            if self.paced(leader, step).await? {
                break;
            }
        }
        Ok(())
    }

    /// Like [`Self::visit_origins`], for all origins after `after`.
    pub(crate) async fn visit_serving(
        &self,
        leader: &ScmLeader,
        view: &ReadView,
        mut after: ContainerId,
        mut visit: impl FnMut(&ContainerView<'_>) -> ControlFlow<()> + Send,
    ) -> Result<(), Failure> {
        loop {
            let rows = containers_after(view, after, self.config.scan_batch_size)
                .map_err(store_failure)?;
            let Some((last, _)) = rows.last() else { return Ok(()) };
            after = *last;

            let step = || {
                self.decide(leader, view, |cluster| {
                    for (id, row) in rows.into_iter().filter(|(_, row)| row.coding.origin.is_none())
                    {
                        let (id, row) = serving(view, id, row)?;
                        if visit(&ContainerView::new(cluster, id, &row)).is_break() {
                            return Ok(true);
                        }
                    }
                    Ok(false)
                })
            };
            if self.paced(leader, step).await? {
                return Ok(());
            }
        }
    }

    /// Calls `visit` for every container with a replica on one of these datanodes. It scans all
    /// rows instead of trusting the findings, because the result determines whether a datanode may
    /// be removed.
    pub(crate) async fn visit_holdings(
        &self,
        leader: &ScmLeader,
        view: &ReadView,
        datanodes: &[DatanodeId],
        mut visit: impl FnMut(&ContainerView<'_>) + Send,
    ) -> Result<(), Failure> {
        let mut after = ContainerId(0);
        loop {
            let mut rows = containers_after(view, after, self.config.scan_batch_size)
                .map_err(store_failure)?;
            let Some((last, _)) = rows.last() else { return Ok(()) };
            after = *last;

            rows.retain(|(_, row)| datanodes.iter().any(|id| row.on(*id).is_some()));
            let step = || {
                self.decide(leader, view, |cluster| {
                    rows.iter().for_each(|(id, row)| visit(&ContainerView::new(cluster, *id, row)));
                    Ok(())
                })
            };
            self.paced(leader, step).await?;
        }
    }
}
