//! `ferrozone completions` and `ferrozone man`: what shells and `man` need to know of the commands.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Context;
use clap::{Args, Command};
use clap_complete::Shell;
use clap_mangen::Man;
use clap_mangen::roff::{Roff, roman};

use crate::output::write_out;

const COMPLETIONS_EXAMPLES: &str = "\
Examples:
  ferrozone completions bash > ~/.local/share/bash-completion/completions/ferrozone
  ferrozone completions zsh > ~/.zfunc/_ferrozone       # a folder in $fpath
  ferrozone completions fish > ~/.config/fish/completions/ferrozone.fish";

const MAN_EXAMPLES: &str = "\
Examples:
  ferrozone man | man -l -
  ferrozone man status | man -l -
  ferrozone man --dir ~/.local/share/man/man1           # then: man ferrozone-status";

/// Arguments of `ferrozone completions`.
#[derive(Debug, Args)]
#[command(after_help = COMPLETIONS_EXAMPLES)]
pub(crate) struct CompletionsArgs {
    /// The shell.
    shell: Shell,
}

/// Arguments of `ferrozone man`.
#[derive(Debug, Args)]
#[command(after_help = MAN_EXAMPLES)]
pub(crate) struct ManArgs {
    /// Command to describe [default: the whole program].
    command: Vec<String>,
    /// Write the pages of the command and all its subcommands to this directory.
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
}

/// Prints a script that completes commands and options in a shell.
pub(crate) fn completions(
    args: &CompletionsArgs,
    mut program: Command,
) -> anyhow::Result<ExitCode> {
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut program, "ferrozone", &mut script);
    write_out(&script)?;
    Ok(ExitCode::SUCCESS)
}

/// Prints a page for `man`.
pub(crate) fn man(args: &ManArgs, mut program: Command) -> anyhow::Result<ExitCode> {
    program.build();
    let mut command = &program;
    for name in &args.command {
        command = command
            .find_subcommand(name)
            .with_context(|| format!("there is no command {name:?}"))?;
    }

    match &args.dir {
        Some(dir) => write_pages(command, dir)?,
        None => write_out(&page(command)?)?,
    }
    Ok(ExitCode::SUCCESS)
}

fn write_pages(command: &Command, dir: &Path) -> anyhow::Result<()> {
    let file = dir.join(format!("{}.1", name(command)));
    std::fs::write(&file, page(command)?).with_context(|| format!("write {}", file.display()))?;
    command
        .get_subcommands()
        .filter(|command| command.get_name() != "help")
        .try_for_each(|command| write_pages(command, dir))
}

fn name(command: &Command) -> &str {
    command.get_display_name().unwrap_or(command.get_name())
}

fn page(command: &Command) -> anyhow::Result<Vec<u8>> {
    let examples = command.get_after_help().map(ToString::to_string);
    let man = Man::new(command.clone().after_help("")).title(name(command));

    let mut page = Vec::new();
    man.render_title(&mut page)?;
    man.render_name_section(&mut page)?;
    man.render_synopsis_section(&mut page)?;
    man.render_description_section(&mut page)?;
    if command.get_arguments().next().is_some() {
        man.render_options_section(&mut page)?;
    }
    if command.has_subcommands() {
        man.render_subcommands_section(&mut page)?;
    }

    if let Some(examples) = examples {
        // Its lines must stay as they are.
        let mut notes = Roff::new();
        notes.control("SH", ["NOTES"]).control("nf", []);
        examples.lines().for_each(|line| {
            notes.text([roman(line)]);
        });
        notes.control("fi", []).to_writer(&mut page)?;
    }
    Ok(page)
}
