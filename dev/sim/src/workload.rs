//! The clients of a run. Each sends one request after another to random gateways, for a few hot
//! keys.
//!
//! A client belongs to no node. If the gateway dies during a request, the request has no answer.
//!
//! Not here: how an operation is carried out (`gateway`), clients of versioned buckets
//! (`versions`).

pub(crate) mod versions;

use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use platform::node::{self, NodeIndex};
use platform::task;
use rand::Rng;
use rand::seq::IndexedRandom;
use rand_chacha::ChaCha8Rng;
use wire::block::Replication;

use crate::gateway::{ClientPauses, LOCKED_KEYS, RequestOptions, SimulatedGateway, VERSIONED_KEYS};
use crate::run::Run;
use crate::seed;
use checker::{Condition, KeyIndex, OpId, OpRequest, OpResponse};

/// How long a client waits for an answer. Longer than any deadline inside the cluster.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(120);

/// Maximum number of keys that are written only once.
const COLD_MAX: usize = 150;

/// Lengths of long bodies, in bytes. The longest have several blocks, and more than a writer keeps
/// in memory.
const LONG_BYTES: Range<u64> = 600_000..1_500_000;
const LONGEST_BYTES: Range<u64> = 5_500_000..7_000_000;
/// How long their writers pause in the middle, in milliseconds.
const LONG_HOLD_MS: Range<u64> = 3000..16_000;

/// With coding, writers wait longer than readers by this factor before they commit. Their container
/// is then often closed and coded meanwhile.
const LATE_COMMIT_FACTOR: u32 = 3;

/// Busy clients make pauses that are shorter by this factor.
const BUSY: u32 = 12;

/// What the clients of a run do.
#[derive(Debug, Clone)]
pub(crate) struct WorkloadPlan {
    pub(crate) clients: usize,
    pub(crate) keys: usize,
    /// Maximum pause between two operations of a client.
    pause: Duration,
    bytes_max: u64,
    /// Percentage of keys written to only one datanode.
    single: u32,
    /// Percentages of conditional writes, deletions, listings, uploads and copies.
    conditional: u32,
    deletes: u32,
    lists: u32,
    uploads: u32,
    copies: u32,
    /// Percentage of operations with a pause between lookup and read, or between write and commit.
    slow: u32,
    /// Bodies of several blocks, in a thousand.
    large: u32,
    /// Percentage of keys that are written once and stay. They show losses that rewritten hot keys
    /// hide.
    cold: u32,
    /// Number of clients of versioned buckets.
    pub(crate) version_clients: usize,
    /// Number of keys in each versioned bucket.
    pub(crate) version_keys: usize,
}

impl WorkloadPlan {
    /// Draws a plan, so that every seed stresses something else. In gentle runs blocks are long, to
    /// meet full disks.
    pub(crate) fn draw(rng: &mut ChaCha8Rng, is_gentle: bool) -> Self {
        let few = |rng: &mut ChaCha8Rng, most: u32| match rng.random_range(0..3) {
            0 => 0,
            1 => rng.random_range(0..=most / 3),
            _ => rng.random_range(0..=most),
        };

        Self {
            clients: rng.random_range(2..=6),
            keys: rng.random_range(1..=20),
            pause: Duration::from_millis(rng.random_range(200..1200)),
            bytes_max: if is_gentle {
                60_000
            } else {
                *[2000, 8000, 8000, 60_000].choose(rng).unwrap_or(&8000)
            },
            single: if is_gentle { 0 } else { *[0, 0, 0, 20, 100].choose(rng).unwrap_or(&0) },
            conditional: few(rng, 50),
            deletes: few(rng, 30),
            lists: few(rng, 15),
            uploads: few(rng, 10),
            copies: few(rng, 35),
            slow: few(rng, 25),
            large: few(rng, 10),
            cold: rng.random_range(1..=8),
            version_clients: 0,
            version_keys: 0,
        }
    }

    /// Draws the clients of versioned buckets, which half of all seeds have.
    pub(crate) fn draw_versions(&mut self, rng: &mut ChaCha8Rng) {
        if rng.random() {
            self.version_clients = rng.random_range(1..=3);
            self.version_keys = rng.random_range(1..=4);
        }
    }

    /// Makes sure that there are replicated blocks of several chunks, and keys that stay.
    pub(crate) fn prepare_for_rot(&mut self) {
        self.single = self.single.min(20);
        self.bytes_max = self.bytes_max.max(8000) * 3;
        self.large = self.large.max(3);
        self.cold = self.cold.max(5);
    }

    /// Returns all keys of versioned buckets.
    pub(crate) fn versioned_keys(&self) -> Vec<KeyIndex> {
        let keys_from = |first| first..first + self.version_keys;
        [VERSIONED_KEYS, LOCKED_KEYS].into_iter().flat_map(keys_from).collect()
    }

    /// Draws the length of a short body.
    pub(crate) fn draw_bytes(&self, rng: &mut ChaCha8Rng) -> u64 {
        rng.random_range(0..=self.bytes_max)
    }

    /// Returns the key that only the audit writes.
    pub(crate) fn audit_key(&self) -> KeyIndex {
        self.keys + COLD_MAX
    }

    /// Returns the key that is written again and again to make logs grow.
    pub(crate) fn flood_key(&self) -> KeyIndex {
        self.audit_key() + 1
    }

    /// Gives every key three replicas, because a key with one is lost with its disk.
    pub(crate) fn prepare_for_lost_disks(&mut self) {
        self.single = 0;
    }

    /// Makes bodies long enough that their containers are worth coding. Clients pause longer,
    /// because the bytes cost time, and more keys stay.
    pub(crate) fn prepare_for_coding(&mut self, rng: &mut ChaCha8Rng) {
        self.single = 0;
        self.bytes_max = rng.random_range(500_000..=1 << 20);
        self.pause = Duration::from_millis(rng.random_range(250..450) * self.clients as u64);
        self.version_clients = self.version_clients.min(1);
        self.large = self.large.max(10);
        self.cold = self.cold.max(10);
        self.slow = self.slow.clamp(5, 15);
    }

    /// Draws the replication of a write.
    pub(crate) fn replication(&self, rng: &mut ChaCha8Rng) -> Replication {
        if rng.random_range(0..100) < self.single { Replication::One } else { Replication::Three }
    }
}

/// Runs one client until the load ends.
pub(crate) async fn client(run: Rc<Run>, number: usize) {
    let mut rng = seed::stream(run.seed, &format!("client {number}"));
    // A separate stream, so that draws for long bodies do not shift any others.
    let mut long_rng = seed::stream(run.seed, &format!("long bodies {number}"));
    // The content that this client last saw under each key. Conditional writes name it.
    let mut seen: BTreeMap<KeyIndex, OpId> = BTreeMap::new();
    // Some clients use any gateway, others stay with one as long as it is up.
    let mut usual: Option<NodeIndex> = None;
    let is_sticky = rng.random_bool(0.5);

    while !run.is_load_over() {
        run.pause(&mut rng).await;
        let (request, mid_body) =
            lengthen(&run, draw_request(&run, &mut rng, &seen), &mut long_rng);
        let up = run.cluster.gateways();
        let known = up.iter().find(|(index, _)| is_sticky && usual == Some(*index));
        let Some((index, gateway)) = known.or_else(|| up.choose(&mut rng)).cloned() else {
            continue;
        };
        usual = Some(index);

        let replication = run.plan.replication(&mut rng);
        let hold = run.draw_hold(&mut rng);
        let pauses =
            ClientPauses { mid_body, end: if mid_body.is_zero() { hold } else { Duration::ZERO } };
        let is_aborted = rng.random_ratio(1, 5);
        let mut options = RequestOptions { replication, pauses, is_aborted, is_coded: false };
        if run.mode.coding {
            vary_for_coding(&request, &mut options, &mut rng);
        }

        let response = perform(&run, index, gateway, request.clone(), options).await;
        match (&request, &response) {
            (OpRequest::Put { key, .. }, OpResponse::Written { content, .. })
            | (OpRequest::Get { key }, OpResponse::Found { content, .. }) => {
                seen.insert(*key, *content);
            }
            (OpRequest::Put { key, .. }, OpResponse::Refused { current: Some(current) }) => {
                seen.insert(*key, *current);
            }
            _ => {}
        }
    }
}

/// Lets some bodies be coded as they are written, some commits come late, and some readers pause in
/// the middle of a body.
fn vary_for_coding(request: &OpRequest, options: &mut RequestOptions, rng: &mut ChaCha8Rng) {
    let ClientPauses { mid_body, end } = &mut options.pauses;
    options.is_coded = rng.random_bool(0.4);
    match request {
        OpRequest::Put { .. } => *end *= LATE_COMMIT_FACTOR,
        _ if rng.random() => std::mem::swap(mid_body, end),
        _ => {}
    }
}

/// Sends a request to a gateway and records the answer.
pub(crate) async fn perform(
    run: &Run,
    index: NodeIndex,
    gateway: Arc<SimulatedGateway>,
    request: OpRequest,
    options: RequestOptions,
) -> OpResponse {
    let id = run.history.lock().begin(request.clone());
    run.trace.mark(&format!("op {id} {request:?} at {index}"));
    let work = request.clone();
    let handle = node::enter(Some(index), || {
        task::spawn(async move { gateway.perform(id, work, options).await })
    });

    let response = match tokio::time::timeout(CLIENT_TIMEOUT, handle).await {
        Ok(Ok(Ok(response))) => response,
        Ok(Ok(Err(wrong))) => {
            run.violation(format!("op {id} {request:?}: {wrong}"));
            OpResponse::Unknown
        }
        // The gateway died, or we stopped waiting.
        Ok(Err(_)) | Err(_) => OpResponse::Unknown,
    };

    run.trace.mark(&format!("op {id} {response:?}"));
    run.count(&response);
    run.history.lock().end(id, response.clone());
    response
}

impl Run {
    /// Waits as a client does between two operations.
    pub(crate) async fn pause(&self, rng: &mut ChaCha8Rng) {
        let pause = self.plan.pause.mul_f64(rng.random());
        tokio::time::sleep(if self.is_busy() { pause / BUSY } else { pause }).await;
    }

    /// Draws how long a client pauses in the middle of an operation.
    fn draw_hold(&self, rng: &mut ChaCha8Rng) -> Duration {
        let longest_ms = self.cluster.knobs().readable_ms() / 2;
        let hold = Duration::from_millis(rng.random_range(0..longest_ms));
        if rng.random_range(0..100) < self.plan.slow { hold } else { Duration::ZERO }
    }
}

/// Turns some operations into writes of long bodies, while these are on. Also returns the pause in
/// their middle.
fn lengthen(run: &Run, request: OpRequest, rng: &mut ChaCha8Rng) -> (OpRequest, Duration) {
    if !run.has_long_bodies() || rng.random_bool(0.4) {
        return (request, Duration::ZERO);
    }

    let (key, condition) = match request {
        OpRequest::Put { key, condition, by_upload: false, .. } => (key, condition),
        OpRequest::Get { key } => (key, Condition::None),
        request => return (request, Duration::ZERO),
    };

    // A key that is never overwritten shows at the end whether its content is where it must be.
    let cold = if rng.random_bool(0.6) { run.take_cold(COLD_MAX) } else { None };
    let (key, condition) = cold.map_or((key, condition), |key| (key, Condition::None));
    let lengths = if rng.random_ratio(1, 4) { LONGEST_BYTES } else { LONG_BYTES };
    let bytes = rng.random_range(lengths);
    let mid_body = Duration::from_millis(rng.random_range(LONG_HOLD_MS));
    (OpRequest::Put { key, condition, bytes, by_upload: false }, mid_body)
}

fn draw_request(run: &Run, rng: &mut ChaCha8Rng, seen: &BTreeMap<KeyIndex, OpId>) -> OpRequest {
    let plan = &run.plan;
    let key = rng.random_range(0..plan.keys);
    if run.is_read_heavy() && rng.random_ratio(3, 4) {
        return if rng.random() { OpRequest::List } else { OpRequest::Get { key } };
    }

    let mut roll = rng.random_range(0..100_u32);
    let mut hits = |share: u32| match roll.checked_sub(share) {
        Some(rest) => {
            roll = rest;
            false
        }
        None => {
            roll = u32::MAX;
            true
        }
    };

    if hits(plan.deletes) {
        return OpRequest::Delete { key };
    }
    if hits(plan.lists) {
        return OpRequest::List;
    }
    if hits(plan.copies) {
        return OpRequest::Copy { from: rng.random_range(0..plan.keys), to: key };
    }
    let by_upload = hits(plan.uploads);
    if hits(plan.cold)
        && let Some(key) = run.take_cold(COLD_MAX)
    {
        let bytes = rng.random_range(1..=plan.bytes_max);
        return OpRequest::Put { key, condition: Condition::None, bytes, by_upload };
    }

    let is_large = rng.random_range(0..1000) < plan.large;
    if !by_upload && !is_large && rng.random_bool(0.45) {
        let is_cold = run.cold() > 0 && rng.random_ratio(1, 8);
        let cold = |rng: &mut ChaCha8Rng| plan.keys + rng.random_range(0..run.cold());
        return OpRequest::Get { key: if is_cold { cold(rng) } else { key } };
    }

    let condition = match rng.random_range(0..100) {
        roll if roll >= plan.conditional => Condition::None,
        roll if roll % 2 == 0 => Condition::IfAbsent,
        _ => seen.get(&key).copied().map_or(Condition::IfAbsent, Condition::IfMatch),
    };

    let bytes = if is_large {
        rng.random_range(1 << 20..6 << 20)
    } else if rng.random_ratio(1, 20) {
        0
    } else {
        rng.random_range(1..=plan.bytes_max)
    };
    OpRequest::Put { key, condition, bytes, by_upload }
}
