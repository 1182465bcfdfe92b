//! An OM group speaks to SCM only of its own containers, and says when its lists may lack blocks.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use meta::{Om, OmConfig};
use rpc::service::{ScmService, call_om};
use tempfile::TempDir;
use wire::ids::{ContainerId, OmGroupId};
use wire::limits::PAGE_MAX;
use wire::scm::operator::ContainerDetails;
use wire::scm::{ContainerState, LeasesSynced, ScmReply, ScmRequest};
use wire::status::Failure;
use wire::storage::block::Replication;
use wire::storage::reconcile::{ConfirmRestore, HoldDeletion};

use crate::support::{FakeScm, OmFixture, config};

const GROUP: OmGroupId = OmGroupId(1);

/// An SCM with two containers of the group, between many of other groups.
#[derive(Default)]
struct SharedScm {
    fake: FakeScm,
    requests: parking_lot::Mutex<Vec<ScmRequest>>,
}

impl ScmService for SharedScm {
    fn handle(&self, request: ScmRequest) -> BoxFuture<'_, Result<ScmReply, Failure>> {
        Box::pin(async move {
            self.requests.lock().push(request.clone());
            let ScmRequest::ListContainers(page) = request else {
                return self.fake.handle(request).await.map(|reply| match reply {
                    ScmReply::SyncLeases(synced) => {
                        ScmReply::SyncLeases(LeasesSynced { is_unused: false, ..synced })
                    }
                    reply => reply,
                });
            };

            let others =
                |group| (3..3 * u64::from(PAGE_MAX)).map(move |it| OmGroupId(group).id(it));
            let ids = others(0).chain([GROUP.id(1), GROUP.id(2)]).chain(others(2)).map(ContainerId);
            let found = ids.filter(|id| *id > page.after).map(|container| ContainerDetails {
                container,
                state: ContainerState::Open,
                replication: Replication::One,
                pipeline: Default::default(),
                created_ms: 0,
                health: Vec::new(),
                replicas: Vec::new(),
                stored_as: None,
            });
            Ok(ScmReply::ListContainers(found.take(page.max as usize).collect()))
        })
    }
}

#[tokio::test]
async fn a_group_that_began_anew_says_so_and_checks_only_its_own_containers() {
    let (first_dir, dir) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    let first = OmFixture::open(&first_dir, Arc::default()).await.om;
    let scm = Arc::new(SharedScm::default());
    let config = OmConfig { group: GROUP, first_group: Some(first.clone()), ..config(&dir) };
    let om = Om::open(config, scm.clone()).await.unwrap();

    let checked = || Vec::from_iter(scm.fake.state.lock().checked.iter().map(|it| it.container.0));
    for _ in 0..100 {
        let is_done = checked().len() >= 2;
        tokio::time::sleep(Duration::from_millis(200)).await;
        if is_done {
            break;
        }
    }
    om.shutdown().await;
    first.shutdown().await;

    assert_eq!(checked(), [GROUP.id(1), GROUP.id(2)]);
    for request in scm.requests.lock().iter() {
        match request {
            ScmRequest::SyncLeases(it) => assert_eq!((it.group, it.is_unconfirmed), (GROUP, true)),
            ScmRequest::GrantLease(it) => assert_eq!(it.group, GROUP),
            ScmRequest::TakeOrphanCandidates(it) => assert_eq!(it.group, GROUP),
            ScmRequest::ListContainers(it) => assert_eq!(it.after.group(), GROUP),
            _ => {}
        }
    }
}

/// Otherwise SCM could drop the only replica of a block that the doubted metadata lacks.
#[tokio::test]
async fn the_first_group_tells_scm_of_a_doubt_until_it_is_confirmed() {
    let (dir, scm) = (TempDir::new().unwrap(), Arc::new(SharedScm::default()));
    let om = Om::open(config(&dir), scm.clone()).await.unwrap();
    let until_scm_hears = async |is_unconfirmed| {
        scm.requests.lock().clear();
        let is_heard = |request: &ScmRequest| matches!(request, ScmRequest::SyncLeases(it) if it.is_unconfirmed == is_unconfirmed);
        let wait = async {
            while !scm.requests.lock().iter().any(is_heard) {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), wait).await.unwrap();
    };

    until_scm_hears(false).await;
    call_om(&*om, HoldDeletion { doubt: "a voter has differed".to_owned() }).await.unwrap();
    until_scm_hears(true).await;
    call_om(&*om, ConfirmRestore {}).await.unwrap();
    until_scm_hears(false).await;
    om.shutdown().await;
}
