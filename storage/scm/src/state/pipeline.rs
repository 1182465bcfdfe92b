//! Pipelines: the datanodes that write an open container.
//!
//! Each container has a pipeline of its own, whose members are its replicas. Only entries of 0.3.0
//! write the table `pipeline`, and only their leases read it.
//!
//! Invariant: no datanode is in a pipeline twice.
//!
//! Not here: choosing the members (`placement`).

use std::ops::ControlFlow;

use consensus::{Rows, StoreError, WriteBatch};
use wire::block::{Pipeline, Replication};
use wire::ids::{DatanodeId, PipelineId};
use wire::upgrade::FeatureLevel;

use super::container::address;
use super::next_number;
use crate::schema::{
    ContainerRow, LeaseRow, PIPELINE, PipelineRow, corrupt, load, meta, parse_number, save, scan,
};

/// Returns the number of a new container's pipeline.
pub(super) fn create(
    batch: &mut WriteBatch<'_>,
    level: FeatureLevel,
    replication: Replication,
    mut members: Vec<DatanodeId>,
) -> Result<PipelineId, StoreError> {
    members.sort();
    assert!(members.windows(2).all(|pair| pair[0] != pair[1]), "a datanode is twice in a pipeline");
    if level >= FeatureLevel::V0_4 {
        return next_number(batch, meta::LAST_PIPELINE).map(PipelineId);
    }

    let row = PipelineRow { replication, members };
    let mut known = None;
    scan(batch, PIPELINE, &[], None, |row_key, found: PipelineRow| {
        if found == row {
            known = Some(PipelineId(parse_number(PIPELINE, row_key)?));
        }
        Ok(if known.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    })?;
    if let Some(id) = known {
        return Ok(id);
    }

    let id = PipelineId(next_number(batch, meta::LAST_PIPELINE)?);
    save(batch, PIPELINE, &id.to_be_bytes(), &row)?;
    Ok(id)
}

impl ContainerRow {
    /// Returns the pipeline of an open container.
    pub(crate) fn writers(&self) -> PipelineRow {
        let mut members: Vec<_> = self.valid().map(|replica| replica.datanode).collect();
        members.sort();
        PipelineRow { replication: self.replication, members }
    }
}

/// Returns the pipeline of a lease as writers need it, with the members' current addresses.
pub(super) fn describe(
    rows: &impl Rows,
    id: PipelineId,
    lease: LeaseRow,
) -> Result<Pipeline, StoreError> {
    let row_key = id.to_be_bytes();
    let row = match lease.pipeline {
        Some(row) => row,
        None => load(rows, PIPELINE, &row_key)?.ok_or_else(|| corrupt(PIPELINE, &row_key))?,
    };
    let members =
        row.members.iter().map(|member| address(rows, *member)).collect::<Result<_, _>>()?;
    Ok(Pipeline { id, replication: row.replication, members })
}
