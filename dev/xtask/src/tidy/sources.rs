//! Checks Rust files: each starts with a `//!` comment, belongs to a module tree, and holds no
//! unfinished code.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use xtask::workspace::Workspace;

use super::Findings;
use super::lexer::code_only;

/// Text that no code may contain, and what to write instead.
const BANNED: &[(&str, &str)] = &[
    ("todo!", "build it, or refuse it with an error that says so"),
    ("unimplemented!", "build it, or refuse it with an error that says so"),
    ("dbg!", "use tracing"),
    ("#[ignore", "a test runs or goes; a known gap is an entry with a reason in a list"),
    ("unbounded_channel", "every queue has a named limit"),
    ("mpsc::channel()", "every queue has a named limit: use sync_channel"),
    ("crossbeam_channel::unbounded", "every queue has a named limit"),
];

/// Text that ties a file to one operating system. Only `platform` may have it.
const OF_ONE_SYSTEM: [&str; 5] = ["target_os", "target_vendor", "os::linux", "\"/proc/", "\"/sys/"];

/// The one file with a call that the compiler cannot check.
const UNSAFE_FILE: &str = "lib/platform/src/system/linux.rs";

/// Returns all findings about the Rust files of the workspace.
pub(super) fn check(workspace: &Workspace) -> Result<Findings> {
    let mut findings = Findings::new();
    let packages =
        workspace.metadata()["packages"].as_array().context("cargo metadata has no packages")?;
    for package in packages.iter().filter(|package| package["source"].is_null()) {
        let manifest =
            PathBuf::from(package["manifest_path"].as_str().context("a package has no manifest")?);
        let directory = manifest.parent().context("a manifest has no directory")?;

        let targets = package["targets"].as_array().context("a package has no targets")?;
        if targets.iter().filter(|target| target["kind"][0] == "test").count() > 1 {
            findings.push(format!(
                "{} has several programs of integration tests: make them modules of \
                 tests/integration/main.rs",
                package["name"]
            ));
        }

        let mut reachable = BTreeSet::new();
        for target in targets {
            let root =
                PathBuf::from(target["src_path"].as_str().context("a target has no source")?);
            follow_modules(&root, true, &mut reachable)?;
        }

        for file in rust_files(directory)? {
            let shown = file.strip_prefix(workspace.root()).unwrap_or(&file).display().to_string();
            if !reachable.contains(&file) {
                findings.push(format!(
                    "{shown} is in no module tree: declare it with `mod` or remove it"
                ));
            }
            findings.extend(check_text(&shown, &read(&file)?));
        }
    }
    Ok(findings)
}

fn check_text(shown: &str, text: &str) -> Findings {
    let mut findings = Findings::new();
    if !text.starts_with("//! ") {
        findings.push(format!("{shown} does not open with `//!`: say what it is, how and why"));
    }
    let code = code_only(text);
    let is_simulated = !shown.starts_with("cli/") && !shown.starts_with("dev/bench/");
    if is_simulated && code.split("select! {").skip(1).any(|it| !it.trim().starts_with("biased;")) {
        findings
            .push(format!("{shown}: begin each `select!` with `biased;`, so that seeds repeat"));
    }
    let is_product = !shown.starts_with("dev/") && !shown.contains("/examples/");
    if is_product && !shown.starts_with("lib/platform/") {
        let found = OF_ONE_SYSTEM.iter().filter(|word| text.contains(**word));
        findings.extend(found.map(|word| format!("{shown}: `{word}`: use platform::system")));
    }
    for (number, line) in code.lines().enumerate() {
        if line.contains("unsafe_code") && shown != UNSAFE_FILE {
            findings
                .push(format!("{shown}:{}: only {UNSAFE_FILE} may hold unsafe code", number + 1));
        }
        for (word, instead) in BANNED {
            if line.contains(word) {
                findings.push(format!("{shown}:{}: `{word}`: {instead}", number + 1));
            }
        }
    }
    findings
}

/// Collects `file` and the files of the modules it declares. lib.rs, main.rs, mod.rs and tests'
/// roots own a directory.
fn follow_modules(
    file: &Path,
    owns_directory: bool,
    reachable: &mut BTreeSet<PathBuf>,
) -> Result<()> {
    if !reachable.insert(file.to_owned()) {
        return Ok(());
    }

    let parent = file.parent().context("a source file has no directory")?;
    let stem = file.file_stem().context("a source file has no name")?;
    let directory = if owns_directory { parent.to_owned() } else { parent.join(stem) };

    for module in declared_modules(&code_only(&read(file)?)) {
        let flat = directory.join(format!("{module}.rs"));
        let nested = directory.join(&module).join("mod.rs");
        if flat.exists() {
            follow_modules(&flat, false, reachable)?;
        } else if nested.exists() {
            follow_modules(&nested, true, reachable)?;
        }
        // If there is neither, the compiler reports it.
    }
    Ok(())
}

/// Returns `a` for `mod a;`, `pub mod a;` and `pub(crate) mod a;`.
fn declared_modules(code: &str) -> Vec<String> {
    let names = code.lines().filter_map(|line| {
        let (before, after) = line.split_once("mod ")?;
        let before = before.trim();
        let declares = before.is_empty()
            || before.ends_with("pub")
            || before.ends_with(')')
            || before.ends_with(']');
        let name = after.trim().strip_suffix(';')?.trim();
        (declares && name.chars().all(|character| character.is_alphanumeric() || character == '_'))
            .then(|| name.to_owned())
    });
    names.collect()
}

/// Returns the Rust files of a package, without those of packages inside it.
pub(super) fn rust_files(directory: &Path) -> Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    let mut pending = vec![directory.to_owned()];
    while let Some(directory) = pending.pop() {
        let entries = std::fs::read_dir(&directory)
            .with_context(|| format!("list {}", directory.display()))?;
        for entry in entries {
            let path = entry?.path();
            if path.is_dir() && !path.join("Cargo.toml").exists() && !path.ends_with("target") {
                pending.push(path);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                files.push(path);
            }
        }
    }

    files.sort();
    Ok(files)
}

/// A file's text.
pub(super) fn read(file: &Path) -> Result<String> {
    std::fs::read_to_string(file).with_context(|| format!("read {}", file.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unfinished_code_is_found_and_texts_about_it_are_not() {
        let text = "//! Head.\nfn f() { todo!() }\n// todo!()\nconst S: &str = \"dbg!(x)\";\n";
        assert_eq!(check_text("a.rs", text).len(), 1);
        assert!(check_text("a.rs", text)[0].starts_with("a.rs:2: `todo!`"));
    }

    #[test]
    fn a_file_without_a_head_is_found() {
        assert_eq!(check_text("a.rs", "fn f() {}\n").len(), 1);
        assert_eq!(check_text("a.rs", "//! Does a thing.\n").len(), 0);
    }

    #[test]
    fn modules_are_followed() {
        let code = "mod a;\npub mod b;\npub(crate) mod c;\n#[cfg(test)] mod d;\nmod inline {\n}\n\
                    use x::mod_y;\n";
        assert_eq!(declared_modules(code), ["a", "b", "c", "d"]);
    }
}
