//! The kinds of processors that packages are made for, and the tools for one that is not this
//! machine's. These have the names of Debian's packages for cross compiling.

use std::path::Path;
use std::process::Command;

/// A kind of processor.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Processor {
    /// Intel and AMD.
    #[value(name = "x86_64")]
    X86_64,
    /// ARM64.
    Aarch64,
}

impl Processor {
    pub(crate) const ALL: [Self; 2] = [Self::X86_64, Self::Aarch64];
    pub(crate) const OWN: Self =
        if cfg!(target_arch = "aarch64") { Self::Aarch64 } else { Self::X86_64 };

    /// Returns its name as `uname -m` prints it.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::X86_64 => "x86_64",
            Self::Aarch64 => "aarch64",
        }
    }

    /// Returns its name at Debian and Docker.
    pub(crate) const fn debian_name(self) -> &'static str {
        match self {
            Self::X86_64 => "amd64",
            Self::Aarch64 => "arm64",
        }
    }

    /// Returns Rust's target, unless it is this machine's.
    pub(super) fn foreign_triple(self) -> Option<String> {
        (self != Self::OWN).then(|| format!("{}-unknown-linux-gnu", self.name()))
    }

    /// Returns the name of a program such as `gcc` or `strip` for it.
    pub(super) fn tool(self, name: &str) -> String {
        if self == Self::OWN {
            name.to_owned()
        } else {
            format!("{}-linux-gnu-{name}", self.name())
        }
    }

    /// Returns a command that runs a binary for it, if need be under qemu-user.
    pub(crate) fn run(self, binary: &Path) -> Command {
        if self == Self::OWN {
            return Command::new(binary);
        }
        let mut qemu = Command::new(format!("qemu-{}", self.name()));
        qemu.arg("-L").arg(format!("/usr/{}-linux-gnu", self.name())).arg(binary);
        qemu
    }
}
