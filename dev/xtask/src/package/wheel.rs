//! The Python wheel: the binary as a script, which pip puts on `PATH`, and the pytest plugin.

use std::fs;

use anyhow::{Context, Result};
use xtask::process;
use xtask::venv::Venv;

use super::{NOTICES, Packer, VERSION};

/// The tool that packs a wheel and writes the list of its files.
const WHEEL: &str = "wheel==0.48.0";

const MODULES: [&str; 2] = ["ferrozone/__init__.py", "ferrozone/pytest_plugin.py"];

/// Makes the wheel and returns its file name.
pub(super) fn pack(packer: &Packer<'_>) -> Result<String> {
    let Packer { workspace, binary, platform, out, .. } = packer;
    let tree = packer.tree("wheel");
    tree.copy(&format!("ferrozone-{VERSION}.data/scripts/ferrozone"), binary, 0o755)?;
    for module in MODULES {
        tree.write(module, packer.template(&format!("python/{module}"))?, 0o644)?;
    }

    // It has no extension module, so it works with every Python 3.
    let tag = format!("py3-none-{}", platform.wheel_tag());
    let info = format!("ferrozone-{VERSION}.dist-info");
    for name in ["METADATA", "WHEEL", "entry_points.txt"] {
        let text = packer.template(&format!("python/{name}"))?.replace("@TAG@", &tag);
        tree.write(&format!("{info}/{name}"), text, 0o644)?;
    }
    tree.copy(&format!("{info}/licenses/LICENSE"), &workspace.path("LICENSE"), 0o644)?;
    tree.write(&format!("{info}/licenses/{NOTICES}"), &packer.notices, 0o644)?;

    tree.open_to_all()?;
    let mut pack = Venv::ready(workspace, &[], &[WHEEL])?.command();
    process::run(pack.args(["-m", "wheel", "pack", "--dest-dir"]).arg(out).arg(&tree.root))?;

    let name = format!("ferrozone-{VERSION}-{tag}.whl");
    fs::metadata(out.join(&name)).with_context(|| format!("find {name}"))?;
    Ok(name)
}
