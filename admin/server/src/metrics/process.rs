//! The metrics of the process that all Prometheus clients have, read from `/proc`.

#![expect(clippy::disallowed_methods, reason = "these are the metrics of the real process")]

use std::fs;

use rustix::param::{clock_ticks_per_second, page_size};
use rustix::process::{Resource, getrlimit};
use wire::clock::UnixMs;

use super::text::Samples;

/// Leaves out what this machine does not tell. It blocks.
pub(super) fn collect(started_ms: UnixMs) -> Samples {
    let mut samples = Samples::default();
    samples.set("process_start_time_seconds", &[], started_ms / 1000);
    if let Some(limit) = getrlimit(Resource::Nofile).current {
        samples.set("process_max_fds", &[], limit);
    }
    if let Ok(files) = fs::read_dir("/proc/self/fd") {
        samples.set("process_open_fds", &[], files.count() as u64);
    }

    // The fields have the numbers of proc_pid_stat(5). The second is the program's name in
    // parentheses, which may contain spaces.
    let stat = fs::read_to_string("/proc/self/stat").unwrap_or_default();
    let (_, after_name) = stat.rsplit_once(") ").unwrap_or_default();
    let field = |number: usize| after_name.split(' ').nth(number - 3)?.parse::<u64>().ok();
    if let [Some(user), Some(system), Some(threads), Some(virtual_bytes), Some(resident_pages)] =
        [14, 15, 20, 23, 24].map(field)
    {
        let cpu_seconds = (user + system) as f64 / clock_ticks_per_second() as f64;
        samples.set("process_cpu_seconds_total", &[], cpu_seconds);
        samples.set("process_threads", &[], threads);
        samples.set("process_virtual_memory_bytes", &[], virtual_bytes);
        samples.set("process_resident_memory_bytes", &[], resident_pages * page_size() as u64);
    }
    samples
}
