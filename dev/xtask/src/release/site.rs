//! The manual as a static site with search, made by mdBook. The lists of `docs/README.md` are its
//! navigation, as they are in the server.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;
use xtask::process;
use xtask::workspace::Workspace;

use super::fresh_folder;
use crate::package::VERSION;
use crate::tools::tool;

/// The files outside `docs/` to which the manual links.
const OTHER_FILES: [&str; 1] = ["s3-tests/s3/ceph/groups.json"];

/// Builds the site, and returns its folder.
pub(super) fn build(workspace: &Workspace) -> Result<PathBuf> {
    let book = fresh_folder(workspace, "site")?;
    let source = book.join("src");
    process::run(Command::new("cp").arg("-r").arg(workspace.path("docs")).arg(&source))?;
    for file in OTHER_FILES {
        let name = Path::new(file).file_name().unwrap_or_default().to_string_lossy();
        fs::copy(workspace.path(file), source.join(&*name))?;
        for page in pages_in(&source)? {
            let text = fs::read_to_string(source.join(&page))?;
            fs::write(
                source.join(page),
                text.replace(&format!("](../{file})"), &format!("]({name})")),
            )?;
        }
    }

    let mut summary = "[Ferrozone](README.md)\n".to_owned();
    for line in fs::read_to_string(source.join("README.md"))?.lines() {
        if let Some(part) = line.strip_prefix("## ") {
            summary += &format!("\n# {part}\n\n");
        } else if let Some((title, path)) = link_of(line) {
            summary += &match path.ends_with('/') {
                true => folder_entry(&source, title, path)?,
                false => format!("- [{title}]({path})\n"),
            };
        }
    }
    fs::write(source.join("SUMMARY.md"), summary)?;
    let settings =
        format!("[book]\ntitle = \"Ferrozone {VERSION}\"\n[build]\ncreate-missing = false\n");
    fs::write(book.join("book.toml"), settings)?;

    process::run(tool(workspace, "mdbook")?.arg("build").arg(&book))?;
    Ok(book.join("book"))
}

/// Returns the title and the path of an item such as `* [Title](path): text`.
fn link_of(line: &str) -> Option<(&str, &str)> {
    let (title, rest) = line.strip_prefix("* [")?.split_once("](")?;
    Some((title, rest.split_once(')')?.0))
}

/// Returns a folder's lines of the navigation. Writes an index page unless the folder has a README.
fn folder_entry(source: &Path, title: &str, folder: &str) -> Result<String> {
    let (readme, pages): (Vec<_>, Vec<_>) =
        pages_in(&source.join(folder))?.into_iter().partition(|page| page == "README.md");
    let first = readme.first().map_or("index.md", String::as_str);

    let mut entry = format!("- [{title}]({folder}{first})\n");
    let mut index = format!("# {title}\n\n");
    for page in pages {
        let text = fs::read_to_string(source.join(folder).join(&page))?;
        let heading = text.lines().next().unwrap_or_default().trim_start_matches("# ");
        entry += &format!("  - [{heading}]({folder}{page})\n");
        index += &format!("* [{heading}]({page})\n");
    }
    if readme.is_empty() {
        fs::write(source.join(folder).join(first), index)?;
    }
    Ok(entry)
}

fn pages_in(folder: &Path) -> Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(folder)? {
        names.push(entry?.file_name().to_string_lossy().into_owned());
    }
    names.retain(|name| name.ends_with(".md"));
    names.sort();
    Ok(names)
}
