//! A network in memory for groups of several replicas. Messages wait until the test delivers them.
//!
//! Time passes only by [`TestCluster::tick`], so the test decides what happens in which order, and
//! no clock does. Each replica runs as a simulated node. Its loops are tasks on the test's own
//! thread, which have run when a round is over.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use consensus::{Group, GroupConfig};
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, stream};
use platform::machine::Machine;
use platform::simulated::SimulatedDisk;
use platform::watch;
use uuid::Uuid;
use wire::cluster::group::Member;
use wire::cluster::peer::{PeerEndpoint, PeerTransport, SnapshotStream};
use wire::host::HostPort;
use wire::status::{Failure, Status};

use super::{Registers, config};

/// The maximum number of ticks that a test waits for something, elections included.
const TIMEOUT_TICKS: usize = 400;

/// How often the loops of all replicas run in a round.
const TURNS: usize = 16;

/// Snapshots are sent in pieces of this size, so that a small one has a middle.
const PIECE_BYTES: usize = 1024;

/// What happens to the next snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SnapshotFault {
    /// It breaks off after this many pieces, and its receiver gets an error.
    Broken(usize),
    /// It ends after this many pieces as if it were complete.
    Short(usize),
    /// A bit of this piece flips.
    Flipped(usize),
    /// A bit of what precedes the rows flips, at this byte.
    Head(usize),
    /// Each piece waits for a call of [`TestCluster::hold_snapshots`].
    Slow,
}

#[derive(Default)]
struct NetworkState {
    /// The machine of each endpoint.
    machines: BTreeMap<u64, Machine>,
    endpoints: BTreeMap<u64, Group<Registers>>,
    /// Endpoints whose number is not their raft id, by address.
    elsewhere: BTreeMap<HostPort, u64>,
    /// Connections that are cut, by sender and receiver.
    cut: BTreeSet<(u64, u64)>,
    /// Batches that wait, in the order in which they will arrive.
    queue: Vec<(u64, u64, Bytes)>,
    /// Everything that was ever sent, so that it can be sent again.
    history: Vec<(u64, u64, Bytes)>,
    twice: bool,
    backwards: bool,
    /// The faults that are still to come, the next one first.
    snapshot_faults: Vec<SnapshotFault>,
    /// Snapshots that began, by sender and receiver, with what precedes their rows.
    snapshots: Vec<(u64, u64, Bytes)>,
    /// Whether pieces of snapshots wait.
    held: watch::Sender<bool>,
}

/// One replica's end of the network.
struct MemoryTransport {
    from: u64,
    network: Arc<Mutex<NetworkState>>,
}

impl PeerTransport for MemoryTransport {
    fn send(&self, _group: &str, to: &Member, _: wire::cluster::peer::Lane, batch: Bytes) {
        let mut network = self.network.lock().unwrap();
        let to = network.elsewhere.get(&to.address).copied().unwrap_or(to.raft_id);
        network.queue.push((self.from, to, batch.clone()));
        network.history.push((self.from, to, batch));
    }

    fn send_snapshot<'a>(
        &'a self,
        _group: &'a str,
        to: &'a Member,
        head: Bytes,
        body: SnapshotStream,
    ) -> BoxFuture<'a, Result<(), Failure>> {
        Box::pin(async move {
            let (endpoint, fault, held) = {
                let mut network = self.network.lock().unwrap();
                let is_cut = network.cut.contains(&(self.from, to.raft_id));
                let Some(endpoint) =
                    network.endpoints.get(&to.raft_id).filter(|_| !is_cut).cloned()
                else {
                    return Err(Failure::new(Status::Retry, "the way is cut"));
                };
                network.snapshots.push((self.from, to.raft_id, head.clone()));
                let fault = (!network.snapshot_faults.is_empty())
                    .then(|| network.snapshot_faults.remove(0));
                (endpoint, fault, network.held.subscribe())
            };

            let mut head = head.to_vec();
            if let Some(SnapshotFault::Head(at)) = fault {
                let at = at % head.len();
                head[at] ^= 1;
            }

            let machine = self.network.lock().unwrap().machines[&to.raft_id].clone();
            let body = faulty(body, fault, held);
            machine.run(endpoint.receive_snapshot(Bytes::from(head), body)).await
        })
    }
}

/// Cuts a snapshot into short pieces, which wait while snapshots are held.
fn faulty(
    body: SnapshotStream,
    fault: Option<SnapshotFault>,
    held: watch::Receiver<bool>,
) -> SnapshotStream {
    let pieces = body.flat_map(|piece| {
        let piece = piece.unwrap();
        let short: Vec<_> = piece.chunks(PIECE_BYTES).map(Bytes::copy_from_slice).collect();
        stream::iter(short)
    });

    let limit = match fault {
        Some(SnapshotFault::Broken(count) | SnapshotFault::Short(count)) => count,
        _ => usize::MAX,
    };
    let end = match fault {
        Some(SnapshotFault::Broken(_)) => {
            Some(Err(Failure::new(Status::Unknown, "the connection broke")))
        }
        _ => None,
    };

    let pieces = pieces.take(limit).enumerate().then(move |(number, piece)| {
        let mut held = held.clone();
        async move {
            if fault == Some(SnapshotFault::Slow) {
                held.mark_seen();
                held.changed().await.unwrap();
            }
            held.wait_for(|held| !held).await.unwrap();
            let mut piece = piece.to_vec();
            if fault == Some(SnapshotFault::Flipped(number)) {
                piece[0] ^= 1;
            }
            Ok(Bytes::from(piece))
        }
    });
    Box::pin(pieces.chain(stream::iter(end)))
}

/// Replicas, each in a directory of its own.
pub(crate) struct TestCluster {
    network: Arc<Mutex<NetworkState>>,
    dirs: BTreeMap<u64, tempfile::TempDir>,
    /// Disks in memory, for the replicas that have one.
    disks: BTreeMap<u64, SimulatedDisk>,
    pub(crate) voters: Vec<Member>,
    pub(crate) adjust: fn(&mut GroupConfig),
}

pub(crate) fn member(raft_id: u64) -> Member {
    Member {
        raft_id,
        directory_id: Uuid::from_u128(100 + u128::from(raft_id)),
        node: format!("meta{raft_id}"),
        address: HostPort::new(&format!("meta{raft_id}:9002")).unwrap(),
    }
}

impl TestCluster {
    /// Starts a group of `count` voters.
    pub(crate) fn new(count: u64) -> TestCluster {
        TestCluster::with(count, |_| ())
    }

    pub(crate) fn with(count: u64, adjust: fn(&mut GroupConfig)) -> TestCluster {
        TestCluster::on_disks(count, BTreeMap::new(), adjust)
    }

    /// Starts a group whose replicas have these disks, and directories where there is none.
    pub(crate) fn on_disks(
        count: u64,
        disks: BTreeMap<u64, SimulatedDisk>,
        adjust: fn(&mut GroupConfig),
    ) -> TestCluster {
        let voters: Vec<_> = (1..=count).map(member).collect();
        let mut net =
            TestCluster { network: Arc::default(), dirs: BTreeMap::new(), disks, voters, adjust };
        for raft_id in 1..=count {
            net.start(raft_id);
        }
        net
    }

    /// Returns a new machine for the endpoint with this number.
    fn boot(&self, number: u64) -> Machine {
        let machine = Machine::simulated(u32::try_from(number).unwrap(), None);
        self.network.lock().unwrap().machines.insert(number, machine.clone());
        machine
    }

    /// Returns the endpoints whose process has ended, with the reason.
    pub(crate) fn ended(&self) -> Vec<(u64, String)> {
        let machines = &self.network.lock().unwrap().machines;
        machines.iter().filter_map(|(number, it)| Some((*number, it.end_reason()?))).collect()
    }

    /// Opens a replica, in the state in which it was left.
    pub(crate) fn start(&mut self, raft_id: u64) -> Group<Registers> {
        let config = self.config(raft_id);
        let machine = self.boot(raft_id);
        let group = machine.enter(|| Group::open(config, Registers::new()).unwrap());
        self.network.lock().unwrap().endpoints.insert(raft_id, group.clone());
        group
    }

    /// Opens a replica whose machine applies commands differently from the others'.
    pub(crate) fn start_wrong(&mut self, raft_id: u64) -> Group<Registers> {
        let config = self.config(raft_id);
        let machine = self.boot(raft_id);
        let group = machine.enter(|| Group::open(config, Registers::wrong()).unwrap());
        self.network.lock().unwrap().endpoints.insert(raft_id, group.clone());
        group
    }

    /// Opens a copy of a replica's directory, as the next start of its process would, and returns
    /// the outcome.
    pub(crate) fn open_again(&mut self, raft_id: u64) -> Result<(), consensus::OpenError> {
        let copy = self.copy(raft_id);
        let mut config = self.config(raft_id);
        config.disk = consensus::directory(copy.path()).unwrap();
        config.transport = None;
        self.boot(999).enter(|| Group::open(config, Registers::new()).map(drop))
    }

    /// Copies a replica's directory, which no process may have open.
    pub(crate) fn copy(&self, raft_id: u64) -> tempfile::TempDir {
        let copy = tempfile::tempdir().unwrap();
        super::copy_dir(self.dirs[&raft_id].path(), copy.path());
        copy
    }

    /// Opens a replica in another directory and at another address, as the endpoint of this number.
    pub(crate) fn start_elsewhere(
        &mut self,
        number: u64,
        raft_id: u64,
        dir: tempfile::TempDir,
    ) -> Group<Registers> {
        let address = HostPort::new(&format!("elsewhere{number}:9002")).unwrap();
        let mut config = self.config(raft_id);
        config.disk = consensus::directory(dir.path()).unwrap();
        config.member = Some(Member { address: address.clone(), ..member(raft_id) });
        config.transport =
            Some(Arc::new(MemoryTransport { from: number, network: Arc::clone(&self.network) }));
        self.dirs.insert(number, dir);

        let machine = self.boot(number);
        let group = machine.enter(|| Group::open(config, Registers::new()).unwrap());
        let mut network = self.network.lock().unwrap();
        network.elsewhere.insert(address, number);
        network.endpoints.insert(number, group.clone());
        group
    }

    /// Stops a replica in an orderly way.
    pub(crate) async fn stop(&self, raft_id: u64) {
        let group = self.network.lock().unwrap().endpoints.remove(&raft_id).unwrap();
        let stopping = group.shutdown();
        tokio::pin!(stopping);
        loop {
            tokio::select! {
                biased;
                () = &mut stopping => break,
                () = self.round() => { group.tick(); }
            }
        }
    }

    pub(crate) fn group(&self, raft_id: u64) -> Group<Registers> {
        self.network.lock().unwrap().endpoints[&raft_id].clone()
    }

    pub(crate) fn groups(&self) -> Vec<Group<Registers>> {
        self.network.lock().unwrap().endpoints.values().cloned().collect()
    }

    // Faults.

    /// Drops everything that goes from `from` to `to`, from now on.
    pub(crate) fn cut(&self, from: u64, to: u64) {
        self.network.lock().unwrap().cut.insert((from, to));
    }

    /// Drops everything that goes to or from `raft_id`, from now on.
    pub(crate) fn isolate(&self, raft_id: u64) {
        for other in self.dirs.keys().filter(|other| **other != raft_id) {
            self.cut(raft_id, *other);
            self.cut(*other, raft_id);
        }
    }

    pub(crate) fn heal(&self) {
        self.network.lock().unwrap().cut.clear();
    }

    /// From now on every batch arrives twice, and later ones before earlier ones.
    pub(crate) fn duplicate_and_reorder(&self) {
        let mut network = self.network.lock().unwrap();
        (network.twice, network.backwards) = (true, true);
    }

    /// Sends everything again that was ever sent.
    pub(crate) fn replay_history(&self) {
        let mut network = self.network.lock().unwrap();
        let history = network.history.clone();
        network.queue.extend(history);
    }

    /// Sets the faults of the next snapshots.
    pub(crate) fn fail_snapshots(&self, faults: &[SnapshotFault]) {
        self.network.lock().unwrap().snapshot_faults = faults.to_vec();
    }

    /// Holds the snapshots that are on their way, or lets them go on.
    pub(crate) fn hold_snapshots(&self, held: bool) {
        self.network.lock().unwrap().held.send_replace(held);
    }

    /// Returns the snapshots that began: sender, receiver and what precedes the rows.
    pub(crate) fn snapshots(&self) -> Vec<(u64, u64, Bytes)> {
        self.network.lock().unwrap().snapshots.clone()
    }

    /// Returns the settings that [`TestCluster::start`] would use for a replica.
    pub(crate) fn config(&mut self, raft_id: u64) -> GroupConfig {
        let is_first = self.voters.iter().any(|voter| voter.raft_id == raft_id);
        let dir = self.dirs.entry(raft_id).or_insert_with(|| tempfile::tempdir().unwrap());
        let mut config = GroupConfig {
            raft_id,
            directory_id: member(raft_id).directory_id,
            member: Some(member(raft_id)),
            voters: if is_first { self.voters.clone() } else { Vec::new() },
            join: !is_first,
            transport: Some(Arc::new(MemoryTransport {
                from: raft_id,
                network: Arc::clone(&self.network),
            })),
            tick: Duration::ZERO,
            ..config(dir.path())
        };

        if let Some(disk) = self.disks.get(&raft_id) {
            config.disk = Arc::new(disk.clone());
        }
        (self.adjust)(&mut config);
        config
    }

    pub(crate) fn dir(&self, raft_id: u64) -> &std::path::Path {
        self.dirs[&raft_id].path()
    }

    /// Ends a replica without notice, as `kill -9` does, and starts it again. Its open files live
    /// on in this process, so it comes back in a copy of its directory.
    pub(crate) fn kill(&mut self, raft_id: u64) -> Group<Registers> {
        self.network.lock().unwrap().machines[&raft_id].kill("the test");
        self.network.lock().unwrap().endpoints.remove(&raft_id);
        let copy = tempfile::tempdir().unwrap();
        super::copy_dir(self.dirs[&raft_id].path(), copy.path());
        self.dirs.insert(raft_id, copy);
        self.start(raft_id)
    }

    pub(crate) fn history(&self) -> Vec<(u64, u64, Bytes)> {
        self.network.lock().unwrap().history.clone()
    }

    // Progress.

    /// Delivers what waits. Returns whether there was anything.
    async fn deliver(&self) -> bool {
        let (mut batches, endpoints, cut, twice) = {
            let mut network = self.network.lock().unwrap();
            let batches = std::mem::take(&mut network.queue);
            let batches =
                if network.backwards { batches.into_iter().rev().collect() } else { batches };
            (batches, network.endpoints.clone(), network.cut.clone(), network.twice)
        };

        let any = !batches.is_empty();
        if twice {
            batches.extend(batches.clone());
        }
        for (from, to, batch) in batches {
            if !cut.contains(&(from, to))
                && let Some(endpoint) = endpoints.get(&to)
            {
                let _ = endpoint.receive(batch).await;
            }
        }
        any
    }

    /// Delivers what waits, and lets the replicas' loops run.
    pub(crate) async fn round(&self) {
        self.deliver().await;
        for _ in 0..TURNS {
            tokio::task::yield_now().await;
        }
    }

    /// Lets a tick pass on all replicas, and delivers all messages that follow from it.
    pub(crate) async fn tick(&self) {
        for group in self.groups() {
            group.tick();
        }
        for _ in 0..8 {
            self.round().await;
        }
    }

    pub(crate) async fn ticks(&self, count: usize) {
        for _ in 0..count {
            self.tick().await;
        }
    }

    /// Lets time pass until `wanted` returns something.
    pub(crate) async fn until<T>(&self, what: &str, mut wanted: impl FnMut() -> Option<T>) -> T {
        for _ in 0..TIMEOUT_TICKS {
            if let Some(found) = wanted() {
                return found;
            }
            self.tick().await;
        }
        let all: Vec<_> = self.groups().iter().map(Group::info).collect();
        panic!("in vain: {what}; {all:#?}")
    }

    /// Lets time pass until a future is done.
    pub(crate) async fn during<T>(&self, future: impl Future<Output = T>) -> T {
        tokio::pin!(future);
        for _ in 0..TIMEOUT_TICKS {
            tokio::select! {
                biased;
                done = &mut future => return done,
                () = self.tick() => {}
            }
        }
        panic!("it takes for ever")
    }

    /// Lets time pass until a running replica leads in the newest term, and returns it.
    pub(crate) async fn leader(&self) -> Group<Registers> {
        self.leader_among(&self.dirs.keys().copied().collect::<Vec<_>>()).await
    }

    pub(crate) async fn leader_among(&self, ids: &[u64]) -> Group<Registers> {
        self.until("a leader", || {
            let endpoints = self.network.lock().unwrap().endpoints.clone();
            let among: Vec<_> = ids.iter().filter_map(|id| endpoints.get(id).cloned()).collect();
            let newest = among.iter().map(|group| group.status().term).max()?;
            among
                .into_iter()
                .find(|group| group.status().is_leader && group.status().term == newest)
        })
        .await
    }

    /// Lets time pass until all of `ids` have applied the same entries, and compares their state.
    pub(crate) async fn agree(&self, ids: &[u64]) {
        self.until("agreement", || {
            let all: Vec<_> = ids.iter().map(|id| self.group(*id).status()).collect();
            let newest = all.iter().map(|status| status.log_last_index).max()?;
            let same = all.iter().all(|status| status.applied_index == newest);
            same.then(|| {
                assert!(all.iter().all(|status| status.state_hash == all[0].state_hash), "{all:?}")
            })
        })
        .await;
    }
}
