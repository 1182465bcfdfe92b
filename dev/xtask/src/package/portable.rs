//! Builds a binary that runs on old distributions too, and reads from a binary where it runs.
//!
//! A program needs the glibc that it was linked against, or a newer one. So the last step of the
//! build links against the libraries of glibc 2.17, the oldest that Rust supports. Nothing else
//! differs from an ordinary build.

use std::fmt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use xtask::process;
use xtask::workspace::{Profile, Workspace};

/// The version of glibc that the build links against: that of CentOS 7 and of `manylinux2014`.
const OLDEST_GLIBC: Version = Version(2, 17);

/// The newest version of libgcc's symbols that all `manylinux_2_17` systems have.
const NEWEST_LIBGCC: Version = Version(4, 8);

/// The libraries that every Linux with glibc has. The `manylinux` tags allow these (PEP 599).
const SYSTEM_LIBRARIES: [&str; 9] = [
    "ld-linux-aarch64.so.1",
    "ld-linux-x86-64.so.2",
    "libc.so.6",
    "libdl.so.2",
    "libgcc_s.so.1",
    "libm.so.6",
    "libpthread.so.0",
    "librt.so.1",
    "libutil.so.1",
];

/// Where every such system has its dynamic loader.
const LOADERS: [&str; 2] = ["/lib64/ld-linux-x86-64.so.2", "/lib/ld-linux-aarch64.so.1"];

/// The first two numbers of a library's version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Version(u32, u32);

/// The systems on which a binary runs.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Platform {
    /// As `uname -m` prints it.
    pub(super) architecture: &'static str,
    /// The oldest version of glibc.
    pub(super) glibc: Version,
}

/// Builds the server against the oldest glibc, and returns its path.
pub(super) fn build(workspace: &Workspace, profile: Profile) -> Result<PathBuf> {
    let sysroot = sysroot(workspace)?;
    let sysroot = sysroot.display();
    // The C compiler knows the machine's own libraries by absolute paths, whatever the sysroot is.
    // `-B` and `-L` put the old start files and libraries before those.
    let flags = [
        format!("-Clink-arg=--sysroot={sysroot}"),
        format!("-Clink-arg=-B{sysroot}/usr/lib64"),
        format!("-Clink-arg=-L{sysroot}/usr/lib64"),
        // The machine's libgcc_s needs the machine's glibc, but each system brings its own.
        "-Clink-arg=-Wl,--allow-shlib-undefined".to_owned(),
    ];
    let binary = workspace.build_server_with(profile, &flags)?;

    let glibc = Platform::of(&binary)?.glibc;
    ensure!(glibc == OLDEST_GLIBC, "the binary needs glibc {glibc}: the linker ignored {sysroot}");
    Ok(binary)
}

/// Returns the folder with the oldest glibc. Installs it from conda-forge at its first use.
fn sysroot(workspace: &Workspace) -> Result<PathBuf> {
    let architecture = std::env::consts::ARCH;
    let system = if architecture == "x86_64" { "64" } else { architecture };
    let prefix = workspace.target(&format!("sysroot/{OLDEST_GLIBC}"));

    let marker = prefix.join("complete");
    if !marker.exists() {
        if prefix.exists() {
            std::fs::remove_dir_all(&prefix).context("remove a half-made sysroot")?;
        }
        let mut install = Command::new("micromamba");
        install.args(["create", "--yes", "--quiet", "--channel", "conda-forge", "--prefix"]);
        install.arg(&prefix).arg(format!("sysroot_linux-{system}={OLDEST_GLIBC}"));
        process::run(&mut install).context(
            "a portable build needs micromamba, which fetches an old glibc to link against. \
             Without it, build with cargo and pack that binary with --binary",
        )?;
        std::fs::write(&marker, "").with_context(|| format!("write {}", marker.display()))?;
    }
    Ok(prefix.join(format!("{architecture}-conda-linux-gnu/sysroot")))
}

impl Platform {
    /// Reads what a binary needs. Fails if that is more than glibc and libgcc.
    pub(super) fn of(binary: &Path) -> Result<Platform> {
        let mut readelf = Command::new("readelf");
        readelf.env("LC_ALL", "C").args(["--wide", "--file-header", "--program-headers"]);
        let text = process::output(readelf.args(["--dynamic", "--version-info"]).arg(binary))?;
        Platform::parse(&text).with_context(|| format!("{} is not portable", binary.display()))
    }

    /// Reads the output of `readelf`.
    fn parse(text: &str) -> Result<Platform> {
        let values = |label: &'static str| {
            text.lines().filter_map(move |line| {
                let (_, rest) = line.split_once(label)?;
                Some(rest.trim().trim_matches(['[', ']']))
            })
        };

        let architecture = match values("Machine:").next() {
            Some("Advanced Micro Devices X86-64") => "x86_64",
            Some("AArch64") => "aarch64",
            other => bail!("its processor is {}", other.unwrap_or("unknown")),
        };

        for loader in values("program interpreter:") {
            ensure!(LOADERS.contains(&loader), "it needs the loader {loader}");
        }
        for library in values("Shared library:") {
            ensure!(SYSTEM_LIBRARIES.contains(&library), "it needs the library {library}");
        }
        if let Some(path) = values("Library runpath:").chain(values("Library rpath:")).next() {
            bail!("it looks for libraries in {path}");
        }

        // The loader demands each of these versions, even if only weak symbols have it.
        let mut glibc = OLDEST_GLIBC;
        for name in values(" Name:").filter_map(|rest| rest.split(' ').next()) {
            let (library, number) = name.split_once('_').unwrap_or_default();
            match (library, Version::parse(number)) {
                ("GLIBC", Some(version)) => glibc = glibc.max(version),
                ("GLIBC", None) if number == "ABI_DT_RELR" => glibc = glibc.max(Version(2, 36)),
                ("GCC", Some(version)) if version <= NEWEST_LIBGCC => {}
                _ => bail!("it needs symbols of the version {name}"),
            }
        }
        Ok(Platform { architecture, glibc })
    }

    /// Returns the platform tag of a wheel with this binary (PEP 600).
    pub(super) fn wheel_tag(&self) -> String {
        let Version(major, minor) = self.glibc;
        format!("manylinux_{major}_{minor}_{}", self.architecture)
    }
}

impl fmt::Display for Platform {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} Linux with glibc {} or newer", self.architecture, self.glibc)
    }
}

impl Version {
    fn parse(text: &str) -> Option<Version> {
        let mut numbers = text.split('.').map(|number| number.parse().ok());
        Some(Version(numbers.next()??, numbers.next()??))
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.0, self.1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const READELF: &str = "
  Machine:                           Advanced Micro Devices X86-64
      [Requesting program interpreter: /lib64/ld-linux-x86-64.so.2]
 0x0000000000000001 (NEEDED)             Shared library: [libgcc_s.so.1]
 0x0000000000000001 (NEEDED)             Shared library: [libc.so.6]
  0x0040:   Name: GCC_4.2.0  Flags: none  Version: 9
  0x0050:   Name: GLIBC_2.2.5  Flags: none  Version: 2
  0x0060:   Name: GLIBC_2.9  Flags: none  Version: 3
";

    #[test]
    fn the_tag_names_the_newest_glibc_that_is_needed() {
        for (version, tag) in [
            ("GLIBC_2.9", "manylinux_2_17_x86_64"),
            ("GLIBC_2.34", "manylinux_2_34_x86_64"),
            ("GLIBC_ABI_DT_RELR", "manylinux_2_36_x86_64"),
        ] {
            let platform = Platform::parse(&READELF.replace("GLIBC_2.2.5", version)).unwrap();
            assert_eq!(platform.wheel_tag(), tag);
        }
    }

    #[test]
    fn a_binary_that_needs_more_than_glibc_is_refused() {
        for (usual, other, named) in [
            ("libgcc_s.so.1", "libssl.so.3", "libssl.so.3"),
            ("/lib64/ld-linux-x86-64.so.2", "/lib/ld-musl-x86_64.so.1", "ld-musl"),
            ("Shared library: [libc.so.6]", "Library runpath: [/opt/lib]", "/opt/lib"),
            ("GCC_4.2.0", "GCC_12.0.0", "GCC_12.0.0"),
            ("GLIBC_2.9", "GLIBC_PRIVATE", "GLIBC_PRIVATE"),
            ("Advanced Micro Devices X86-64", "RISC-V", "RISC-V"),
        ] {
            let error = Platform::parse(&READELF.replace(usual, other)).unwrap_err();
            assert!(error.to_string().contains(named), "{error}");
        }
    }
}
