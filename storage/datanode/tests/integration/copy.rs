//! Copies of replicas are verified and equal to their source, or leave nothing, whatever fails at
//! any moment.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use platform::disk::DiskIo;
use platform::simulated::SimulatedDisk;
use rpc::service::{ChunkStream, DatanodeService, ReplicaStream};
use wire::ids::{ContainerId, DatanodeId, Generation, LocalId};
use wire::scm::{DatanodeAction, DatanodeCommand, ReplicaCondition, ReplicaReport, ScmRequest};
use wire::status::{Failure, Status};
use wire::storage::block::{BlockEntry, BlockOperation, BlockToken, DatanodeAddress};
use wire::storage::chunk::ChunkRun;
use wire::storage::datanode::{
    BlockReceipt, FetchReplica, FetchScope, ReadBlock, ReplicaPiece, WriteBlock,
};

use crate::harness::{TestDatanode, pattern, simulated, simulated_with};

/// The container of these tests. Its copies have the generation `COPY`.
const CONTAINER: u64 = 1;
const COPY: Generation = Generation(2);

/// The blocks of a container, with their data.
type BlocksWithData = Vec<(BlockEntry, Vec<u8>)>;

fn lengths() -> Vec<usize> {
    vec![1, 3964, 3965, 4096, 65_536, 70_000, 131_072, 700_000, 5, 1_500_000]
}

/// Starts a datanode with a sealed replica. It holds small and large blocks and one of unknown
/// length; one was deleted.
async fn source() -> (TestDatanode, BlocksWithData) {
    let node =
        TestDatanode::on(SimulatedDisk::new(1 << 28), |config| config.growth_step = 256 << 10)
            .await;
    let mut blocks = BlocksWithData::new();
    for (local, length) in (10..).zip(lengths()) {
        let data = pattern(local, length);
        blocks.push((node.write(CONTAINER, local, &data).await.unwrap(), data));
    }

    let data = pattern(99, 300_000);
    blocks.push((node.stream(CONTAINER, 99, &data).await.unwrap(), data));
    delete(&node, Generation(1), 1, &[11]).await;
    blocks.remove(1);

    node.command(CONTAINER, DatanodeAction::Close).await;
    node.until(|node| node.report_of(CONTAINER).unwrap().is_sealed).await;
    (node, blocks)
}

async fn delete(node: &TestDatanode, generation: Generation, transaction: u64, locals: &[u64]) {
    let blocks = locals.iter().map(|local| LocalId(*local)).collect();
    let mut command = node
        .make_command(CONTAINER, DatanodeAction::DeleteBlocks { transaction, blocks, purged: 0 });
    command.generation = generation;
    node.scm.command(vec![command]);
    node.until(|node| node.report_of(CONTAINER).unwrap().deletion_done == transaction).await;
}

pub(crate) async fn target_of(source: &Arc<dyn DatanodeService>) -> TestDatanode {
    target_on(SimulatedDisk::new(1 << 28), source).await
}

const SOURCE: DatanodeId = DatanodeId(uuid::Uuid::from_u128(7));

async fn target_on(disk: SimulatedDisk, source: &Arc<dyn DatanodeService>) -> TestDatanode {
    let node = TestDatanode::on(disk, |config| config.growth_step = 256 << 10).await;
    node.datanodes.insert(SOURCE, source.clone());
    node
}

pub(crate) fn service(node: &TestDatanode) -> Arc<dyn DatanodeService> {
    Arc::new(node.datanode.clone())
}

fn copy_command(
    target: &TestDatanode,
    generation: Generation,
    bytes_per_second: u64,
) -> DatanodeCommand {
    let action = DatanodeAction::CopyReplica {
        source: DatanodeAddress { id: SOURCE, address: None },
        source_generation: Generation(1),
        token: target.token(BlockOperation::CopyReplica, CONTAINER),
        bytes_per_second,
    };
    DatanodeCommand { container: ContainerId(CONTAINER), generation, term: 1, action, shard: None }
}

async fn condition(target: &TestDatanode, wanted: ReplicaCondition) -> ReplicaReport {
    let is_wanted = |node: &TestDatanode| {
        node.report_of(CONTAINER).is_some_and(|report| report.condition == wanted)
    };
    target.until(is_wanted).await;
    target.report_of(CONTAINER).unwrap()
}

pub(crate) async fn copy(target: &TestDatanode) -> ReplicaReport {
    target.scm.command(vec![copy_command(target, COPY, 0)]);
    condition(target, ReplicaCondition::CopyVerified).await
}

async fn fails(target: &TestDatanode) {
    target.scm.command(vec![copy_command(target, COPY, 0)]);
    condition(target, ReplicaCondition::CopyFailed).await;
    assert!(leftovers(target).is_empty(), "{:?}", leftovers(target));
    assert!(!target.datanode.report().0.is_failed);

    let (entry, run) =
        (target.write_request(CONTAINER, 5000, 1), ChunkRun::new(Bytes::from_static(b"x")));
    target
        .datanode
        .write_small_block(entry, run)
        .await
        .expect("nothing of the copy stands in the way");
}

/// Waits until the datanode reports a lost replica, whatever it reports about copies.
async fn is_lost(target: &TestDatanode) {
    let is_lost = |report: &ReplicaReport| report.condition == ReplicaCondition::Lost;
    target.until(|node| node.datanode.report().1.iter().any(is_lost)).await;
}

fn leftovers(node: &TestDatanode) -> Vec<String> {
    let mut names = node.disk.list().unwrap();
    names.retain(|name| {
        name.ends_with(".copy") || name.ends_with(".container") || name.ends_with(".new")
    });
    names
}

async fn holds_all(node: &TestDatanode, blocks: &BlocksWithData) {
    for (entry, data) in blocks {
        let read = node.read(entry, 0, entry.length).await;
        assert!(read.unwrap() == *data, "block {}", entry.block);
    }
}

#[test]
fn a_copy_equals_its_source_also_after_restarts() {
    simulated(1, async {
        let (source, blocks) = source().await;
        let mut target = target_of(&service(&source)).await;

        let copied = copy(&target).await;
        let original = source.report_of(CONTAINER).unwrap();
        assert_eq!(copied.generation, COPY);
        assert!(copied.is_sealed && !copied.is_unhealthy);
        assert_eq!(
            (copied.block_count, copied.used_bytes, copied.deletion_done, copied.replication),
            (original.block_count, original.used_bytes, 1, original.replication)
        );

        for restart in [None, Some(true), Some(false)] {
            if let Some(is_orderly) = restart {
                target.restart(is_orderly).await;
            }
            holds_all(&target, &blocks).await;
            assert_eq!(target.report_of(CONTAINER).unwrap(), copied);
        }

        // Without the index, the file provides everything, even the deletion number.
        target.datanode.shutdown().await;
        target.disk.kill();
        target.disk.damage("index.redb", 0, &[0; 64]);
        target.reopen().await;
        holds_all(&target, &blocks).await;
        assert_eq!(target.report_of(CONTAINER).unwrap(), copied);

        // A copy can be copied again.
        let third = target_of(&service(&target)).await;
        let mut command = copy_command(&third, Generation(3), 0);
        let DatanodeAction::CopyReplica { source_generation, .. } = &mut command.action else {
            unreachable!()
        };
        *source_generation = COPY;
        third.scm.command(vec![command]);
        condition(&third, ReplicaCondition::CopyVerified).await;
        holds_all(&third, &blocks).await;
    });
}

#[test]
fn a_deletion_during_a_copy_is_in_its_number_or_comes_to_it_again() {
    simulated(3, async {
        let (source, mut blocks) = source().await;
        let target = target_of(&service(&source)).await;

        target.scm.command(vec![copy_command(&target, COPY, 1 << 20)]);
        target.until(|node| node.report_of(CONTAINER).is_some()).await;
        condition_copying(&target).await;

        // The last block is deleted while the first ones are being sent.
        delete(&source, Generation(1), 2, &[99]).await;
        let copied = condition(&target, ReplicaCondition::CopyVerified).await;
        assert_eq!(copied.deletion_done, 1, "what was copied is the state of the first deletion");
        holds_all(&target, &blocks).await;

        let (gone, data) = blocks.pop().unwrap();
        delete(&target, COPY, 2, &[99]).await;
        assert_eq!(target.read(&gone, 0, 1).await.unwrap_err().status, Status::NotFound);
        holds_all(&target, &blocks).await;
        for node in [&source, &target] {
            node.until(|node| {
                let bytes = node.disk.contents("0000000000000001.container").unwrap();
                !bytes.chunks(4096).any(|page| page.get(64..128) == Some(&data[..64]))
            })
            .await;
        }
    });
}

async fn condition_copying(target: &TestDatanode) {
    let is_copying = |node: &TestDatanode| {
        let report = node.report_of(CONTAINER).unwrap();
        matches!(report.condition, ReplicaCondition::Copying { received_bytes: 1.. })
    };
    target.until(is_copying).await;
}

#[test]
fn a_crash_of_the_source_at_any_operation_of_a_deletion_under_a_copy_costs_no_block() {
    for step in (1..).step_by(3) {
        let crashed = simulated(step, async {
            let (mut source, mut blocks) = source().await;
            let target = target_of(&service(&source)).await;
            target.scm.command(vec![copy_command(&target, COPY, 1 << 20)]);
            target.until(|node| node.report_of(CONTAINER).is_some()).await;

            source.disk.crash_after(step, step);
            let delete = DatanodeAction::DeleteBlocks {
                transaction: 2,
                blocks: vec![LocalId(99)],
                purged: 0,
            };
            source.command(CONTAINER, delete.clone()).await;
            let is_over = |node: &TestDatanode| {
                node.report_of(CONTAINER).is_some_and(|report| {
                    matches!(
                        report.condition,
                        ReplicaCondition::CopyVerified | ReplicaCondition::CopyFailed
                    )
                })
            };
            target.until(is_over).await;
            if source.disk.cancel_crash() {
                return false;
            }

            let copied = target.report_of(CONTAINER).unwrap();
            if copied.condition == ReplicaCondition::CopyVerified {
                assert_eq!(copied.deletion_done, 1);
                holds_all(&target, &blocks).await;
            }

            source.datanode.shutdown().await;
            source.scm.forget();
            source.reopen().await;
            let (gone, _) = blocks.pop().unwrap();
            holds_all(&source, &blocks).await;
            let is_done = source.report_of(CONTAINER).unwrap().deletion_done == 2;
            assert_eq!(source.read(&gone, 0, 1).await.is_err(), is_done, "step {step}");
            true
        });

        if !crashed {
            assert!(step > 10);
            return;
        }
    }
}

#[test]
fn a_crash_at_any_operation_of_dropping_a_replica_leaves_it_whole_or_gone() {
    for step in 1.. {
        let crashed = simulated(step, async {
            let (mut source, blocks) = source().await;

            source.disk.crash_after(step, step * 7);
            source.command(CONTAINER, DatanodeAction::DeleteReplica).await;
            source
                .until(|node| {
                    node.datanode.report().0.is_failed || node.report_of(CONTAINER).is_none()
                })
                .await;
            if source.disk.cancel_crash() {
                return false;
            }

            source.datanode.shutdown().await;
            source.scm.forget();
            source.reopen().await;
            if source.report_of(CONTAINER).is_some() {
                holds_all(&source, &blocks).await;
            }

            source.command(CONTAINER, DatanodeAction::DeleteReplica).await;
            source
                .until(|node| reported_conditions(node).contains(&ReplicaCondition::Dropped))
                .await;
            assert!(leftovers(&source).is_empty());
            let late = source.write(CONTAINER, 4000, b"late").await.unwrap_err();
            assert_eq!(late.status, Status::Refused);
            true
        });

        if !crashed {
            assert!(step > 5);
            return;
        }
    }
}

/// Returns the conditions of the container in all registrations and heartbeats.
fn reported_conditions(node: &TestDatanode) -> Vec<ReplicaCondition> {
    let requests = node.scm.requests.lock();
    let reports = requests.iter().filter_map(|request| match request {
        ScmRequest::Heartbeat(beat) => Some(&beat.replicas),
        ScmRequest::RegisterDatanode(register) => Some(&register.replicas),
        _ => None,
    });
    let reports = reports.flatten().filter(|report| report.container == ContainerId(CONTAINER));
    reports.map(|report| report.condition).collect()
}

/// Changes or removes a piece on its way. Its number comes first.
type TamperFn = dyn Fn(usize, ReplicaPiece) -> Option<ReplicaPiece> + Send + Sync;

/// A source whose pieces are changed on their way.
struct TamperedSource {
    source: Arc<dyn DatanodeService>,
    tamper: Arc<TamperFn>,
}

impl DatanodeService for TamperedSource {
    fn write_block(
        &self,
        request: WriteBlock,
        body: ChunkStream,
    ) -> BoxFuture<'_, Result<BlockReceipt, Failure>> {
        Box::pin(async move { self.source.write_block(request, body).await })
    }

    fn write_small_block(
        &self,
        request: WriteBlock,
        body: ChunkRun,
    ) -> BoxFuture<'_, Result<BlockReceipt, Failure>> {
        Box::pin(async move { self.source.write_small_block(request, body).await })
    }

    fn read_block(&self, request: ReadBlock) -> BoxFuture<'_, Result<ChunkStream, Failure>> {
        Box::pin(async move { self.source.read_block(request).await })
    }

    fn fetch_replica(
        &self,
        request: FetchReplica,
    ) -> BoxFuture<'_, Result<ReplicaStream, Failure>> {
        Box::pin(async move {
            let (pieces, tamper) = (self.source.fetch_replica(request).await?, self.tamper.clone());
            let changed = pieces.enumerate().filter_map(move |(number, piece)| {
                let changed = piece.map(|piece| tamper(number, piece)).transpose();
                async move { changed }
            });
            Ok(changed.boxed())
        })
    }
}

fn flip(run: ChunkRun) -> ChunkRun {
    let mut data = run.data.to_vec();
    let middle = data.len() / 2;
    data[middle] ^= 1;
    ChunkRun { data: data.into(), crcs: run.crcs }
}

#[test]
fn what_changes_on_the_way_is_never_a_copy() {
    let tampers: Vec<Arc<TamperFn>> = vec![
        // A flipped bit in the data, first with the old checksums and then with matching ones.
        Arc::new(|number, piece| match piece {
            ReplicaPiece::Run(run) if number > 8 => Some(ReplicaPiece::Run(flip(run))),
            piece => Some(piece),
        }),
        Arc::new(|number, piece| match piece {
            ReplicaPiece::Run(run) if number > 8 => {
                Some(ReplicaPiece::Run(ChunkRun::new(flip(run).data)))
            }
            piece => Some(piece),
        }),
        // Pieces that are missing or changed.
        Arc::new(|_, piece| (!matches!(piece, ReplicaPiece::End)).then_some(piece)),
        Arc::new(|number, piece| (number != 5 && number != 6).then_some(piece)),
        Arc::new(|number, piece| (number != 6).then_some(piece)),
        Arc::new(|_, piece| match piece {
            ReplicaPiece::Head { replication, deletion_done, block_count, used_bytes } => {
                let block_count = block_count + 1;
                Some(ReplicaPiece::Head { replication, deletion_done, block_count, used_bytes })
            }
            piece => Some(piece),
        }),
        Arc::new(|_, piece| match piece {
            ReplicaPiece::Block { local: LocalId(12), length, digest } => {
                Some(ReplicaPiece::Block { local: LocalId(13), length, digest })
            }
            piece => Some(piece),
        }),
        Arc::new(|_, piece| match piece {
            ReplicaPiece::Head { replication, deletion_done, block_count, .. } => {
                let used_bytes = u64::MAX;
                Some(ReplicaPiece::Head { replication, deletion_done, block_count, used_bytes })
            }
            piece => Some(piece),
        }),
    ];

    for tamper in tampers {
        simulated(5, async {
            let (source, _) = source().await;
            let tampered: Arc<dyn DatanodeService> =
                Arc::new(TamperedSource { source: service(&source), tamper });
            fails(&target_of(&tampered).await).await;
        });
    }
}

#[test]
fn a_copy_takes_what_is_intact_and_records_the_rest() {
    simulated(6, async {
        let (source, mut blocks) = source().await;
        let name = "0000000000000001.container";
        let bytes = source.disk.contents(name).unwrap();
        let (damaged, data) = blocks.pop().unwrap();
        let at = crate::harness::position_of(&bytes, &data[..64]) + 200_000;
        source.disk.damage(name, at, &[bytes[at as usize] ^ 1]);
        // This takes the chunk list of the first block too.
        source.disk.make_unreadable(name, 8192, 1);
        blocks.remove(0);

        let target = target_of(&service(&source)).await;
        let copied = copy(&target).await;
        holds_all(&target, &blocks).await;
        assert_eq!(target.read(&damaged, 200_000, 1).await.unwrap_err().status, Status::Corrupt);
        assert!(target.read(&damaged, 0, 3 << 16).await.unwrap() == data[..3 << 16]);
        assert!(target.read(&damaged, 4 << 16, 1000).await.unwrap() == data[4 << 16..][..1000]);
        let original = source.report_of(CONTAINER).unwrap();
        assert_eq!(original.unreadable, [LocalId(10), LocalId(99)]);
        assert_eq!(copied.unreadable, [LocalId(99)]);
        assert_ne!(copied.repair.digest_sum, original.repair.digest_sum);
    });
}

#[test]
fn a_copy_does_not_replace_the_last_good_copy_of_a_chunk() {
    for loses_index in [false, true] {
        simulated(14, async {
            let (mut source, blocks) = source().await;
            let (entry, data) = blocks.last().unwrap();
            let name = "0000000000000001.container";
            let at = crate::harness::position_of(&source.disk.contents(name).unwrap(), &data[..64]);
            source.disk.damage(name, at, &[!data[0]]);
            if loses_index {
                source.disk.remove("index.redb").unwrap();
                source.restart(true).await;
            }
            let target = target_of(&service(&source)).await;
            target.write(CONTAINER, 99, data).await.unwrap();

            target.scm.command(vec![copy_command(&target, COPY, 0)]);
            target
                .until(|node| reported_conditions(node).contains(&ReplicaCondition::CopyFailed))
                .await;
            assert!(target.read(entry, 0, entry.length).await.unwrap() == *data);
        });
    }
}

#[test]
fn rot_on_the_medium_of_the_target_is_found_before_the_copy_counts() {
    for offset in [20, 8192 + 5, 8192 + 64, 100_000, 1_000_000] {
        let disk = SimulatedDisk::new(1 << 28);
        let medium = disk.clone();
        let rot = move |step: &'static str| {
            if step == "datanode_copy_synced" {
                let name = "0000000000000001.copy";
                let byte = medium.contents(name).unwrap()[offset as usize];
                medium.rot(name, offset, &[byte ^ 4]);
            }
        };
        simulated_with(7, rot, async {
            let (source, _) = source().await;
            fails(&target_on(disk, &service(&source)).await).await;
        });
    }
}

#[test]
fn a_full_disk_fails_the_copy_and_nothing_else() {
    simulated(8, async {
        let (source, _) = source().await;
        let disk = SimulatedDisk::new(1 << 28);
        let target = target_on(disk, &service(&source)).await;
        let space = target.disk.space().unwrap();
        target.disk.set_capacity(space.capacity - space.available + (3 << 20));

        target.scm.command(vec![copy_command(&target, COPY, 0)]);
        condition(&target, ReplicaCondition::CopyFailed).await;
        assert!(leftovers(&target).is_empty());
        assert!(!target.datanode.report().0.is_failed);

        target.disk.set_capacity(space.capacity);
        // A command that comes right away is ignored, since SCM may not know yet that the first one
        // failed.
        target.scm.command(vec![copy_command(&target, COPY, 0)]);
        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
        condition(&target, ReplicaCondition::CopyFailed).await;
        tokio::time::sleep(std::time::Duration::from_secs(10)).await;
        copy(&target).await;
    });
}

/// Makes the disk full at the moment when the first copy gets its name.
fn full_once_named(disk: &SimulatedDisk) -> impl Fn(&'static str) + 'static {
    let disk = disk.clone();
    let is_first = std::cell::Cell::new(true);
    move |step| {
        if step == "datanode_copy_named" && is_first.replace(false) {
            disk.set_capacity(0);
        }
    }
}

#[test]
fn a_copy_that_could_not_be_entered_into_the_index_leaves_nothing_when_it_is_dropped() {
    let disk = SimulatedDisk::new(1 << 28);
    simulated_with(11, full_once_named(&disk), async {
        let (source, _) = source().await;
        let target = target_on(disk, &service(&source)).await;

        target.scm.command(vec![copy_command(&target, COPY, 0)]);
        is_lost(&target).await;
        assert_eq!(
            leftovers(&target),
            ["0000000000000001.container"],
            "it has its name, and no rows"
        );

        target.disk.set_capacity(1 << 28);
        let mut drop = target.make_command(CONTAINER, DatanodeAction::DeleteReplica);
        drop.generation = COPY;
        target.scm.command(vec![drop]);
        target.until(|node| reported_conditions(node).contains(&ReplicaCondition::Dropped)).await;
        assert!(leftovers(&target).is_empty(), "{:?}", leftovers(&target));
        assert!(!target.datanode.report().0.is_failed);

        // The failed copy is remembered for a while, so that it is reported to SCM.
        tokio::time::sleep(std::time::Duration::from_secs(10)).await;
        target.scm.command(vec![copy_command(&target, Generation(3), 0)]);
        condition(&target, ReplicaCondition::CopyVerified).await;
    });
}

#[test]
fn a_later_copy_takes_the_place_of_one_that_was_lost() {
    let disk = SimulatedDisk::new(1 << 28);
    simulated_with(12, full_once_named(&disk), async {
        let (source, blocks) = source().await;
        let mut target = target_on(disk, &service(&source)).await;

        target.scm.command(vec![copy_command(&target, COPY, 0)]);
        is_lost(&target).await;

        target.disk.set_capacity(1 << 28);
        tokio::time::sleep(std::time::Duration::from_secs(10)).await;
        target.scm.command(vec![copy_command(&target, Generation(3), 0)]);
        condition(&target, ReplicaCondition::CopyVerified).await;
        assert_eq!(leftovers(&target), ["0000000000000001.container"]);

        target.restart(false).await;
        assert_eq!(target.report_of(CONTAINER).unwrap().generation, Generation(3));
        holds_all(&target, &blocks).await;
    });
}

#[test]
fn open_replicas_other_generations_and_bad_tokens_are_refused() {
    simulated(9, async {
        let (source, _) = source().await;
        source.write(2, 1, b"still open").await.unwrap();
        let fetch = |container, generation, token: BlockToken| FetchReplica {
            container: ContainerId(container),
            generation: Generation(generation),
            token,
            scope: FetchScope::Replica,
        };
        let good = |container| source.token(BlockOperation::CopyReplica, container);
        let mut forged = good(1);
        forged.claim.expires_ms -= 1;

        for (request, status) in [
            (fetch(2, 1, good(2)), Status::Refused),
            (fetch(1, 2, good(1)), Status::NotFound),
            (fetch(3, 1, good(3)), Status::NotFound),
            (fetch(1, 1, good(2)), Status::Denied),
            (fetch(1, 1, source.token(BlockOperation::Read, 1)), Status::Denied),
            (fetch(1, 1, forged), Status::Denied),
        ] {
            let failure = source.datanode.fetch_replica(request).await.err().unwrap();
            assert_eq!(failure.status, status, "{failure}");
        }

        let open = source.datanode.fetch_replica(fetch(1, 1, good(1))).await;
        assert!(open.is_ok());
    });
}

#[test]
fn orders_are_repeated_replaced_and_taken_back() {
    simulated(10, async {
        let (source, blocks) = source().await;
        let target = target_of(&service(&source)).await;

        // An older replica stays until its successor is verified.
        let old = target.write(CONTAINER, 5000, b"of an older life").await.unwrap();
        let slow = copy_command(&target, COPY, 1 << 20);
        target.scm.command(vec![slow.clone(), slow.clone()]);
        let copying = |node: &TestDatanode| {
            let reports = node.datanode.report().1;
            reports.iter().any(|report| {
                matches!(report.condition, ReplicaCondition::Copying { received_bytes: 1.. })
            })
        };
        target.until(copying).await;
        assert_eq!(target.read(&old, 0, 2).await.unwrap(), b"of");

        // A command from an old leader is ignored.
        let mut stale = target.make_command(CONTAINER, DatanodeAction::DeleteReplica);
        (stale.generation, stale.term) = (COPY, 0);
        target.scm.command(vec![stale, slow.clone()]);
        condition(&target, ReplicaCondition::CopyVerified).await;
        holds_all(&target, &blocks).await;
        assert_eq!(target.datanode.report().1.len(), 1);
        assert_eq!(target.read(&old, 0, 2).await.unwrap_err().status, Status::NotFound);

        // A command to drop an earlier generation does not affect the copy, and neither does a
        // repeated copy command.
        target.command(CONTAINER, DatanodeAction::DeleteReplica).await;
        target.scm.command(vec![slow]);
        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
        holds_all(&target, &blocks).await;

        // A cancelled copy ends, and SCM learns that nothing is left of it.
        let other = target_of(&service(&source)).await;
        other.scm.command(vec![copy_command(&other, COPY, 100_000)]);
        other.until(|node| node.report_of(CONTAINER).is_some()).await;
        let mut drop = other.make_command(CONTAINER, DatanodeAction::DeleteReplica);
        drop.generation = COPY;
        other
            .until_async(async |node| {
                node.scm.command(vec![drop.clone()]);
                reported_conditions(node).contains(&ReplicaCondition::Dropped)
            })
            .await;
        assert!(leftovers(&other).is_empty());
        assert!(other.report_of(CONTAINER).is_none());
    });
}

#[test]
fn a_repeated_order_changes_the_share_of_the_bandwidth() {
    simulated(12, async {
        let (source, blocks) = source().await;
        let target = target_of(&service(&source)).await;

        // At this rate the copy would take hours.
        target.scm.command(vec![copy_command(&target, COPY, 100)]);
        target
            .until(|node| {
                let report = node.report_of(CONTAINER);
                let is_in_progress =
                    |condition| matches!(condition, ReplicaCondition::Copying { .. });
                report.is_some_and(|report| is_in_progress(report.condition))
            })
            .await;
        tokio::time::sleep(std::time::Duration::from_secs(60)).await;
        assert!(
            reported_conditions(&target)
                .iter()
                .all(|reported| *reported != ReplicaCondition::CopyVerified)
        );

        let begun = tokio::time::Instant::now();
        target.scm.command(vec![copy_command(&target, COPY, 0)]);
        condition(&target, ReplicaCondition::CopyVerified).await;
        assert!(begun.elapsed() < std::time::Duration::from_secs(10), "{:?}", begun.elapsed());
        holds_all(&target, &blocks).await;
    });
}

#[test]
fn a_source_that_falls_silent_fails_the_copy() {
    simulated(11, async {
        let (source, _) = source().await;
        let tampered =
            TamperedSource { source: service(&source), tamper: Arc::new(|_, piece| Some(piece)) };

        struct StalledSource(TamperedSource);
        impl DatanodeService for StalledSource {
            fn write_block(
                &self,
                request: WriteBlock,
                body: ChunkStream,
            ) -> BoxFuture<'_, Result<BlockReceipt, Failure>> {
                Box::pin(async move { self.0.write_block(request, body).await })
            }

            fn write_small_block(
                &self,
                request: WriteBlock,
                body: ChunkRun,
            ) -> BoxFuture<'_, Result<BlockReceipt, Failure>> {
                Box::pin(async move { self.0.write_small_block(request, body).await })
            }

            fn read_block(
                &self,
                request: ReadBlock,
            ) -> BoxFuture<'_, Result<ChunkStream, Failure>> {
                Box::pin(async move { self.0.read_block(request).await })
            }

            fn fetch_replica(
                &self,
                request: FetchReplica,
            ) -> BoxFuture<'_, Result<ReplicaStream, Failure>> {
                Box::pin(async move {
                    let pieces = self.0.fetch_replica(request).await?;
                    Ok(pieces.take(7).chain(futures_util::stream::pending()).boxed())
                })
            }
        }

        let silent: Arc<dyn DatanodeService> = Arc::new(StalledSource(tampered));
        let target = target_of(&silent).await;

        target.scm.command(vec![copy_command(&target, COPY, 0)]);
        target.until(|node| node.report_of(CONTAINER).is_some()).await;
        tokio::time::sleep(std::time::Duration::from_secs(31)).await;
        condition(&target, ReplicaCondition::CopyFailed).await;
        assert!(leftovers(&target).is_empty());
    });
}

#[test]
fn the_same_seed_gives_the_same_operations() {
    let run = |seed| {
        let traces = Arc::new(Mutex::new(Vec::new()));
        let noted = traces.clone();
        simulated(seed, async move {
            let (source, _) = source().await;
            let mut target = target_of(&service(&source)).await;
            copy(&target).await;
            target.restart(false).await;
            source.datanode.shutdown().await;
            target.datanode.shutdown().await;
            noted.lock().extend([source.disk.trace_hash(), target.disk.trace_hash()]);
        });
        std::mem::take(&mut *traces.lock())
    };

    assert_eq!(run(12), run(12));
    assert_ne!(run(12), run(13));
}

mod slow {
    use super::*;

    #[test]
    fn a_crash_at_any_operation_of_a_copy_leaves_a_whole_one_or_none() {
        let mut crashes = 0;
        let (mut none, mut whole) = (0, 0);
        for step in (1..).step_by(2) {
            let crashed = simulated(step, async {
                let (source, blocks) = source().await;
                let mut target = target_of(&service(&source)).await;

                target.disk.crash_after(step, step * 31);
                target.scm.command(vec![copy_command(&target, COPY, 0)]);
                let is_over = |node: &TestDatanode| {
                    node.datanode.report().0.is_failed
                        || node.report_of(CONTAINER).is_some_and(|report| {
                            matches!(
                                report.condition,
                                ReplicaCondition::CopyVerified | ReplicaCondition::CopyFailed
                            )
                        })
                };
                target.until(is_over).await;
                if target.disk.cancel_crash() {
                    return None;
                }

                target.datanode.shutdown().await;
                target.reopen().await;
                let found = target.report_of(CONTAINER);
                match &found {
                    None => assert!(leftovers(&target).is_empty(), "step {step}"),
                    Some(report) => {
                        assert_eq!(
                            (report.condition, report.deletion_done),
                            (ReplicaCondition::CopyVerified, 1)
                        );
                        holds_all(&target, &blocks).await;
                    }
                }

                copy(&target).await;
                holds_all(&target, &blocks).await;
                Some(found.is_some())
            });

            match crashed {
                None => break,
                Some(true) => whole += 1,
                Some(false) => none += 1,
            }
            crashes += 1;
        }

        assert!(
            none > 10 && whole > 1,
            "{crashes} crashes: {none} left none, {whole} a whole copy"
        );
    }

    #[test]
    fn a_crash_while_a_copy_replaces_an_older_replica_leaves_one_of_them() {
        let (mut older, mut newer) = (0, 0);
        for step in (1..).step_by(2) {
            let crashed = simulated(step, async {
                let (source, blocks) = source().await;
                let mut target = target_of(&service(&source)).await;
                let old = target.write(CONTAINER, 5000, b"of an older life").await.unwrap();

                target.disk.crash_after(step, step * 31);
                target.scm.command(vec![copy_command(&target, COPY, 0)]);
                let is_over = |node: &TestDatanode| {
                    let (disk, replicas) = node.datanode.report();
                    let is_copied =
                        |report: &ReplicaReport| report.condition == ReplicaCondition::CopyVerified;
                    disk.is_failed || replicas.iter().any(is_copied)
                };
                target.until(is_over).await;
                if target.disk.cancel_crash() {
                    return None;
                }

                target.datanode.shutdown().await;
                target.reopen().await;
                let found = target
                    .report_of(CONTAINER)
                    .unwrap_or_else(|| panic!("step {step}: both are lost"));
                let is_copy = found.generation == COPY;
                if is_copy {
                    assert_eq!(
                        (found.condition, found.deletion_done),
                        (ReplicaCondition::CopyVerified, 1)
                    );
                    holds_all(&target, &blocks).await;
                } else {
                    assert_eq!(target.read(&old, 0, 2).await.unwrap(), b"of", "step {step}");
                }
                Some(is_copy)
            });

            match crashed {
                None => break,
                Some(true) => newer += 1,
                Some(false) => older += 1,
            }
        }

        assert!(
            older > 10 && newer > 1,
            "{older} crashes left the older replica, {newer} the copy"
        );
    }
}
