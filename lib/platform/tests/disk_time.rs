//! The time that a simulated disk takes, as the tasks of a simulated machine see it.

use std::time::Duration;

use platform::disk::{DiskIo, OpenMode};
use platform::disk_time::DiskSpeed;
use platform::machine::Machine;
use platform::simulated::SimulatedDisk;
use tokio::time::{Instant, sleep};

/// Writes and syncs a megabyte on a machine, and returns how many whole seconds that took.
async fn write(disk: &SimulatedDisk, name: &str) -> u64 {
    let begun = Instant::now();
    let work = async {
        let file = disk.open(name, OpenMode::Fresh)?;
        file.write_at(0, &[&vec![1; 1_000_000]])?;
        file.sync_data()
    };
    Machine::simulated(1, None).run(work).await.expect("the disk works");
    begun.elapsed().as_secs()
}

#[tokio::test(start_paused = true)]
async fn writers_queue_for_the_rate_and_the_seeks_of_a_disk() {
    let disk = SimulatedDisk::new(1 << 30);
    assert_eq!(write(&disk, "free").await, 0);

    disk.set_speed(DiskSpeed { bytes_per_second: 500_000, seek: Duration::from_secs(1) });
    assert_eq!(tokio::join!(write(&disk, "a"), write(&disk, "b")), (3, 6));
}

#[tokio::test(start_paused = true)]
async fn a_disk_that_hangs_holds_only_its_own_writers() {
    let (hung, other) = (SimulatedDisk::new(1 << 30), SimulatedDisk::new(1 << 30));
    hung.set_hanging(true);
    let mend = async {
        sleep(Duration::from_secs(60)).await;
        hung.set_hanging(false);
    };
    assert_eq!(tokio::join!(write(&hung, "a"), write(&other, "a"), mend), (60, 0, ()));
}
