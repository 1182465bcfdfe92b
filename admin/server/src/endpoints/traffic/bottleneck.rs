//! Finds the bottleneck that slows down S3 requests.
//!
//! On demand, all nodes and gateways measure their load over the same interval. A resource such as
//! a disk or CPU is reported if it is saturated while requests are in progress. Memory and slow
//! clients are reported only if requests were observed waiting for them.
//!
//! A cluster that serves no requests has no bottleneck, however busy its machines are.

use std::collections::BTreeMap;

use admin_api::{Bottleneck, BottleneckKind, Bottlenecks, GetBottlenecks, GetTopCallers};
use futures_util::future::{join, join_all};
use futures_util::try_join;
use rpc::service::call_node;
use tokio::time::timeout;
use wire::cluster::node::LivenessInfo;
use wire::cluster::upgrade::{ListProcesses, ProcessInfo};
use wire::host::HostPort;
use wire::monitoring::load::{
    Callers, MeasureNode, MeasureRequests, NodeLoad, RequestSamples, SAMPLES, Traffic,
};
use wire::scm::operator::{DatanodeInfo, GetRepair, ListDatanodes};

use crate::context::{AdminContext, CALL_TIMEOUT};
use crate::endpoints::traffic::access::removed_addresses;
use crate::endpoints::traffic::activity::{collect, top_callers};
use crate::error::{ApiError, ApiResult};
use crate::route::Route;

/// Utilization in percent at which a resource counts as saturated.
const SATURATED_PERCENT: u64 = 85;
/// A probe of 9 KB each way that takes this many milliseconds has met a slow or a full link. It
/// takes less than one in a local network.
const SLOW_ROUND_TRIP_MS: u64 = 25;
/// Maximum number of links that one node probes.
const PEERS_MAX: usize = 16;
/// An access key with this many percent of the requests or the bytes crowds out the others.
const GREEDY_PERCENT: u64 = 75;
/// With this many open requests on average, requests queue somewhere.
const QUEUE_LENGTH_MIN: u64 = 8;
/// A scrub that reads fewer bytes per second does not matter to a disk.
const SCRUB_RATE_MIN: u64 = 1 << 20;
/// Maximum number of items listed in one sentence.
const NAMED_MAX: usize = 6;

pub(crate) fn routes() -> Vec<Route> {
    vec![Route::new(get)]
}

/// Everything that was measured.
#[derive(Default)]
struct Measurements {
    /// By the name of the node.
    nodes: BTreeMap<String, NodeLoad>,
    names: BTreeMap<HostPort, String>,
    gateways: Vec<(String, RequestSamples)>,
    callers: Callers,
    /// The number of replicas and shards that are being copied or built.
    copies: usize,
    /// The disks that have a running scrub and a high read rate.
    scrubbed: Vec<String>,
}

async fn get(context: &AdminContext, _: GetBottlenecks) -> ApiResult<Bottlenecks> {
    let connect = context.nodes.get();
    let connect = connect.ok_or_else(|| ApiError::NoRoute("measurement on this node".into()))?;
    let (mut processes, datanodes, repair, top) = try_join!(
        context.scm(ListProcesses {}),
        context.scm(ListDatanodes {}),
        context.scm(GetRepair {}),
        top_callers(context, GetTopCallers {})
    )?;
    // Each of several disks reports its workers as if it were a process.
    processes.retain(|process| !process.hardware.drives.is_empty());
    let removed = removed_addresses(context).await;
    processes.retain(|process| process.address.as_ref().is_none_or(|it| !removed.contains(it)));

    // Each node probes the next nodes in the list, to spread the probes over a large cluster's
    // links.
    let live = datanodes.iter().filter(|info| info.liveness == LivenessInfo::Live);
    let peers = BTreeMap::from_iter(live.map(|it| (it.datanode.address.clone(), &it.datanode)));
    let measure = |ProcessInfo { address, node, .. }: ProcessInfo| {
        let ring = peers.range(address.clone()..).chain(peers.range(..address.clone()));
        let others = ring.filter(|(other, _)| **other != address).take(PEERS_MAX);
        let request = MeasureNode { peers: others.map(|(_, peer)| (*peer).clone()).collect() };
        let service = connect(address.clone());
        async move { (node, address, timeout(CALL_TIMEOUT, call_node(&*service, request)).await) }
    };
    let nodes = join_all(Vec::from_iter(processes.into_iter().map(measure)));
    let (nodes, gateways) = join(nodes, collect(context, None, &MeasureRequests {})).await;
    let (gateways, mut silent) = gateways?;

    let is_scrubbed = |info: &&DatanodeInfo| {
        info.disks.iter().any(|it| it.scrub.running.is_some() && it.read_rate >= SCRUB_RATE_MIN)
    };
    let mut all = Measurements {
        gateways,
        callers: top.callers,
        copies: repair.copies.len(),
        scrubbed: datanodes.iter().filter(is_scrubbed).map(|info| info.node.clone()).collect(),
        ..Measurements::default()
    };
    for (name, address, outcome) in nodes {
        all.names.extend(address.map(|address| (address, name.clone())));
        match outcome {
            Ok(Ok(load)) => drop(all.nodes.insert(name, load)),
            Ok(Err(failure)) => silent.push(format!("{name}: {failure}")),
            Err(_) => silent.push(format!("{name}: timed out")),
        }
    }
    Ok(Bottlenecks { is_quiet: all.is_quiet(), found: all.find_bottlenecks(), silent })
}

fn found(kind: BottleneckKind, what: String, action: impl Into<String>) -> Bottleneck {
    Bottleneck { kind, what, action: action.into() }
}

fn listed(names: &[String]) -> String {
    match names.split_at_checked(NAMED_MAX) {
        Some((first, rest @ [_, ..])) => format!("{} and {} more", first.join(", "), rest.len()),
        _ => names.join(", "),
    }
}

impl Measurements {
    fn sum(&self, count: fn(&RequestSamples) -> u64) -> u64 {
        self.gateways.iter().map(|(_, samples)| count(samples)).sum()
    }

    /// Returns whether a request was open for less than a tenth of the time.
    fn is_quiet(&self) -> bool {
        10 * self.sum(|it| it.open) < u64::from(SAMPLES)
    }

    fn find_bottlenecks(&self) -> Vec<Bottleneck> {
        if self.is_quiet() {
            return Vec::new();
        }
        let mut all = Vec::from_iter(self.disks().into_iter().chain(self.links()));
        all.extend(self.nodes.iter().filter_map(|(name, load)| cpu(name, load)).take(NAMED_MAX));

        // Behind a saturated disk or CPU, uploads fill any amount of memory. A long link needs
        // more.
        let is_saturated = !all.is_empty();
        let may_lack_memory = all.iter().all(|found| found.kind == BottleneckKind::Link);
        all.extend(self.background().filter(|_| is_saturated));
        all.extend(self.memory().filter(|_| may_lack_memory));
        let at_work = self.sum(|it| it.open.saturating_sub(it.client + it.rate_limit));
        if is_saturated || at_work >= QUEUE_LENGTH_MIN * u64::from(SAMPLES) {
            all.extend(self.greedy_caller());
        }

        let percent = |count| 100 * self.sum(count) / self.sum(|it| it.open);
        if let share @ 50.. = percent(|it| it.rate_limit) {
            let what = format!("rate limits hold back {share}% of the open requests");
            all.push(found(
                BottleneckKind::RateLimit,
                what,
                "to list them, run: ferrozone admin limit",
            ));
        }
        if let share @ 75.. = percent(|it| it.client) {
            let what = format!("{share}% of the open requests wait for clients to send or to read");
            let action = "check the clients, their network, and any proxy in between";
            all.push(found(BottleneckKind::Clients, what, action));
        }
        all
    }

    fn saturated_disks(&self) -> impl Iterator<Item = (&String, &u64)> {
        let all = self.nodes.values().flat_map(|load| &load.disks);
        all.filter(|(_, busy)| **busy >= SATURATED_PERCENT)
    }

    fn disks(&self) -> Option<Bottleneck> {
        let names =
            Vec::from_iter(self.saturated_disks().map(|(it, busy)| format!("{it} ({busy}%)")));
        let count: usize = self.nodes.values().map(|load| load.disks.len()).sum();
        let action = match names.len() {
            0 => return None,
            busy if 2 * busy <= count => {
                "the other disks are not saturated, so check its SMART data, the kernel log, and \
                 other processes that use it"
            }
            _ => "add disks, or move the metadata to SSDs (docs/reference/hardware.md)",
        };
        let what = format!("{} of {count} disks always busy: {}", names.len(), listed(&names));
        Some(found(BottleneckKind::Disk, what, action))
    }

    fn links(&self) -> Option<Bottleneck> {
        let (mut parts, mut slow) = (Vec::new(), BTreeMap::new());
        for (name, load) in &self.nodes {
            let full = load.interfaces.iter().filter(|(_, busy)| **busy >= SATURATED_PERCENT);
            parts.extend(
                full.map(|(it, busy)| format!("{it} of {name} runs at {busy}% of its speed")),
            );
            for (peer, ms) in load.round_trips_ms.iter().filter(|it| it.1 >= SLOW_ROUND_TRIP_MS) {
                let (name, peer) = (&**name, self.names.get(peer).map_or(peer.as_str(), |it| it));
                slow.insert([name.min(peer), name.max(peer)], ms);
            }
        }

        // If all slow links share one endpoint, that node is the likely cause.
        let is_common = |name: &&&str| slow.len() > 1 && slow.keys().all(|it| it.contains(name));
        match slow.keys().flatten().find(is_common).zip(slow.values().min()) {
            Some((name, ms)) => {
                parts.push(format!("the link of {name} is slow: a probe takes {ms} ms or more"));
            }
            None => parts.extend(slow.iter().map(|([one, other], ms)| {
                format!("a probe between {one} and {other} takes {ms} ms")
            })),
        }
        let action = "check the interface's speed and errors (ethtool), its cable and switch, and \
            other traffic. Distance and a busy CPU also delay probes";
        (!parts.is_empty()).then(|| found(BottleneckKind::Link, listed(&parts), action))
    }

    fn background(&self) -> Option<Bottleneck> {
        let (what, action) = match self.saturated_disks().find(|it| self.scrubbed.contains(it.0)) {
            _ if self.copies > 0 => (
                format!("repair, balancing or erasure coding is running {} transfers", self.copies),
                "it finishes automatically, and scm.repair_bandwidth limits it: ferrozone admin \
                 repair",
            ),
            Some((disk, _)) => (
                format!("a scrub is reading {disk} meanwhile"),
                "it can wait: ferrozone admin workers pause scrub",
            ),
            None => return None,
        };
        Some(found(BottleneckKind::Background, what, action))
    }

    fn memory(&self) -> Option<Bottleneck> {
        let short = self.gateways.iter().filter(|(_, it)| it.memory >= u64::from(SAMPLES));
        let names = Vec::from_iter(short.map(|(name, _)| name.clone()));
        let what = format!("requests are waiting for body memory at {}", listed(&names));
        let action = "raise s3.body_memory, or send fewer large requests concurrently";
        (!names.is_empty()).then(|| found(BottleneckKind::Memory, what, action))
    }

    fn greedy_caller(&self) -> Option<Bottleneck> {
        // Bytes count only if there are enough to matter: about 1 MB per second.
        let Callers { access_keys, total, span_ms, .. } = &self.callers;
        let shares = |traffic: Traffic| {
            let bytes = traffic.bytes() / total.bytes().max(1000 * span_ms).div_ceil(100).max(1);
            (100 * traffic.requests / total.requests.max(1), "requests").max((bytes, "bytes"))
        };
        let caller = access_keys.iter().max_by_key(|caller| shares(caller.traffic))?;
        let (share, unit) = shares(caller.traffic);
        if share < GREEDY_PERCENT || access_keys.len() < 2 {
            return None;
        }

        let (who, action) = match &caller.principal {
            Some(arn) => (format!("the access key {} ({arn}) has", caller.name), limit_advice(arn)),
            None => {
                ("unsigned requests have".into(), "to see its source, run: ferrozone top".into())
            }
        };
        let what = format!("{who} {share}% of the {unit} of the last minute");
        Some(found(BottleneckKind::Caller, what, action))
    }
}

/// Returns how to limit the root, user or session with this ARN.
fn limit_advice(arn: &str) -> String {
    let mut fields = arn.splitn(6, ':').skip(4);
    let account = fields.next().unwrap_or_default();
    let user = fields.next().and_then(|it| it.strip_prefix("user/")?.rsplit('/').next());
    let (whom, flag) = user.map_or(("its whole account", String::new()), |name| {
        ("its user", format!(" --user={name}"))
    });
    format!(
        "slow {whom} down: ferrozone admin limit --account {account}{flag} --requests 100 --bytes \
         20MiB"
    )
}

fn cpu(name: &str, &NodeLoad { cpu, own_cpu, .. }: &NodeLoad) -> Option<Bottleneck> {
    let action = match 2 * own_cpu >= cpu {
        true => "add CPU cores, or spread the clients over more nodes",
        false => "other processes use most of it: run `top` on that machine",
    };
    let what = format!(
        "the CPU of {name} is {cpu}% busy, and the server uses {own_cpu}% of what it may use"
    );
    (cpu.max(own_cpu) >= SATURATED_PERCENT).then(|| found(BottleneckKind::Cpu, what, action))
}

#[cfg(test)]
mod tests {
    use BottleneckKind::{Background, Clients, Cpu, Disk, Memory, RateLimit};

    use super::*;

    fn kinds(load: &NodeLoad, [open, memory, client, rate_limit]: [u64; 4]) -> Vec<BottleneckKind> {
        let all = Measurements {
            nodes: [("a".to_owned(), load.clone())].into(),
            gateways: vec![("a".to_owned(), RequestSamples { open, memory, client, rate_limit })],
            scrubbed: vec!["d2".to_owned()],
            ..Measurements::default()
        };
        all.find_bottlenecks().iter().map(|found| found.kind).collect()
    }

    #[test]
    fn only_what_requests_wait_for_is_named() {
        let idle = NodeLoad::default();
        let with_quota = NodeLoad { cpu: 10, own_cpu: 99, ..idle.clone() };
        let disk = |name: &str| NodeLoad { disks: [(name.to_owned(), 97)].into(), ..idle.clone() };

        assert_eq!(kinds(&with_quota, [0, 0, 0, 0]), []);
        assert_eq!(kinds(&idle, [100, 0, 10, 0]), []);
        assert_eq!(kinds(&with_quota, [100, 0, 0, 0]), [Cpu]);
        assert_eq!(kinds(&idle, [500, 300, 0, 0]), [Memory]);
        assert_eq!(kinds(&disk("d1"), [500, 300, 0, 0]), [Disk]);
        assert_eq!(kinds(&disk("d2"), [500, 0, 0, 0]), [Disk, Background]);
        assert_eq!(kinds(&idle, [100, 0, 90, 0]), [Clients]);
        assert_eq!(kinds(&idle, [100, 0, 0, 90]), [RateLimit]);
    }
}
