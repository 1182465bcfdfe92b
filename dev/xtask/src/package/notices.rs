//! The licences of the libraries in the binary, which every package must carry.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use xtask::process;
use xtask::workspace::Workspace;

use crate::tools;

/// Returns the texts for the crates of the server, followed by those for the console's page.
pub(crate) fn collect(workspace: &Workspace) -> Result<String> {
    // The tool reads the whole workspace, with the crates of tests and of other systems.
    let mut tree = workspace.cargo();
    tree.args(["tree", "--locked", "--package", "ferrozone", "--edges", "normal,no-proc-macro"]);
    tree.args(["--features", "brokers"]);
    tree.args(["--target=x86_64-unknown-linux-gnu", "--target=aarch64-unknown-linux-gnu"]);
    let tree = process::output(tree.args(["--prefix", "none"]))?;
    let foreign = tree.lines().filter(|line| !line.is_empty() && !line.contains(" (/"));
    let mut linked = BTreeSet::from_iter(foreign.map(|line| line.trim_end_matches(" (*)")));

    let tool = tools::cargo_program(workspace, "cargo-bundle-licenses", "4.2.0")?;
    let mut bundle = Command::new(tool);
    bundle
        .args(["--format", "json", "--features", "ferrozone/brokers"])
        .current_dir(workspace.root());
    let bundle: Value = serde_json::from_str(&process::output(&mut bundle)?)?;

    let mut text = "# Libraries in the program ferrozone\n".to_owned();
    for library in bundle["third_party_libraries"].as_array().context("it lists no libraries")? {
        let field = |name: &str| library[name].as_str().unwrap_or_default();
        let name = format!("{} v{}", field("package_name"), field("package_version"));
        if linked.remove(name.as_str()) {
            text += &format!("\n## {name} ({})\n{}\n", field("license"), field("repository"));
            let licenses = library["licenses"].as_array().into_iter().flatten();
            let found =
                licenses.filter_map(|it| it["text"].as_str()).filter(|it| *it != "NOT FOUND");
            let found = String::from_iter(found.map(|license| format!("\n{}\n", license.trim())));
            if found.is_empty() {
                println!("{name} comes without the text of its licence, so only its name is given");
            }
            text += &found;
        }
    }
    ensure!(linked.is_empty(), "no licence was found for {linked:?}");

    text += &of_mimalloc(workspace)?;

    let of_console = fs::read_to_string(workspace.path("admin/console/dist/licenses.md"))?;
    Ok(format!("{text}\n{of_console}"))
}

/// Returns the licence of the C library mimalloc. Its crate has that in a folder, where the tool
/// does not look.
fn of_mimalloc(workspace: &Workspace) -> Result<String> {
    let mut metadata = workspace.cargo();
    metadata.args(["metadata", "--locked", "--format-version", "1"]);
    let metadata: Value = serde_json::from_str(&process::output(&mut metadata)?)?;

    let mut packages = metadata["packages"].as_array().into_iter().flatten();
    let package = packages.find(|package| package["name"] == "libmimalloc-sys");
    let manifest = package.and_then(|package| package["manifest_path"].as_str());
    let manifest = Path::new(manifest.context("libmimalloc-sys is not a dependency")?);
    let license = fs::read_to_string(manifest.with_file_name("mimalloc/LICENSE"))?;
    Ok(format!("\n## mimalloc, the C library (MIT)\n\n{}\n", license.trim()))
}
