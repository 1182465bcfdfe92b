//! `ferrozone cluster salvage`: repairs a damaged metadata log, so that a server without peers can
//! start again.
//!
//! ```text
//!   open OM and SCM like a start --> say what would be lost --> ask
//!       --> cut off the damaged log, keep its files
//! ```
//!
//! OM comes first, because SCM then adds the containers that OM knows. To finish an interrupted
//! salvage, run it again.
//!
//! Not here: how logs are cut (`consensus`), replicas with peers (`ferrozone admin replace-node`).

use std::io::{IsTerminal, Write};
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use clap::Args;
use meta::StoppedOm;
use node::SetupError;
use node::config::{Config, Group};
use node::identity::ClusterIdentity;
use node::offline::StoppedReplica;
use scm::StoppedScm;

use crate::data_dir::DataDirArgs;

/// Maximum number of lost changes that are listed.
const LISTED_MAX: usize = 100;

/// Arguments of `ferrozone cluster salvage`.
#[derive(Debug, Args)]
pub(crate) struct SalvageArgs {
    #[command(flatten)]
    data_dir: DataDirArgs,
    /// Configuration of the stopped server, if it has one.
    #[arg(long, value_name = "NODE_TOML")]
    config: Option<PathBuf>,
    /// Do not ask for confirmation.
    #[arg(long)]
    yes: bool,
}

/// Checks the logs, asks for confirmation, and cuts off what is damaged.
pub(crate) fn run(args: &SalvageArgs) -> anyhow::Result<String> {
    let mut config = Config::load(args.config.as_deref(), std::env::vars()).context(SetupError)?;
    if let Some(data_dir) = args.data_dir.given() {
        config.data_dir = data_dir.to_owned();
    }
    let om_replica = StoppedReplica::only(&config, Group::Om)?;
    let scm_replica = StoppedReplica::only(&config, Group::Scm)?;
    let cluster = ClusterIdentity::load(&config.cluster_file()).context(SetupError)?;
    for dir in [&om_replica.dir, &scm_replica.dir] {
        if !dir.is_dir() {
            bail!("{} does not exist: is its disk mounted?", dir.display());
        }
    }

    let om_config = om_replica.om_config(&config, &cluster)?;
    let scm_config = scm_replica.scm_config(&config, &cluster);
    let om = StoppedOm::open(&om_config).context("look at OM")?;
    let scm = StoppedScm::open(&scm_config).context("look at SCM")?;
    if om.damage().is_none() && scm.damage().is_none() {
        return Ok("There is nothing to salvage: the server can be started.\n".to_owned());
    }

    print!("{}{}", om_damage_text(&om, &om_replica.dir), scm_damage_text(&scm, &scm_replica.dir));
    if !args.yes && !is_confirmed()? {
        bail!("nothing was given up. To go on, run the command again with --yes");
    }

    let leases = om.leases().context("read OM's leases")?;
    let containers = om.containers().context("read OM's blocks")?;
    let mut aside = Vec::new();
    if om.damage().is_some() {
        let names = om.salvage().context("salvage OM")?;
        aside.extend(names.iter().map(|name| om_replica.dir.join(name)));
    }
    if scm.damage().is_some() {
        let names = scm.salvage(leases, containers).context("salvage SCM")?;
        aside.extend(names.iter().map(|name| scm_replica.dir.join(name)));
    }

    let aside: String = aside.iter().map(|path| format!("  {}\n", path.display())).collect();
    Ok(format!(
        "Done: the server can be started. The damaged files are kept; delete them when nothing \
         is missed:\n{aside}The data of lost writes may keep its space until you run: ferrozone \
         admin confirm-restore\n"
    ))
}

fn om_damage_text(om: &StoppedOm, dir: &Path) -> String {
    let Some(damage) = om.damage() else { return String::new() };
    let (count, readable) = om.lost();
    let count = count.map_or("an unknown number of".to_owned(), |count| count.to_string());
    let mut text = format!(
        "The log of buckets and keys in {} cannot be replayed: {damage}.\nEverything before the \
         damage is kept. What came after it is lost: {count} log entries from the last moments \
         before the server stopped. A key written then may be missing or have its old content. A \
         key deleted then may be back.\n",
        dir.display()
    );

    if !readable.is_empty() {
        text += "These lost changes can still be read. Repeat them if you need them:\n";
        readable.iter().take(LISTED_MAX).for_each(|line| text += &format!("  {line}\n"));
    }
    if readable.len() > LISTED_MAX {
        text += &format!("  and {} more\n", readable.len() - LISTED_MAX);
    }
    text + "Entries that cannot be read may be further changes.\n"
}

fn scm_damage_text(scm: &StoppedScm, dir: &Path) -> String {
    let Some(damage) = scm.damage() else { return String::new() };
    let count = scm.lost().map_or("an unknown number of".to_owned(), |count| count.to_string());
    format!(
        "The log of containers in {} cannot be replayed: {damage}.\nIt names no keys. Everything \
         before the damage is kept, and {count} log entries after it are lost. The server makes up \
         for them when it starts. Space of keys that were deleted lately may stay in use for \
         longer. If there are several datanodes, one that missed writes in those last moments \
         counts as complete again, and copies made from it lack data.\n",
        dir.display()
    )
}

fn is_confirmed() -> anyhow::Result<bool> {
    if !std::io::stdin().is_terminal() {
        return Ok(false);
    }
    print!("Type yes to give up what is lost: ");
    std::io::stdout().flush()?;
    let mut answer = String::new();
    std::io::stdin().read_line(&mut answer)?;
    Ok(answer.trim() == "yes")
}
