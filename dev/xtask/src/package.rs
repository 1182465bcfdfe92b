//! `cargo xtask package`: makes a Debian package of the program, its manual, completions,
//! configuration and systemd unit.
//!
//! The fixed files are in `dev/package/`. `dpkg-deb`, which every Debian machine has, packs them.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, bail};
use xtask::process;
use xtask::workspace::{Profile, Workspace};

use crate::PackageArguments;

const COMPLETIONS: [(&str, &str); 3] = [
    ("bash", "usr/share/bash-completion/completions/ferrozone"),
    ("zsh", "usr/share/zsh/vendor-completions/_ferrozone"),
    ("fish", "usr/share/fish/vendor_completions.d/ferrozone.fish"),
];
const VERSION: &str = env!("CARGO_PKG_VERSION");

pub(crate) fn run(workspace: &Workspace, arguments: &PackageArguments) -> Result<bool> {
    let built = workspace.given_or_built(arguments.binary.as_deref(), Profile::Dist)?;
    let out = arguments.out.clone().unwrap_or_else(|| workspace.target("package"));
    let tree = out.join("tree");
    if tree.exists() {
        fs::remove_dir_all(&tree).context("remove the former tree")?;
    }

    let install = |name: &str, content: &[u8], mode: u32| -> Result<()> {
        let file = tree.join(name);
        fs::create_dir_all(file.parent().context("a name without a folder")?)?;
        fs::write(&file, content).with_context(|| format!("write {}", file.display()))?;
        Ok(fs::set_permissions(&file, fs::Permissions::from_mode(mode))?)
    };
    let read = |name: &str| fs::read(workspace.path(name)).with_context(|| format!("read {name}"));

    install("usr/bin/ferrozone", &fs::read(&built).context("read the binary")?, 0o755)?;
    let binary = tree.join("usr/bin/ferrozone");
    // Only debuggers read what this removes.
    process::run(Command::new("strip").arg("-g").arg(&binary))?;

    install(
        "usr/lib/systemd/system/ferrozone.service",
        &read("dev/package/ferrozone.service")?,
        0o644,
    )?;
    install("usr/lib/sysusers.d/ferrozone.conf", &read("dev/package/sysusers.conf")?, 0o644)?;
    install("etc/ferrozone/node.toml", &read("dev/package/node.toml")?, 0o644)?;
    install("usr/share/doc/ferrozone/copyright", &read("LICENSE")?, 0o644)?;
    for page in ["configuration", "operations"] {
        let name = format!("docs/{page}.md");
        install(&format!("usr/share/doc/ferrozone/{page}.md"), &read(&name)?, 0o644)?;
    }
    for (shell, name) in COMPLETIONS {
        install(name, &printed(&binary, &["completions", shell])?, 0o644)?;
    }

    let pages = tree.join("usr/share/man/man1");
    fs::create_dir_all(&pages)?;
    printed(&binary, &["man", "--dir", &pages.to_string_lossy()])?;

    let architecture = match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    };
    let kib = fs::metadata(&binary)?.len().div_ceil(1024);
    let control = String::from_utf8(read("dev/package/control")?)?
        .replace("@VERSION@", VERSION)
        .replace("@ARCHITECTURE@", architecture)
        .replace("@KIB@", &kib.to_string());
    install("DEBIAN/control", control.as_bytes(), 0o644)?;
    install("DEBIAN/conffiles", b"/etc/ferrozone/node.toml\n", 0o644)?;
    for script in ["postinst", "prerm"] {
        install(&format!("DEBIAN/{script}"), &read(&format!("dev/package/{script}"))?, 0o755)?;
    }

    // Whoever packs may create files that others cannot read.
    process::run(Command::new("chmod").args(["-R", "u=rwX,go=rX"]).arg(&tree))?;
    let package = out.join(format!("ferrozone_{VERSION}_{architecture}.deb"));
    let mut pack = Command::new("dpkg-deb");
    process::run(pack.args(["--root-owner-group", "--build"]).args([&tree, &package]))?;
    fs::remove_dir_all(&tree)?;
    println!("{}", package.display());
    Ok(true)
}

fn printed(binary: &Path, words: &[&str]) -> Result<Vec<u8>> {
    let done = Command::new(binary)
        .args(words)
        .output()
        .with_context(|| format!("run {}", binary.display()))?;
    match done.status.success() {
        true => Ok(done.stdout),
        false => bail!("{words:?} failed: {}", String::from_utf8_lossy(&done.stderr)),
    }
}
