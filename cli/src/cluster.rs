//! `ferrozone cluster token`: prints the command with which another machine joins.

use std::process::ExitCode;

use admin_api::{CreateJoinToken, RevokeJoinTokens};
use clap::{Args, Subcommand};
use node::config::Span;
use serde_json::json;

use crate::connection::ConnectionArgs;
use crate::output::print_result;
use crate::show::{count, time};

/// Commands of `ferrozone cluster`.
#[derive(Debug, Subcommand)]
pub(crate) enum ClusterCommand {
    /// Print the command with which another machine joins, or revoke all such tokens.
    Token(TokenArgs),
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

pub(crate) async fn run(ClusterCommand::Token(args): ClusterCommand) -> anyhow::Result<ExitCode> {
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
