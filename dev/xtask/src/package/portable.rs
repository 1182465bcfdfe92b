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

use super::Processor;
use crate::tools;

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
    pub(super) processor: Processor,
    /// The oldest version of glibc.
    pub(super) glibc: Version,
}

/// Builds the server against the oldest glibc, and returns its path.
pub(crate) fn build(
    workspace: &Workspace,
    profile: Profile,
    processor: Processor,
) -> Result<PathBuf> {
    let triple = processor.foreign_triple();
    let (mut command, binary) = workspace.server_build(profile, triple.as_deref());
    if let Some(triple) = &triple {
        let compiler = processor.tool("gcc");
        process::output(Command::new(&compiler).arg("--version"))
            .context("a build for another processor needs its C compiler")?;
        tools::rust_target(triple)?;
        command.env(
            format!("CARGO_TARGET_{}_LINKER", triple.replace('-', "_").to_uppercase()),
            compiler,
        );
    }

    let sysroot = sysroot(workspace, processor)?;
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
    process::run(command.args(flags)).context("build ferrozone")?;

    let glibc = Platform::of(&binary)?.glibc;
    ensure!(glibc == OLDEST_GLIBC, "the binary needs glibc {glibc}: the linker ignored {sysroot}");
    Ok(binary)
}

/// Returns the folder with the oldest glibc. Installs it from conda-forge at its first use.
fn sysroot(workspace: &Workspace, processor: Processor) -> Result<PathBuf> {
    let system = if processor == Processor::X86_64 { "64" } else { processor.name() };
    let prefix = tools::conda_package(workspace, &format!("sysroot_linux-{system}={OLDEST_GLIBC}"));
    let prefix = prefix.context(
        "a portable build links against an old glibc. Without it, build with cargo and pack that \
         binary with --binary",
    )?;
    Ok(prefix.join(format!("{}-conda-linux-gnu/sysroot", processor.name())))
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

        let processor = match values("Machine:").next() {
            Some("Advanced Micro Devices X86-64") => Processor::X86_64,
            Some("AArch64") => Processor::Aarch64,
            other => bail!("its processor is {}", other.unwrap_or("unknown")),
        };

        // Kernels for ARM have pages of 4, 16 or 64 KiB, and load only segments that are aligned so.
        for segment in values("  LOAD ").filter(|_| processor == Processor::Aarch64) {
            let alignment =
                segment.rsplit(" 0x").next().and_then(|it| u64::from_str_radix(it, 16).ok());
            ensure!(alignment >= Some(64 << 10), "it needs pages below 64 KiB");
        }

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
        Ok(Platform { processor, glibc })
    }

    /// Returns the platform tag of a wheel with this binary (PEP 600).
    pub(super) fn wheel_tag(&self) -> String {
        let Version(major, minor) = self.glibc;
        format!("manylinux_{major}_{minor}_{}", self.processor.name())
    }
}

impl fmt::Display for Platform {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} Linux with glibc {} or newer", self.processor.name(), self.glibc)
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
    fn a_binary_for_arm_must_load_with_large_pages() {
        let arm = READELF.replace("Advanced Micro Devices X86-64", "AArch64");
        let with =
            |align| Platform::parse(&format!("{arm}  LOAD   0x0 0x0 0x0 0x8 0x8 R E {align}\n"));
        assert_eq!(with("0x10000").unwrap().wheel_tag(), "manylinux_2_17_aarch64");
        assert!(with("0x1000").is_err());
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
