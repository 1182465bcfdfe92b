//! `cargo xtask package`: builds a portable binary and packs it as a tarball, a Debian package, a
//! Python wheel and container images. All of them hold the same binary
//! (docs/design/performance.md#packages).
//!
//! The fixed files are in `dev/package/`. The usual tool of each format packs it.
//!
//! Invariant: what a package says about the systems that it runs on is read from its binary.

mod debian;
pub(crate) mod notices;
pub(crate) mod portable;
mod processor;
mod wheel;

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use clap::{Args, ValueEnum};
use xtask::process;
use xtask::workspace::{Profile, Workspace};

pub(crate) use self::debian::MAINTAINER;
use self::portable::Platform;
pub(crate) use self::processor::Processor;

/// The name of the file with the licences of the libraries.
pub(crate) const NOTICES: &str = "THIRD-PARTY-LICENSES";

pub(crate) const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The base of the images. As their builder, it takes the binary that is in the context.
const BASE_IMAGE: &str = "debian:bookworm-slim";

/// What `package` packs.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// What to make.
    #[arg(default_values = ["tarball", "deb", "wheel", "images"])]
    pub(crate) formats: Vec<Format>,
    /// Pack this binary instead of building one.
    #[arg(long, value_name = "FILE")]
    pub(crate) binary: Option<PathBuf>,
    /// Build for this processor [default: this machine's]. Another one needs its gcc and qemu-user.
    #[arg(long, conflicts_with = "binary")]
    pub(crate) processor: Option<Processor>,
    /// The profile of the build. `release` is built sooner and runs a little slower.
    #[arg(long, default_value = "dist", conflicts_with = "binary")]
    pub(crate) profile: Profile,
    /// Folder for the packages [default: target/package].
    #[arg(long, value_name = "DIR")]
    pub(crate) out: Option<PathBuf>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    /// The binary and the licences.
    Tarball,
    /// A Debian package with a systemd unit, man pages and completions. Needs dpkg-deb.
    Deb,
    /// A Python wheel with the binary and a pytest plugin.
    Wheel,
    /// The images `ferrozone` and `ferrozone:minio`, in the Docker engine and as a file.
    Images,
}

/// What every format is made from.
struct Packer<'a> {
    workspace: &'a Workspace,
    /// The binary, without the information for debuggers.
    binary: PathBuf,
    platform: Platform,
    /// The text of [`NOTICES`].
    notices: String,
    out: PathBuf,
    /// A folder for unpacked files, which is removed at the end.
    staging: PathBuf,
}

/// The files of one package before they are packed.
struct Tree {
    root: PathBuf,
}

pub(crate) fn run(workspace: &Workspace, arguments: &Arguments) -> Result<bool> {
    // The build takes long, so a missing tool is reported before it.
    for format in &arguments.formats {
        format.check_tool()?;
    }
    let built = match &arguments.binary {
        Some(given) => given.clone(),
        None => portable::build(
            workspace,
            arguments.profile,
            arguments.processor.unwrap_or(Processor::OWN),
        )?,
    };

    let out = arguments.out.clone().unwrap_or_else(|| workspace.target("package"));
    let out = std::path::absolute(out)?;
    let platform = Platform::of(&built)?;
    let notices = notices::collect(workspace)?;
    let staging = out.join(format!("staging-{}", std::process::id()));
    fs::create_dir_all(&out).and_then(|()| fs::create_dir(&staging)).context("make a folder")?;

    let packer =
        Packer { workspace, binary: staging.join("ferrozone"), platform, notices, out, staging };
    let packed = packer.pack(&built, &arguments.formats);
    fs::remove_dir_all(&packer.staging).context("remove the unpacked files")?;

    let files = packed?;
    eprintln!("The binary runs on {}.", packer.platform);
    for file in files {
        println!("{}", file.display());
    }
    Ok(true)
}

impl Format {
    fn check_tool(self) -> Result<()> {
        let (program, argument, needs) = match self {
            Format::Tarball => ("tar", "--version", "the tarball needs tar"),
            Format::Deb => ("dpkg-deb", "--version", "the Debian package needs dpkg-deb"),
            Format::Wheel => ("python3", "--version", "the wheel needs Python 3"),
            Format::Images => ("docker", "info", "the images need a running Docker engine"),
        };
        process::output(Command::new(program).arg(argument)).map(drop).with_context(|| {
            format!("{needs}. To make only some formats, name them: `package tarball wheel`")
        })
    }
}

impl Packer<'_> {
    /// Makes the packages and the list of their checksums. Returns the files.
    fn pack(&self, built: &Path, formats: &[Format]) -> Result<Vec<PathBuf>> {
        // Only debuggers read what this removes.
        let processor = self.platform.processor;
        process::run(
            Command::new(processor.tool("strip")).args(["-g", "-o"]).arg(&self.binary).arg(built),
        )?;
        let version = process::output(processor.run(&self.binary).arg("--version"))?;
        ensure!(
            version.trim() == format!("ferrozone {VERSION}"),
            "the binary is {:?}, but the packages would say ferrozone {VERSION}",
            version.trim()
        );

        let mut names = Vec::new();
        for format in formats {
            names.push(match format {
                Format::Tarball => self.tarball()?,
                Format::Deb => debian::pack(self)?,
                Format::Wheel => wheel::pack(self)?,
                Format::Images => self.images()?,
            });
        }

        let sums = process::output(Command::new("sha256sum").args(&names).current_dir(&self.out))?;
        fs::write(self.out.join("SHA256SUMS"), sums).context("write the checksums")?;
        names.push("SHA256SUMS".to_owned());
        Ok(names.iter().map(|name| self.out.join(name)).collect())
    }

    fn tarball(&self) -> Result<String> {
        let folder = format!("ferrozone-{VERSION}-linux-{}", self.platform.processor.name());
        let tree = self.tree(&folder);
        tree.copy("ferrozone", &self.binary, 0o755)?;
        self.add_licenses(&tree)?;
        tree.open_to_all()?;

        let name = format!("{folder}.tar.gz");
        let mut tar = Command::new("tar");
        tar.args(["--owner=0", "--group=0", "--numeric-owner", "-czf"]).arg(self.out.join(&name));
        process::run(tar.arg(folder).current_dir(&self.staging))?;
        Ok(name)
    }

    fn images(&self) -> Result<String> {
        let context = self.tree("images");
        context.copy("ferrozone", &self.binary, 0o755)?;
        self.add_licenses(&context)?;
        let processor = self.platform.processor;
        let platform = format!("--platform=linux/{}", processor.debian_name());
        let base = match processor {
            // An engine has one image for each name, so that of another processor needs another.
            _ if processor == Processor::OWN => BASE_IMAGE.to_owned(),
            Processor::Aarch64 => format!("arm64v8/{BASE_IMAGE}"),
            Processor::X86_64 => format!("amd64/{BASE_IMAGE}"),
        };

        let images = [("ferrozone:minio", &["--target", "minio"][..]), ("ferrozone:latest", &[])];
        for (tag, options) in images {
            let mut build = Command::new("docker");
            build.args(["build", "--network", "host", "--tag", tag, &platform]).args(options);
            build.args(["BUILDER", "BASE"].map(|name| format!("--build-arg={name}={base}")));
            process::run(
                build.arg("--file").arg(self.workspace.path("Dockerfile")).arg(&context.root),
            )?;
        }
        // A given binary may need a newer glibc than the image has.
        process::run(Command::new("docker").args([
            "run",
            "--rm",
            &platform,
            "ferrozone",
            "--version",
        ]))?;

        let name = format!("ferrozone-{VERSION}-images-{}.tar", self.platform.processor.name());
        let mut save = Command::new("docker");
        save.args(["save", "--output"]).arg(self.out.join(&name));
        process::run(save.args(images.map(|(tag, _)| tag)))?;
        Ok(name)
    }

    fn add_licenses(&self, tree: &Tree) -> Result<()> {
        tree.copy("LICENSE", &self.workspace.path("LICENSE"), 0o644)?;
        tree.write(NOTICES, &self.notices, 0o644)
    }

    fn tree(&self, name: &str) -> Tree {
        Tree { root: self.staging.join(name) }
    }

    /// Returns a text file of `dev/package/`, with the version filled in.
    fn template(&self, name: &str) -> Result<String> {
        let file = self.workspace.path("dev/package").join(name);
        let text = fs::read_to_string(&file).with_context(|| format!("read {}", file.display()))?;
        Ok(text.replace("@VERSION@", VERSION))
    }
}

impl Tree {
    fn write(&self, name: &str, content: impl AsRef<[u8]>, mode: u32) -> Result<()> {
        let file = self.root.join(name);
        fs::create_dir_all(file.parent().context("a name without a folder")?)?;
        fs::write(&file, content).with_context(|| format!("write {}", file.display()))?;
        Ok(fs::set_permissions(&file, fs::Permissions::from_mode(mode))?)
    }

    fn copy(&self, name: &str, from: &Path, mode: u32) -> Result<()> {
        let content = fs::read(from).with_context(|| format!("read {}", from.display()))?;
        self.write(name, content, mode)
    }

    /// Lets everyone read the tree, whatever the umask of the person who packs it.
    fn open_to_all(&self) -> Result<()> {
        process::run(Command::new("chmod").args(["-R", "u=rwX,go=rX"]).arg(&self.root))
    }
}
