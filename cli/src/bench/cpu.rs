//! Measures the processor time of the server under test and of this process. Only Linux tells it.
//!
//! Times are in the kernel's ticks of 10 ms and include all threads of the named processes, but not
//! their children. This is exact enough for a cell of several seconds, but not for a few requests.

use std::collections::BTreeMap;
use std::num::ParseIntError;
use std::str::FromStr;

use platform::system::ProcessUsage;

/// A process of the server with a name for the results. In a cluster the name tells the roles
/// apart.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ServerPid {
    pub(super) name: String,
    pub(super) pid: u32,
}

impl FromStr for ServerPid {
    type Err = ParseIntError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (name, pid) = text.split_once('=').unwrap_or(("server", text));
        Ok(Self { name: name.to_owned(), pid: pid.parse()? })
    }
}

/// Processor time so far, in milliseconds.
#[derive(Debug, Clone)]
pub(super) struct CpuSample {
    /// The server's time by name.
    server_ms: Option<BTreeMap<String, f64>>,
    client_ms: f64,
}

/// Processor time of a cell, in milliseconds.
#[derive(Debug, Clone)]
pub(super) struct CpuTime {
    /// The server's time by name. `None` if no process was named or one of them has ended.
    pub(super) server_ms: Option<BTreeMap<String, f64>>,
    pub(super) client_ms: f64,
}

impl CpuSample {
    pub(super) fn read(server: &[ServerPid]) -> Self {
        let mut server_ms = (!server.is_empty()).then(BTreeMap::new);
        for ServerPid { name, pid } in server {
            match (&mut server_ms, milliseconds(ProcessUsage::of(*pid))) {
                (Some(times), Some(time)) => *times.entry(name.clone()).or_default() += time,
                _ => server_ms = None,
            }
        }
        Self { server_ms, client_ms: milliseconds(ProcessUsage::own()).unwrap_or(0.0) }
    }

    pub(super) fn until_now(&self, server: &[ServerPid]) -> CpuTime {
        let now = Self::read(server);
        let mut server_ms = now.server_ms;
        match (&mut server_ms, &self.server_ms) {
            (Some(after), Some(before)) => {
                after.iter_mut().for_each(|(name, time)| *time -= before[name])
            }
            _ => server_ms = None,
        }
        CpuTime { server_ms, client_ms: now.client_ms - self.client_ms }
    }
}

fn milliseconds(usage: Option<ProcessUsage>) -> Option<f64> {
    usage.map(|usage| usage.cpu_ms as f64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn absent_process_gives_no_figure() {
        let spent = |pids: &[ServerPid]| CpuSample::read(pids).until_now(pids).server_ms;
        let own: ServerPid = std::process::id().to_string().parse().unwrap();
        let absent: ServerPid = format!("om={}", u32::MAX).parse().unwrap();

        assert_eq!(spent(std::slice::from_ref(&absent)), None);
        assert_eq!(spent(&[own.clone(), absent]), None);
        assert_eq!(spent(&[]), None);

        let named = ServerPid { name: "om".to_owned(), ..own.clone() };
        let names: Vec<String> = spent(&[own, named]).unwrap().into_keys().collect();
        assert_eq!(names, ["om", "server"]);
    }

    #[test]
    fn a_name_without_a_process_is_refused() {
        assert!("om=".parse::<ServerPid>().is_err());
        assert!("om".parse::<ServerPid>().is_err());
    }
}
