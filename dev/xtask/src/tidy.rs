//! Checks the rules of CONTRIBUTING.md that no compiler checks.
//!
//! Each rule is a function that returns findings. A finding is a sentence that names the place.
//! Tidy is a test: it has no switches, and its only exceptions are written beside the rule with
//! their reason.
//!
//! Not here: what clippy bans (`clippy.toml`), and formatting (rustfmt).

mod dependencies;
mod imports;
mod lexer;
mod sources;

use anyhow::Result;
use xtask::workspace::Workspace;

/// Violations of rules, each with its place.
pub(crate) type Findings = Vec<String>;

/// Returns all findings. There are none if everything is tidy.
pub(crate) fn check(workspace: &Workspace) -> Result<Findings> {
    let mut findings = dependencies::check(workspace)?;
    findings.extend(sources::check(workspace)?);
    let (cycle_findings, largest_cycle) = imports::check(workspace)?;
    findings.extend(cycle_findings);
    eprintln!("tidy: {largest_cycle}");
    Ok(findings)
}

/// Prints the findings.
pub(crate) fn report(findings: &Findings) {
    for finding in findings {
        println!("tidy: {finding}");
    }
    eprintln!("tidy: {} findings", findings.len());
}
