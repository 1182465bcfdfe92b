//! `ferrozone cluster`: lets another machine join, and replaces the keys that all nodes share.

use std::process::ExitCode;

use admin_api::{CreateJoinToken, RevokeJoinTokens, RotateClusterKey, RotatedClusterKey};
use clap::{Args, Subcommand};
use node::config::Span;
use serde_json::json;

use crate::connection::ConnectionArgs;
use crate::output::print_result;
use crate::show::{count, printable, time};

/// Commands of `ferrozone cluster`.
#[derive(Debug, Subcommand)]
pub(crate) enum ClusterCommand {
    /// Print the command with which another machine joins, or revoke all such tokens.
    Token(TokenArgs),
    /// Replace the cluster key and all certificates of the cluster, as after the theft of a disk.
    RotateKey(RotateKeyArgs),
}

/// Arguments of `ferrozone cluster rotate-key`.
#[derive(Debug, Args)]
pub(crate) struct RotateKeyArgs {
    /// A node that is lost, away or not trusted, by its name or address. It is locked out until it is
    /// started with a new join token. May be repeated.
    #[arg(long, value_name = "NODE", value_delimiter = ',')]
    without: Vec<String>,
    #[command(flatten)]
    connection: ConnectionArgs,
}

/// Arguments of `ferrozone cluster token`.
#[derive(Debug, Args)]
pub(crate) struct TokenArgs {
    /// How long the token is valid. Any number of machines can use it.
    #[arg(long = "for", value_name = "SPAN", default_value = "1h")]
    duration: Span,
    /// Revoke all tokens instead. Nodes that have joined stay, and so does a secret of --peers.
    #[arg(long, conflicts_with = "duration")]
    revoke: bool,
    #[command(flatten)]
    connection: ConnectionArgs,
}

pub(crate) async fn run(command: ClusterCommand) -> anyhow::Result<ExitCode> {
    match command {
        ClusterCommand::Token(args) => token(args).await,
        ClusterCommand::RotateKey(args) => rotate_key(args).await,
    }
}

async fn rotate_key(args: RotateKeyArgs) -> anyhow::Result<ExitCode> {
    let server = args.connection.server()?;
    let rotated = server.admin_client()?.call(RotateClusterKey { without: args.without }).await?;
    print_result(args.connection.json, &rotated, &rotation_text(&rotated))?;
    if let Some(fingerprint) = rotated.fingerprint.and_then(|it| it.parse().ok()) {
        server.pin(fingerprint)?;
    }
    Ok(ExitCode::SUCCESS)
}

fn rotation_text(rotated: &RotatedClusterKey) -> String {
    let RotatedClusterKey { nodes, without, fingerprint, still_known } = rotated;
    let list = |names: &[String]| printable(&names.join(", "));
    let mut text = "The cluster key is replaced. The old key, session tokens and join tokens are \
                    refused.\n"
        .to_owned();
    if let Some(fingerprint) = fingerprint {
        text += &format!(
            "These nodes have it, and new certificates: {}.\nIf you do not know one of them, run \
             this again with --without NODE.\nThe new fingerprint for `ferrozone login` is {}.\n",
            list(nodes),
            printable(fingerprint)
        );
    }
    if !without.is_empty() {
        text += &format!(
            "Locked out: {}. To take a node back, start it with a new token from `ferrozone \
             cluster token`. One with the secret of --peers comes back at its next start.\n",
            list(without)
        );
    }

    text += "\nCopy cluster.json to your safe place again. It opens all backups, and your old copy \
             does not open new ones.\n\nWhoever has a disk from before still knows these secrets. \
             Replace them in this order:\n";
    text.extend(still_known.iter().map(|line| format!("* {}\n", printable(line))));
    text
}

async fn token(args: TokenArgs) -> anyhow::Result<ExitCode> {
    let (api, is_json) = (args.connection.admin_client()?, args.connection.json);
    if args.revoke {
        let revoked = api.call(RevokeJoinTokens {}).await?;
        let text = format!("Revoked {}.\n", count(revoked, "token"));
        print_result(is_json, &json!({ "revoked": revoked }), &text)?;
        return Ok(ExitCode::SUCCESS);
    }

    let new = api.call(CreateJoinToken { valid_s: args.duration.0.as_secs() }).await?;
    let mut text = format!(
        "Run this on each new machine, with its empty directories in place of DISKS:\n\n  \
         ferrozone server DISKS --join {}\n\nUntil {}, this token gives full access to the \
         store.\nThe same line restarts the node later.\n",
        new.token.0,
        time(new.expires_ms)
    );
    text.extend(new.consequences.iter().map(|line| format!("* {line}\n")));
    print_result(is_json, &new, &text)?;
    Ok(ExitCode::SUCCESS)
}
