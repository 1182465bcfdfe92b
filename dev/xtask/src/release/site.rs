//! The manual as a static site with search, made by mdBook. Its navigation consists of the folders
//! that `docs/README.md` lists, and of the pages that each folder's README lists.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;
use xtask::process;
use xtask::workspace::Workspace;

use super::fresh_folder;
use crate::package::VERSION;
use crate::tools::tool;

/// The files outside `docs/` to which the reference pages link.
const OTHER_FILES: [&str; 1] = ["s3-tests/s3/ceph/groups.json"];

/// Builds the site, and returns its folder.
pub(super) fn build(workspace: &Workspace) -> Result<PathBuf> {
    let book = fresh_folder(workspace, "site")?;
    let source = book.join("src");
    process::run(Command::new("cp").arg("-r").arg(workspace.path("docs")).arg(&source))?;
    let reference = source.join("reference");
    for file in OTHER_FILES {
        let name = Path::new(file).file_name().unwrap_or_default().to_string_lossy();
        fs::copy(workspace.path(file), reference.join(&*name))?;
        for page in pages_in(&reference)? {
            let text = fs::read_to_string(reference.join(&page))?;
            fs::write(
                reference.join(page),
                text.replace(&format!("](../../{file})"), &format!("]({name})")),
            )?;
        }
    }

    let mut summary = "[Ferrozone](README.md)\n\n".to_owned();
    for (title, path) in fs::read_to_string(source.join("README.md"))?.lines().filter_map(link_of) {
        summary += &folder_entry(&source, title, path.trim_end_matches("README.md"))?;
    }
    rename_index_links(&source)?;
    fs::write(source.join("SUMMARY.md"), summary)?;
    let settings =
        format!("[book]\ntitle = \"Ferrozone {VERSION}\"\n[build]\ncreate-missing = false\n");
    fs::write(book.join("book.toml"), settings)?;

    process::run(tool(workspace, "mdbook")?.arg("build").arg(&book))?;
    Ok(book.join("book"))
}

/// mdBook renders each `README.md` as `index.html`, but does not change the links to it.
fn rename_index_links(folder: &Path) -> Result<()> {
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        if path.is_dir() {
            rename_index_links(&path)?;
        } else if path.extension().is_some_and(|extension| extension == "md") {
            fs::write(&path, fs::read_to_string(&path)?.replace("/README.md)", "/index.md)"))?;
        }
    }
    Ok(())
}

/// Returns the title and the path of an item such as `* [Title](path): text`.
fn link_of(line: &str) -> Option<(&str, &str)> {
    let (title, rest) = line.strip_prefix("* [")?.split_once("](")?;
    Some((title, rest.split_once(')')?.0))
}

/// Returns a folder's lines of the navigation. Writes a README for the folder unless it has one.
fn folder_entry(source: &Path, title: &str, folder: &str) -> Result<String> {
    let readme = source.join(folder).join("README.md");
    let index = if readme.exists() { fs::read_to_string(&readme)? } else { String::new() };

    // Pages that the index does not list follow in the order of their names.
    let mut pages: Vec<(String, String)> = index
        .lines()
        .filter_map(link_of)
        .map(|(title, page)| (title.into(), page.into()))
        .collect();
    for page in pages_in(&source.join(folder))? {
        if page != "README.md" && pages.iter().all(|(_, listed)| *listed != page) {
            let text = fs::read_to_string(source.join(folder).join(&page))?;
            let heading = text.lines().next().unwrap_or_default().trim_start_matches("# ");
            pages.push((heading.to_owned(), page));
        }
    }

    let mut entry = format!("- [{title}]({folder}README.md)\n");
    let mut new_index = format!("# {title}\n\n");
    for (title, page) in pages {
        entry += &format!("  - [{title}]({folder}{page})\n");
        new_index += &format!("* [{title}]({page})\n");
    }
    if index.is_empty() {
        fs::write(readme, new_index)?;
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
