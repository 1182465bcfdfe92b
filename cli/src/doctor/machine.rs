//! Checks of this machine: open files, disks, certificates, ports.

use std::collections::HashMap;
use std::error::Error;
use std::io::{self, Write};
use std::net::TcpListener;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use node::config::{Config, Role};
use platform::open_files;
use platform::system::{UnsuitableFileSystem, unsuitable_file_system};
use rpc::http::tls::{Tls, TlsFiles};
use rustix::fs::statvfs;
use tokio::time::Instant;
use x509_parser::pem::Pem;

use super::Finding;
use crate::show::{size, span};

/// Number of syncs that are measured on each disk.
const SYNCS: usize = 20;
/// A disk whose median sync takes longer than this is slow. A hard disk needs about 10 ms.
const SYNC_SLOW: Duration = Duration::from_millis(25);
/// A certificate that expires within this many days gets a warning.
const EXPIRY_DAYS: i64 = 21;

/// Returns what is wrong with a file system that loses data or stops without the machine, and the
/// remedy.
const fn advice_on(kind: UnsuitableFileSystem) -> (&'static str, &'static str) {
    match kind {
        UnsuitableFileSystem::Memory => (
            "is in memory, so a restart of the machine loses all data",
            "use a directory on a disk",
        ),
        UnsuitableFileSystem::Overlay => (
            "is part of a container's own files, which are deleted with the container",
            "mount a volume or a directory of the host there",
        ),
        UnsuitableFileSystem::Nfs => (
            "is on another machine (NFS), so the server stops when that one does",
            "use a local disk",
        ),
    }
}

/// Checks that the files of the configuration exist, and that nobody else can read the secrets.
pub(super) fn files(config: &Config) -> Finding {
    const ABOUT: &str = "files";
    match config.check_files() {
        Ok(()) => Finding::ok(ABOUT, "the configured files exist, and secrets are private"),
        Err(error) => {
            Finding::problem(ABOUT, format!("{error:#}"), "correct the path or the permissions")
        }
    }
}

/// Checks how many files a server may open.
pub(super) fn open_files(config: &Config) -> Finding {
    const ABOUT: &str = "open files";
    let (_, limit) = open_files::raise_limit();
    // Half of them are for connections of clients.
    let wanted = config.s3.connections_max.saturating_mul(2);

    match limit < wanted {
        true => Finding::warning(
            ABOUT,
            format!(
                "a process may open {limit}, so S3 serves {} connections instead of {}",
                limit / 2,
                wanted / 2
            ),
            format!(
                "set LimitNOFILE={wanted} in the service's unit, or \"ulimit -Hn {wanted}\" as \
                 root before the start"
            ),
        ),
        false => Finding::ok(ABOUT, format!("a process may open {limit}")),
    }
}

/// Checks that the data directories can be written, are on real disks with room, and how long a
/// sync takes.
pub(super) fn disks(config: &Config) -> Vec<Finding> {
    let lists = [("metadata_dirs", &config.metadata_dirs), ("disks", &config.disks)];
    let key_of = |dir| lists.iter().find(|it| it.1.contains(dir)).map_or("data_dir", |it| it.0);
    let stores_data = config.data_disk_count() > 0 || config.groups().next().is_some();
    let dirs = config.all_disks().filter(|_| stores_data).map(|dir| (key_of(dir), dir));

    let mut findings = Vec::new();
    // The directories of each file system are measured once.
    let mut measured = HashMap::new();
    for (key, dir) in dirs {
        let about = match key {
            "metadata_dirs" => "metadata disk",
            _ => "data disk",
        };
        // The server makes directories that do not exist. One on a failed disk gives another error.
        let is_absent = |dir: &Path| {
            use io::ErrorKind::{NotADirectory, NotFound};
            dir.metadata().is_err_and(|error| matches!(error.kind(), NotFound | NotADirectory))
        };
        let present =
            dir.ancestors().find(|dir| !is_absent(dir)).map(PathBuf::from).unwrap_or_default();
        let present = if present.as_os_str().is_empty() { PathBuf::from(".") } else { present };
        let device = present.metadata().map(|found| found.dev()).unwrap_or_default();

        if key != "metadata_dirs" && config.has_role(Role::Datanode) {
            findings.extend(hole_punching(about, &present));
        }

        if let Some(former) = measured.insert(device, key) {
            if former == key {
                findings.push(Finding::warning(
                    about,
                    format!("{} is on the same disk as another data directory", dir.display()),
                    "use one directory per disk, or one disk failure counts as several",
                ));
            }
            if let Err(error) = tempfile::tempfile_in(&present) {
                findings.push(unwritable(about, &present, &error));
            }
            continue;
        }

        match sync_times(&present) {
            Ok(times) => {
                findings.extend(disk(about, &present, times, config.admin.disk_full_percent))
            }
            Err(error) => findings.push(unwritable(about, &present, &error)),
        }
    }
    findings
}

/// Warns of a file system on which deleted blocks keep their space at first.
fn hole_punching(about: &str, dir: &Path) -> Option<Finding> {
    // A directory that cannot be written gets a finding of its own.
    let file = tempfile::tempfile_in(dir).ok()?;
    (!platform::disk::can_punch(&file)).then(|| {
        Finding::warning(
            about,
            format!(
                "the file system of {} cannot punch holes, so deleted data keeps its space until \
                 its container is half empty and is rewritten",
                dir.display()
            ),
            "use ext4, XFS, Btrfs or ZFS, or plan for twice the space of your data",
        )
    })
}

fn unwritable(about: &str, dir: &Path, error: &io::Error) -> Finding {
    let remedy = match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => "make room".to_owned(),
        io::ErrorKind::ReadOnlyFilesystem => {
            "check the kernel log: a damaged file system becomes read-only".to_owned()
        }
        io::ErrorKind::NotADirectory => "name a directory".to_owned(),
        io::ErrorKind::PermissionDenied => {
            let (user, dir) = (rustix::process::getuid().as_raw(), dir.display());
            format!("run \"chown {user} {dir}\" as root, or start the server as the owner")
        }
        _ => "check the kernel log, and replace the disk if it has failed".to_owned(),
    };
    Finding::problem(about, format!("cannot write in {}: {error}", dir.display()), remedy)
}

/// Returns how long syncs of small appended pieces take, shortest first.
fn sync_times(dir: &Path) -> io::Result<Vec<Duration>> {
    let mut file = tempfile::tempfile_in(dir)?;
    let mut times = Vec::new();
    for _ in 0..SYNCS {
        file.write_all(&[0; 4096])?;
        let start = Instant::now();
        file.sync_data()?;
        times.push(start.elapsed());
    }
    times.sort_unstable();
    Ok(times)
}

fn disk(about: &str, dir: &Path, times: Vec<Duration>, full_percent: u64) -> Vec<Finding> {
    let mut findings = Vec::new();
    let shown = dir.display();
    let ms = |time: Option<&Duration>| time.copied().unwrap_or_default().as_secs_f64() * 1000.0;
    let (median, slowest) = (times.get(times.len() / 2), times.last());

    let found =
        format!("{shown}: a sync takes {:.1} ms, the slowest {:.1} ms", ms(median), ms(slowest));
    findings.push(match median.is_some_and(|median| *median > SYNC_SLOW) {
        true => Finding::warning(
            about,
            format!("{found}, and every write waits for one"),
            "use an SSD, or a disk whose cache survives a power failure; at least for the \
             metadata (metadata_dirs)",
        ),
        false => Finding::ok(about, found),
    });

    if let Some((what, remedy)) = unsuitable_file_system(dir).map(advice_on) {
        findings.push(Finding::warning(about, format!("{shown} {what}"), remedy));
    }

    if let Ok(found) = statvfs(dir) {
        let (free, total) = (found.f_bavail * found.f_frsize, found.f_blocks * found.f_frsize);
        if free < total / 100 * 100_u64.saturating_sub(full_percent) {
            findings.push(Finding::warning(
                about,
                format!("{shown} is more than {full_percent}% full: {} are free", size(free)),
                "free space there, or add a disk or node",
            ));
        }
    }
    findings
}

/// Checks that the addresses of a server that does not run can be taken.
pub(super) fn ports(config: &Config) -> Vec<Finding> {
    let mut addresses = vec![("admin.address", config.admin.address)];
    addresses.extend(config.has_role(Role::Gateway).then_some(("s3.address", config.s3.address)));

    let check = |(key, address): (&str, std::net::SocketAddr)| {
        let port = address.port();
        let remedy = match TcpListener::bind(address) {
            Ok(_) => return Finding::ok(key, format!("{address} is free")),
            Err(error) => match error.kind() {
                io::ErrorKind::AddrInUse => (
                    format!("another program uses {address}"),
                    format!(
                        "\"ss -ltnp sport = :{port}\" shows the process; stop it, or set {key}"
                    ),
                ),
                io::ErrorKind::AddrNotAvailable => (
                    format!("this machine does not have {address}"),
                    format!("set {key}, for example to 0.0.0.0:{port}"),
                ),
                io::ErrorKind::PermissionDenied => (
                    format!("this user may not listen on port {port}"),
                    format!(
                        "set {key} to a port above 1023, or \
                         AmbientCapabilities=CAP_NET_BIND_SERVICE in the unit"
                    ),
                ),
                _ => (format!("cannot listen on {address}: {error}"), format!("set {key}")),
            },
        };
        Finding::problem(key, remedy.0, remedy.1)
    };

    addresses.into_iter().map(check).collect()
}

/// Checks that the certificates can be used, and for how long.
pub(super) fn certificates(config: &Config) -> Vec<Finding> {
    let files = [
        ("s3.certificate", &config.s3.certificate, &config.s3.key),
        ("admin.certificate", &config.admin.certificate, &config.admin.key),
    ];

    let check = |(about, certificate, key): (&str, &Option<PathBuf>, &Option<PathBuf>)| {
        let (certificate, key) = (certificate.clone()?, key.clone()?);
        let shown = certificate.display().to_string();
        if let Err(error) = Tls::open(TlsFiles { certificate: certificate.clone(), key }) {
            let cause = error.source().map(|cause| format!(": {cause}")).unwrap_or_default();
            return Some(Finding::problem(
                about,
                format!("{error}{cause}"),
                "specify a certificate and its matching key, both as PEM",
            ));
        }

        let now_s = i64::try_from(wire::clock::now_ms() / 1000).unwrap_or(i64::MAX);
        let remedy =
            "get a new one and replace the files; a running server reloads them within seconds";
        Some(match expiry_s(&certificate).map(|expiry_s| expiry_s - now_s) {
            None => Finding::problem(about, format!("{shown} has no expiry date"), remedy),
            Some(..=0) => Finding::problem(about, format!("{shown} has expired"), remedy),
            Some(left_s) => {
                let found = format!("{shown} expires in {}", span(left_s.unsigned_abs() * 1000));
                match left_s < EXPIRY_DAYS * 24 * 3600 {
                    true => Finding::warning(about, found, remedy),
                    false => Finding::ok(about, found),
                }
            }
        })
    };

    files.into_iter().filter_map(check).collect()
}

/// Returns when a chain of certificates stops being valid, in seconds since 1970.
fn expiry_s(file: &Path) -> Option<i64> {
    let text = platform::user_file::read(file).ok()?;
    let expiries = Pem::iter_from_buffer(text.as_bytes()).filter_map(|pem| {
        let pem = pem.ok()?;
        Some(pem.parse_x509().ok()?.validity().not_after.timestamp())
    });
    expiries.min()
}
