//! Runs other programs.

use std::ffi::OsString;
use std::io::{BufRead, BufReader};
use std::process::{Command, ExitCode, Stdio};

use anyhow::{Context, Result, ensure};

/// Returns the cargo that runs this tool, or the one in `PATH`.
pub fn cargo() -> OsString {
    std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into())
}

/// Prints and runs a command, which shares our output. It is an error if the command fails.
pub fn run(command: &mut Command) -> Result<()> {
    ensure!(succeeds(command)?, "{} failed", shown(command));
    Ok(())
}

/// Prints and runs a command, which shares our output. Returns whether it succeeded.
pub fn succeeds(command: &mut Command) -> Result<bool> {
    eprintln!("+ {}", shown(command));
    let status = command.status().with_context(|| format!("start {}", shown(command)))?;
    Ok(status.success())
}

/// Runs a command and returns what it has printed. It is an error if the command fails.
pub fn output(command: &mut Command) -> Result<String> {
    let done = command.output().with_context(|| format!("start {}", shown(command)))?;
    let error = String::from_utf8_lossy(&done.stderr);
    ensure!(done.status.success(), "{} failed: {}", shown(command), error.trim());
    Ok(String::from_utf8_lossy(&done.stdout).into_owned())
}

/// Prints and runs a command, and passes each line of its output to `each_line`, too. Returns
/// whether it succeeded.
pub fn tee(command: &mut Command, mut each_line: impl FnMut(&str)) -> Result<bool> {
    eprintln!("+ {}", shown(command));
    let mut child = command
        .stdout(Stdio::piped())
        .spawn()
        .with_context(|| format!("start {}", shown(command)))?;

    let stdout = child.stdout.take().context("the child has no standard output")?;
    for line in BufReader::new(stdout).split(b'\n') {
        let line = line.context("read the child's output")?;
        let line = String::from_utf8_lossy(&line);
        println!("{line}");
        each_line(&line);
    }
    Ok(child.wait().context("wait for the child")?.success())
}

/// Returns the exit code for whether all has passed, and prints the error if there is one.
pub fn exit_code(outcome: Result<bool>) -> ExitCode {
    match outcome {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// Returns the command as a person would type it, shortened.
fn shown(command: &Command) -> String {
    const SHOWN_BYTES_MAX: usize = 300;
    let mut words = vec![command.get_program().to_string_lossy().into_owned()];
    words.extend(command.get_args().map(|word| word.to_string_lossy().into_owned()));
    let mut line = words.join(" ");
    if line.len() > SHOWN_BYTES_MAX {
        let end = (0..=SHOWN_BYTES_MAX).rev().find(|end| line.is_char_boundary(*end)).unwrap_or(0);
        line.truncate(end);
        line.push_str(" ...");
    }
    line
}
