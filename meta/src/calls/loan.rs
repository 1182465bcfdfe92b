//! Answers to gateways about sessions and loans: renewing a session, lending block ids, degrading
//! containers.
//!
//! Not here: which ids are lent (see `state::loan`), leases from SCM (see `workers`).

use std::collections::BTreeSet;
use std::time::Duration;

use client::service::CallError;
use wire::block::Replication;
use wire::ids::{ContainerId, DatanodeId, LeaseId, SessionId};
use wire::om::{DegradeBlocks, Loan, Rejection, RenewSession, TakeLoan};
use wire::scm::{DegradeContainer, Degraded};
use wire::status::{Failure, Status};

use crate::leases::LeaderMemory;
use crate::prepare;
use crate::server::{Om, unexpected};
use crate::state::command;
use crate::state::schema::{SESSION, SessionRow};
use crate::state::{Reply, RowsExt};
use crate::workers;

/// How long a call for a loan waits for a lease. After that the caller is told to try again.
const LEASE_WAIT: Duration = Duration::from_secs(2);
/// How long a call for a loan waits for a lease that avoids the failed datanodes. After that any
/// lease is used.
const AROUND_WAIT: Duration = Duration::from_secs(1);

impl Om {
    async fn check_session(&self, session: SessionId) -> Result<(), CallError> {
        let view = self.view().await?;
        let row: Option<SessionRow> =
            view.row(SESSION, &session.to_be_bytes()).map_err(|error| self.store_error(&error))?;
        if row.is_none_or(|row| row.is_ended) {
            Err(Rejection::SessionEnded.into())
        } else {
            Ok(())
        }
    }

    pub(crate) async fn renew(
        &self,
        memory: &LeaderMemory,
        request: RenewSession,
    ) -> Result<(), CallError> {
        self.check_session(request.session).await?;
        memory.touch(request.session);
        Ok(())
    }

    pub(crate) async fn take_loan(
        &self,
        memory: &LeaderMemory,
        request: TakeLoan,
    ) -> Result<Loan, CallError> {
        let avoid: BTreeSet<_> = request.avoid.iter().copied().collect();
        let avoid_datanodes: BTreeSet<_> = request.avoid_datanodes.iter().copied().collect();
        if !avoid_datanodes.is_empty()
            && let Some(lease) =
                self.lease_around(memory, request.replication, &avoid, &avoid_datanodes).await?
            && let Some(loan) = self.lend(memory, &request, lease).await?
        {
            return Ok(loan);
        }
        let mut changed = memory.subscribe();
        let mut has_asked = false;
        let patience = tokio::time::sleep(LEASE_WAIT);
        tokio::pin!(patience);
        loop {
            changed.mark_seen();
            if let Some(lease) =
                self.choose_lease(request.replication, &avoid, &BTreeSet::new()).await?
                && memory.check_token_keys().is_ok()
            {
                match self.lend(memory, &request, lease).await? {
                    Some(loan) => return Ok(loan),
                    // Another gateway took the last ids, so choose again.
                    None => continue,
                }
            }
            let awaited = memory.awaited_of(request.replication);
            if has_asked && awaited.is_some_and(|awaited| awaited.status == Status::DiskFull) {
                return Err(no_lease(memory, request.replication).into());
            }
            has_asked = true;
            memory.want(request.replication, &avoid);
            tokio::select! {
                biased;
                _ = changed.changed() => {}
                () = &mut patience => return Err(no_lease(memory, request.replication).into()),
            }
        }
    }

    async fn choose_lease(
        &self,
        replication: Replication,
        avoid: &BTreeSet<ContainerId>,
        avoid_datanodes: &BTreeSet<DatanodeId>,
    ) -> Result<Option<LeaseId>, CallError> {
        let view = self.view().await?;
        let leases = prepare::leases(&view).map_err(|error| self.store_error(&error))?;
        let wanted = prepare::Wanted { replication, avoid, avoid_datanodes };
        Ok(prepare::choose_lease(&leases, &wanted, wire::random::u64()))
    }

    /// Returns a lease whose pipeline has none of these datanodes, if there is one or SCM can grant
    /// one.
    async fn lease_around(
        &self,
        memory: &LeaderMemory,
        replication: Replication,
        avoid: &BTreeSet<ContainerId>,
        avoid_datanodes: &BTreeSet<DatanodeId>,
    ) -> Result<Option<LeaseId>, CallError> {
        if let Some(lease) = self.choose_lease(replication, avoid, avoid_datanodes).await? {
            return Ok(Some(lease));
        }
        if !memory.may_ask_around(replication) {
            return Ok(None);
        }
        let asked = workers::lease_around(self, memory, replication, avoid, avoid_datanodes);
        match tokio::time::timeout(AROUND_WAIT, asked).await {
            Ok(Ok(lease)) => Ok(lease),
            Ok(Err(failure)) => {
                tracing::debug!(%failure, "no lease around failed datanodes");
                Ok(None)
            }
            // SCM may have granted a lease that is not logged. The lease keeper returns it.
            Err(_) => Ok(None),
        }
    }

    /// Lends ids of a lease. Returns None if it has none left.
    async fn lend(
        &self,
        memory: &LeaderMemory,
        request: &TakeLoan,
        lease: LeaseId,
    ) -> Result<Option<Loan>, CallError> {
        let command = command::TakeLoan { context: request.context, lease, count: request.count };
        match self.propose(command).await? {
            Reply::Lent(lent) => {
                let token = memory.write_token(&lent, request.context.session)?;
                Ok(Some(Loan {
                    id: lent.id,
                    container: lent.container,
                    generation: lent.generation,
                    first: lent.first,
                    count: lent.count,
                    pipeline: lent.pipeline,
                    token,
                }))
            }
            Reply::LeaseExhausted => Ok(None),
            _ => Err(unexpected()),
        }
    }

    /// Asks SCM to degrade a container and ends its leases, so that no new loan comes from it.
    /// Existing loans keep their ids, because blocks that the remaining replicas acknowledged may
    /// still be committed. OM itself stores nothing about replicas.
    pub(crate) async fn degrade_blocks(
        &self,
        memory: &LeaderMemory,
        request: DegradeBlocks,
    ) -> Result<Degraded, CallError> {
        self.check_session(request.session).await?;
        let DegradeBlocks { container, generation, acknowledged, failed, .. } = request;
        let degraded =
            memory.call(DegradeContainer { container, generation, acknowledged, failed }).await?;
        memory.forget_location(container);
        if degraded == Degraded::Accepted {
            let leases =
                prepare::leases(&self.applied_view()?).map_err(|error| self.store_error(&error))?;
            let open = leases.iter().filter(|(_, row)| row.container == container && !row.is_ended);
            let leases: Vec<LeaseId> = open.map(|(id, _)| *id).collect();
            if !leases.is_empty() {
                tracing::info!(%container, ?leases, "leases end: replicas of their container were left out");
                // If this command is not logged, the next comparison with SCM ends the leases.
                if let Err(error) = self.propose_freeing(command::EndLeases { leases }).await {
                    tracing::info!(%container, %error, "the leases of a degraded container are not ended yet");
                }
            }
            memory.wanted.notify_one();
        }
        Ok(degraded)
    }
}

fn no_lease(memory: &LeaderMemory, replication: Replication) -> Failure {
    let (status, why) = match (memory.awaited_of(replication), memory.check_token_keys()) {
        (Some(awaited), _) if awaited.status == Status::DiskFull => {
            (Status::DiskFull, awaited.message)
        }
        (Some(awaited), _) => (Status::Retry, awaited.message),
        (None, Err(failure)) => (Status::Retry, failure.message),
        (None, Ok(())) => (Status::Retry, "scm has granted none yet".to_owned()),
    };
    Failure::new(status, format!("a lease of block ids for {replication:?} is awaited: {why}"))
}
