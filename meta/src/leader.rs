//! Opens OM, and runs the background workers while this replica is the Raft leader.
//!
//! In each term that it leads, the replica starts with empty in-memory state (`LeaderMemory`) and
//! new workers. The workers are aborted when the term ends. Aborting them at any point is safe,
//! because every step is either a Raft command, which is applied atomically, or an idempotent call
//! to SCM (see `workers`). Raft guarantees that a command proposed in one term is either lost or
//! applied before all entries of later terms, so it cannot interleave with the commands of the next
//! leader's workers.

use std::sync::{Arc, Weak};

use consensus::{Group, GroupConfig, LeaderTerms, Leadership};
use futures_util::future::BoxFuture;
use platform::{task, watch, worker};
use rpc::service::ScmService;
use wire::cluster::worker::OM_STATE_WORKER;

use crate::config::OmConfig;
use crate::error::OmError;
use crate::server::Om;
use crate::state::OmState;
use crate::workers;

fn group_config(config: &OmConfig) -> GroupConfig {
    let mut group_config = GroupConfig {
        log_segment_bytes: config.log_segment_bytes,
        cache_bytes: config.cache_bytes,
        workers: config.workers.clone(),
        worker_name: OM_STATE_WORKER,
        ..GroupConfig::new(config.group.name(), config.disk.clone(), config.cluster_id.0)
    };
    config.replica.configure(&mut group_config);
    group_config
}

impl Om {
    /// Opens or creates an OM and starts its background work.
    pub fn open(
        config: OmConfig,
        scm: Arc<dyn ScmService>,
    ) -> BoxFuture<'static, Result<Arc<Self>, OmError>> {
        // Boxed, so that OM's Raft driver is compiled here and not in every crate that calls this.
        Box::pin(async move {
            let group_config = group_config(&config);
            // Replay reads the disk and may take long, so it must not run on an async thread.
            let opened =
                task::spawn_blocking(move || Group::open(group_config, OmState::default()));
            let group = opened.await.map_err(|_| OmError::Died)??;
            let leadership = group.leadership();
            Ok(Self::start(config, scm, group, leadership))
        })
    }

    /// Starts an OM with an open group. Its workers run while `leadership` says that it leads.
    pub(crate) fn start(
        config: OmConfig,
        scm: Arc<dyn ScmService>,
        group: Group<OmState>,
        leadership: watch::Receiver<Leadership>,
    ) -> Arc<Self> {
        let om = Self::without_workers(config, scm, group, leadership);
        let weak = Arc::downgrade(&om);
        om.leader_task().start(om.leadership(), |terms| follow(weak, terms));
        om
    }
}

/// Starts and stops the workers as this replica gains and loses leadership. Returns on shutdown, or
/// when the OM is dropped.
async fn follow(om: Weak<Om>, mut terms: LeaderTerms) {
    while let Some(term) = terms.begun().await {
        let Some(leading) = om.upgrade() else { return };
        let running = workers::start(&leading, leading.memory_of(term));
        drop(leading);
        tracing::info!(term, "om leads");

        let goes_on = terms.ended(term).await;
        worker::stop(running).await;
        if !goes_on {
            return;
        }
        tracing::info!(term, "OM is no longer the leader");
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures_util::future::BoxFuture;
    use parking_lot::Mutex;
    use rpc::service::{CallError, OmService, call_om};
    use tempfile::TempDir;
    use wire::cluster::group::GetGroup;
    use wire::ids::{ClusterId, ContainerId, DatanodeId, Generation, LeaseId, LocalId, PipelineId};
    use wire::om::{
        CreateBucket, GetBucket, OmCall, OpenSession, RenewSession, TakeLoan, WriteContext,
    };
    use wire::scm::{Lease, LeasesSynced, ScmReply, ScmRequest};
    use wire::status::{Failure, Status};
    use wire::storage::block::{DatanodeAddress, Pipeline, Replication, TokenKey};

    use super::*;
    use crate::state::tests::{block_id, bucket_ref, commit_key, entry_of, user};

    /// Grants one lease, and remembers which leases OM named at each comparison.
    #[derive(Default)]
    struct OneLeaseScm {
        synced: Mutex<Vec<Vec<LeaseId>>>,
    }

    impl ScmService for OneLeaseScm {
        fn handle(&self, request: ScmRequest) -> BoxFuture<'_, Result<ScmReply, Failure>> {
            Box::pin(async move {
                match request {
                    ScmRequest::SyncLeases(request) => {
                        self.synced.lock().push(request.held);
                        let token_keys =
                            vec![TokenKey { id: 1, secret: [5; 32], expires_ms: u64::MAX }];
                        let (end, unknown_to_om) = (Vec::new(), Vec::new());
                        Ok(ScmReply::SyncLeases(LeasesSynced {
                            datanodes: 1,
                            to_reconcile: Vec::new(),
                            is_unused: true,
                            end,
                            unknown_to_om,
                            token_keys,
                            is_space_short: false,
                            wanted_lists: Vec::new(),
                            coding: Default::default(),
                        }))
                    }
                    ScmRequest::GrantLease(request) => {
                        let members =
                            vec![DatanodeAddress { id: DatanodeId::default(), address: None }];
                        let pipeline = Pipeline {
                            id: PipelineId(1),
                            replication: request.replication,
                            members,
                        };
                        Ok(ScmReply::GrantLease(Lease {
                            id: LeaseId(1),
                            container: ContainerId(1),
                            generation: Generation(1),
                            first: LocalId(1),
                            count: 65_536,
                            pipeline,
                        }))
                    }
                    ScmRequest::ListRetirable(_) => Ok(ScmReply::ListRetirable(Vec::new())),
                    ScmRequest::ListContainers(_) => Ok(ScmReply::ListContainers(Vec::new())),
                    ScmRequest::TakeOrphanCandidates(_) => {
                        Ok(ScmReply::TakeOrphanCandidates(Default::default()))
                    }
                    ScmRequest::CheckBlocks(_) => Ok(ScmReply::CheckBlocks(true)),
                    other => panic!("om asked scm {}", other.name()),
                }
            })
        }
    }

    async fn call<C: OmCall>(om: &Arc<Om>, request: C) -> Result<C::Reply, CallError> {
        call_om(om.as_ref() as &dyn OmService, request).await
    }

    fn is_rejected<T>(outcome: &Result<T, CallError>) -> bool {
        matches!(outcome, Err(CallError::Failed(Failure { status: Status::NotLeader, .. })))
    }

    async fn until(what: &str, mut holds: impl FnMut() -> bool) {
        for _ in 0..2000 {
            if holds() {
                return;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        panic!("waited in vain until {what}");
    }

    /// Opens a group of one replica. The test decides when it leads.
    async fn open(dir: &TempDir, scm: Arc<OneLeaseScm>) -> (Arc<Om>, watch::Sender<Leadership>) {
        let config = OmConfig {
            lease_interval_ms: 10,
            log_segment_bytes: 1 << 20,
            ..OmConfig::new(
                consensus::directory(&dir.path().join("om")).unwrap(),
                wire::cluster_key::ClusterKey::new(ClusterId(uuid::Uuid::from_u128(7)), [3; 32]),
            )
        };

        let group_config = GroupConfig {
            log_segment_bytes: config.log_segment_bytes,
            ..GroupConfig::new("om", config.disk.clone(), config.cluster_id.0)
        };
        let opened =
            platform::task::spawn_blocking(|| Group::open(group_config, OmState::default()));
        let group = opened.await.unwrap().unwrap();
        group.wait_leader().await.unwrap();

        let (sender, leadership) =
            watch::channel(Leadership { term: 1, is_leading: false, leader: Some(2) });
        (Om::start(config, scm, group, leadership), sender)
    }

    #[tokio::test]
    async fn every_term_begins_anew_and_what_is_in_state_goes_on() {
        let dir = TempDir::new().unwrap();
        let scm = Arc::new(OneLeaseScm::default());
        let (om, leadership) = open(&dir, scm.clone()).await;
        let nonce = [9; 16];

        assert!(
            is_rejected(&call(&om, OpenSession { nonce, gateway: None }).await),
            "it does not lead"
        );
        assert!(call(&om, GetGroup {}).await.is_ok(), "every replica tells of the group");
        assert!(scm.synced.lock().is_empty(), "who does not lead does no work");

        leadership.send_replace(Leadership { term: 2, is_leading: true, leader: Some(1) });
        let session = call(&om, OpenSession { nonce, gateway: None }).await.unwrap();
        let context = |sequence| WriteContext { session, sequence, acknowledged: 1 };

        let name = wire::names::BucketName::new("bucket").unwrap();
        let create = CreateBucket {
            context: context(1),
            name: name.clone(),
            owner: user("root"),
            location: String::new(),
            authority: Default::default(),
            options: Default::default(),
        };
        let made = call(&om, create.clone()).await.unwrap();

        let take = TakeLoan {
            context: context(2),
            replication: Replication::One,
            count: 4,
            avoid: Vec::new(),
            avoid_datanodes: Vec::new(),
            full_datanodes: Vec::new(),
            held: Vec::new(),
            keeps_width: false,
        };
        let loan = call(&om, take.clone()).await.unwrap();
        let first = om.memory_of(2);
        assert!(first.silent_sessions(&[session], u64::MAX).is_empty());

        leadership.send_replace(Leadership { term: 2, is_leading: false, leader: None });
        assert!(is_rejected(
            &call(&om, GetBucket { name: name.clone(), authority: Default::default() }).await
        ));
        assert!(is_rejected(&call(&om, RenewSession { session, acknowledged: 0 }).await));
        // Once the workers have ended, nothing asks SCM any more.
        until("nobody but the test holds the term's memory", || Arc::strong_count(&first) == 2)
            .await;
        let before = scm.synced.lock().len();

        leadership.send_replace(Leadership { term: 4, is_leading: true, leader: Some(1) });
        until("leases are compared at once", || scm.synced.lock().len() > before).await;
        assert_eq!(scm.synced.lock()[before], [LeaseId(1)], "with what is in state");
        assert!(!Arc::ptr_eq(&first, &om.memory_of(4)));
        // A late look at the earlier term changes nothing.
        assert!(Arc::ptr_eq(&om.memory_of(2), &om.memory_of(4)));

        // Repeated calls get the same answers as from the former leader. Its loan can be committed
        // under this one.
        assert_eq!(call(&om, create).await.unwrap(), made);
        assert_eq!(call(&om, take).await.unwrap().first, loan.first);
        assert_eq!(call(&om, OpenSession { nonce, gateway: None }).await.unwrap(), session);

        let bucket = bucket_ref(name.as_str(), made.id.0);
        let block = block_id(loan.container.0, loan.first.0);
        call(&om, commit_key(context(3), bucket, "key", vec![entry_of(block, 10)])).await.unwrap();
        om.shutdown().await;
    }

    #[tokio::test]
    async fn workers_of_two_leaders_at_once_harm_nothing() {
        // A deposed leader that has not noticed it keeps working with its own memory, beside the
        // workers of the next one.
        let dir = TempDir::new().unwrap();
        let scm = Arc::new(OneLeaseScm::default());
        let (om, leadership) = open(&dir, scm.clone()).await;
        leadership.send_replace(Leadership { term: 2, is_leading: true, leader: Some(1) });
        let deposed = om.memory_of(2);
        let others = workers::start(&om, deposed);
        leadership.send_replace(Leadership { term: 3, is_leading: true, leader: Some(1) });

        let session = call(&om, OpenSession { nonce: [1; 16], gateway: None }).await.unwrap();
        let take = TakeLoan {
            context: WriteContext { session, sequence: 1, acknowledged: 1 },
            replication: Replication::One,
            count: 4,
            avoid: Vec::new(),
            avoid_datanodes: Vec::new(),
            full_datanodes: Vec::new(),
            held: Vec::new(),
            keeps_width: false,
        };
        let loan = call(&om, take).await.unwrap();

        let before = scm.synced.lock().len();
        until("both have compared", || scm.synced.lock().len() > before + 4).await;
        // The lease was granted to both and logged twice, but there is only one.
        assert_eq!(scm.synced.lock().last().unwrap(), &[LeaseId(1)]);
        assert_eq!(om.status().unwrap().lease_ids_left, 65_536 - u64::from(loan.count));

        worker::stop(others).await;
        om.shutdown().await;
    }
}
