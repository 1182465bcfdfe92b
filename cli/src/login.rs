//! `ferrozone login` and `ferrozone logout`: save and forget a profile.
//!
//! Invariants:
//! * A profile is saved only after the server has accepted its access key.
//! * The secret is never an argument, because other users can see those.
//!
//! Not here: where profiles are kept, and which one a command uses (`connection`).

use std::io::{BufRead, IsTerminal, Read};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use admin_api::{GetStatus, Refusal};
use anyhow::Context;
use clap::Args;
use http_client::Endpoint;
use node::config::Admin;
use serde_json::json;
use tokio::time::timeout;
use wire::join::Fingerprint;
use wire::om::Secret;

use crate::connection::profile::Profile;
use crate::connection::variables::variable;
use crate::connection::{Server, has_one_candidate};
use crate::output::{not_found, print_result, usage};

/// Maximum length of a line that is read from standard input, in bytes.
const LINE_BYTES_MAX: u64 = 4096;

/// How long an admin port that was not named gets to answer. A firewall may hide it.
const GUESS_TIMEOUT: Duration = Duration::from_secs(3);

/// Arguments of `ferrozone login`.
#[derive(Debug, Args)]
pub(crate) struct LoginArgs {
    /// URL of the server's S3.
    url: Endpoint,
    /// Name of the profile [default: the server's host].
    #[arg(long)]
    name: Option<String>,
    /// URL of a node's admin port, which `status` and `admin` need [default: the port after that of
    /// S3, if it answers].
    #[arg(long, value_name = "URL")]
    admin: Option<Endpoint>,
    /// The fingerprint of a cluster's certificate, as its nodes print it at their start.
    #[arg(long, value_name = "SHA256")]
    fingerprint: Option<Fingerprint>,
    /// The access key. Its secret is asked for, or read from standard input [default: both are
    /// asked for. Scripts can set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY].
    #[arg(long, value_name = "ID")]
    access_key: Option<String>,
    /// The server's region, if it accepts no other.
    #[arg(long, env = "AWS_REGION")]
    region: Option<String>,
    /// Authorities that signed the server's certificate [default: the machine's].
    #[arg(long, value_name = "PEM", env = "AWS_CA_BUNDLE")]
    ca: Option<PathBuf>,
    /// Print the result or the error as JSON.
    #[arg(long)]
    json: bool,
}

/// Arguments of `ferrozone logout`.
#[derive(Debug, Args)]
pub(crate) struct LogoutArgs {
    /// Name of the profile.
    name: String,
    /// Print the result or the error as JSON.
    #[arg(long)]
    json: bool,
}

/// Tries an access key at a server, and saves both as a profile.
pub(crate) async fn login(args: LoginArgs) -> anyhow::Result<ExitCode> {
    // Scripts that name the profile must not reach another server by accident.
    let (name, url) = (args.name.as_deref().unwrap_or(args.url.host()), args.url.to_string());
    Profile::file(name)?;
    let former = Profile::saved(name)?;
    if let Some(other) =
        former.as_ref().and_then(|it| it.endpoint.as_ref()).filter(|it| **it != url)
    {
        return Err(Refusal::conflict(format!(
            "the profile {name} is for {other}: give another --name, or run `ferrozone logout \
             {name}`"
        ))
        .into());
    }

    // A login that only brings a new access key keeps the rest.
    let (admin, region, ca, pinned) =
        former.map(|it| (it.admin, it.region, it.ca, it.fingerprint)).unwrap_or_default();
    let (access_key, secret_key, session_token) = credentials(args.access_key)?;
    let mut profile = Profile {
        fingerprint: args.fingerprint.or(pinned),
        endpoint: Some(url.clone()),
        admin: args.admin.map(|url| url.to_string()).or(admin),
        region: args.region.or(region).or_else(|| variable("AWS_DEFAULT_REGION")),
        ca: args.ca.map(std::path::absolute).transpose()?.or(ca),
        access_key,
        secret_key: Secret(secret_key),
        session_token: session_token.map(Secret),
    };
    let next_port = next_port(&args.url, profile.fingerprint.is_some());
    if profile.fingerprint.is_some()
        && !profile.admin.get_or_insert(next_port.clone()).starts_with("https:")
    {
        return Err(usage("--fingerprint needs an --admin URL with https"));
    }
    verify(&Server::of_profile(profile.clone())).await.context("nothing was saved")?;
    if profile.admin.is_none() {
        let guess = Profile { admin: Some(next_port), ..profile.clone() };
        if let Ok(Ok(())) = timeout(GUESS_TIMEOUT, verify(&Server::of_profile(guess.clone()))).await
        {
            profile = guess;
        }
    }
    let file = profile.save(name)?;

    let flag = if has_one_candidate() { String::new() } else { format!(" --profile {name}") };
    let mut text = format!(
        "Saved the profile {name} with the access key {} in {}.\nTry: ferrozone ls{flag}\n",
        profile.access_key,
        file.display()
    );
    if profile.admin.is_none() {
        text += "For `status` and `admin`, log in again with --admin URL or --fingerprint.\n";
    }
    let result = json!({"name": name, "endpoint": url, "admin": profile.admin});
    print_result(args.json, &result, &text)?;
    Ok(ExitCode::SUCCESS)
}

/// Returns where the admin port is unless the operator has moved it.
fn next_port(s3: &Endpoint, needs_tls: bool) -> String {
    let scheme = if needs_tls || s3.is_https() { "https" } else { "http" };
    let host =
        if s3.host().contains(':') { format!("[{}]", s3.host()) } else { s3.host().to_owned() };
    let port = if s3.port() < 1024 {
        Admin::default().address.port()
    } else {
        s3.port().saturating_add(1)
    };
    format!("{scheme}://{host}:{port}")
}

/// Returns the access key, its secret and its session token.
fn credentials(given: Option<String>) -> anyhow::Result<(String, String, Option<String>)> {
    let id = match (given, variable("AWS_ACCESS_KEY_ID"), variable("AWS_SECRET_ACCESS_KEY")) {
        (Some(id), ..) => id,
        (None, Some(id), Some(secret)) if !std::io::stdin().is_terminal() => {
            return Ok((id, secret, variable("AWS_SESSION_TOKEN")));
        }
        _ => ask("Access key", false)?,
    };
    Ok((id, ask("Secret key", true)?, None))
}

/// Reads a line from the person at the terminal, or else from standard input.
fn ask(what: &str, is_secret: bool) -> anyhow::Result<String> {
    let (input, mut line) = (std::io::stdin(), String::new());
    if input.is_terminal() {
        eprint!("{what}: ");
    }
    if input.is_terminal() && is_secret {
        line = console::Term::stderr().read_secure_line()?;
    } else {
        input.lock().take(LINE_BYTES_MAX).read_line(&mut line)?;
    }

    match line.trim_end_matches(['\r', '\n']) {
        "" => Err(usage(format!("no {} was given", what.to_lowercase()))),
        line => Ok(line.to_owned()),
    }
}

/// Fails unless each port knows the access key. It need not be allowed anything.
async fn verify(server: &Server) -> anyhow::Result<()> {
    if let Err(error) = server.s3_client()?.list_buckets().await
        && error.s3().is_none_or(|response| response.code != "AccessDenied")
    {
        return Err(error.into());
    }
    if server.known_admin_url().is_some()
        && let Err(refusal) = server.admin_client()?.call(GetStatus {}).await
        && refusal.code != "forbidden"
    {
        return Err(refusal).context("try the admin port");
    }
    Ok(())
}

/// Deletes a saved profile.
pub(crate) fn logout(LogoutArgs { name, json }: &LogoutArgs) -> anyhow::Result<ExitCode> {
    let file = Profile::file(name)?;
    match std::fs::remove_file(&file) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            return Err(not_found(format!("`ferrozone login` has saved no profile {name}")));
        }
        outcome => outcome.with_context(|| format!("remove {}", file.display()))?,
    }

    let text = format!("Deleted the profile {name}. Its access key still works at the server.\n");
    print_result(*json, &json!({ "name": name }), &text)?;
    Ok(ExitCode::SUCCESS)
}
