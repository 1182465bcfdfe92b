//! `ferrozone cluster`: lets another machine join, and replaces the keys that all nodes share.

use std::process::ExitCode;

use admin_api::{CreateJoinToken, RevokeJoinTokens, RotateClusterKey, RotatedClusterKey};
use clap::{Args, Subcommand};
use node::config::Span;
use serde_json::json;

use crate::connection::ConnectionArgs;
use crate::output::print_result;
use crate::show::{count, printable, time};

/// Arguments of `ferrozone cluster`.
#[derive(Debug, Args)]
pub(crate) struct ClusterArgs {
    #[command(flatten)]
    connection: ConnectionArgs,
    #[command(subcommand)]
    command: ClusterCommand,
}

#[derive(Debug, Subcommand)]
enum ClusterCommand {
    /// Create a join token and print the command that adds a node, or revoke all tokens.
    Token(TokenArgs),
    /// Rotate the cluster key and all cluster certificates, for example after a disk is stolen.
    RotateKey(RotateKeyArgs),
}

/// Arguments of `ferrozone cluster rotate-key`.
#[derive(Debug, Args)]
struct RotateKeyArgs {
    /// Exclude a lost, offline or untrusted node, by name or address. It needs a new join token to
    /// return. Can be repeated.
    #[arg(long, value_name = "NODE", value_delimiter = ',')]
    without: Vec<String>,
}

/// Arguments of `ferrozone cluster token`.
#[derive(Debug, Args)]
struct TokenArgs {
    /// How long the token is valid. Any number of machines can use it.
    #[arg(long = "for", value_name = "SPAN", default_value = "1h")]
    duration: Span,
    /// Revoke all join tokens. Existing nodes and the --peers secret are unaffected.
    #[arg(long, conflicts_with = "duration")]
    revoke: bool,
}

pub(crate) async fn run(
    ClusterArgs { connection, command }: ClusterArgs,
) -> anyhow::Result<ExitCode> {
    match command {
        ClusterCommand::Token(args) => token(&connection, args).await,
        ClusterCommand::RotateKey(args) => rotate_key(&connection, args).await,
    }
}

async fn rotate_key(connection: &ConnectionArgs, args: RotateKeyArgs) -> anyhow::Result<ExitCode> {
    let server = connection.server()?;
    let rotated = server.admin_client()?.call(RotateClusterKey { without: args.without }).await?;
    print_result(connection.json, &rotated, &rotation_text(&rotated))?;
    if let Some(fingerprint) = rotated.fingerprint.and_then(|it| it.parse().ok()) {
        server.pin(fingerprint)?;
    }
    Ok(ExitCode::SUCCESS)
}

fn rotation_text(rotated: &RotatedClusterKey) -> String {
    let RotatedClusterKey { nodes, without, fingerprint, still_known } = rotated;
    let list = |names: &[String]| printable(&names.join(", "));
    let mut text =
        "The cluster key is replaced. The old key, session tokens and join tokens are rejected.\n"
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
            "Locked out: {}. To readmit a node, start it with a new token from `ferrozone cluster \
             token`. A node with the secret of --peers rejoins at its next start.\n",
            list(without)
        );
    }

    text += "\nBack up cluster.json again. It decrypts all backups, and your old copy does not \
         decrypt new ones.\n\nAnyone who has an old disk still knows these secrets. Replace them \
         in this order:\n";
    text.extend(still_known.iter().map(|line| format!("* {}\n", printable(line))));
    text
}

async fn token(connection: &ConnectionArgs, args: TokenArgs) -> anyhow::Result<ExitCode> {
    let (api, is_json) = (connection.admin_client()?, connection.json);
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
    text += &format!("\nFingerprint for `ferrozone login`: {}\n", printable(&new.fingerprint));
    print_result(is_json, &new, &text)?;
    Ok(ExitCode::SUCCESS)
}
