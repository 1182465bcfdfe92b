//! Samples the load on the machine, its disks and its network links, to diagnose slowness on
//! request.

use futures_util::future::{join, join_all};
use platform::usage::Usage;
use tokio::time::{Instant, sleep, timeout_at};
use wire::host::HostPort;
use wire::monitoring::load::{NodeLoad, SAMPLE_INTERVAL, SAMPLES};
use wire::storage::block::DatanodeAddress;

use super::Supervisor;

impl Supervisor {
    pub(super) async fn measure(&self, peers: &[DatanodeAddress]) -> NodeLoad {
        let (before, disks) = (Usage::now(), self.node.disks.working());
        let mut busy_samples = vec![0; disks.len()];
        let sample = async {
            for _ in 0..SAMPLES {
                sleep(SAMPLE_INTERVAL).await;
                for (count, disk) in busy_samples.iter_mut().zip(&disks) {
                    *count += u64::from(disk.datanode().is_some_and(datanode::Datanode::is_busy));
                }
            }
        };
        let probes = Vec::from_iter(peers.iter().map(|peer| self.round_trip_ms(peer)));
        let ((), round_trips) = join(sample, join_all(probes)).await;

        // Prefer the OS's utilization figure, which includes metadata I/O and other processes.
        let drives = disks.iter().map(|disk| (disk.name(), disk.drive.clone())).collect();
        let mut load = Usage::now().since(&before, &drives);
        for (disk, count) in disks.iter().zip(busy_samples) {
            load.disks.entry(disk.name()).or_insert(100 * count / u64::from(SAMPLES));
        }
        NodeLoad { round_trips_ms: round_trips.into_iter().flatten().collect(), ..load }
    }

    /// Returns the median probe latency, or `None` if a probe fails, which `status` reports.
    async fn round_trip_ms(&self, peer: &DatanodeAddress) -> Option<(HostPort, u64)> {
        let (address, datanode) =
            (peer.address.clone()?, self.node.links.datanodes.get(peer).ok()?);
        let (end, mut times) = (Instant::now() + SAMPLE_INTERVAL * SAMPLES, Vec::new());
        while Instant::now() < end {
            let sent = Instant::now();
            if let Ok(Err(_)) = timeout_at(end, datanode.probe()).await {
                return None;
            }
            times.push(sent.elapsed().as_millis() as u64);
            sleep(4 * SAMPLE_INTERVAL).await;
        }
        times.sort_unstable();
        Some((address, *times.get(times.len() / 2)?))
    }
}
