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

use admin_api::{ErrorResponse, GetStatus};
use anyhow::Context;
use clap::Args;
use http_client::Endpoint;
use node::config::Admin;
use serde_json::json;
use tokio::time::timeout;
use wire::cluster::join::Fingerprint;
use wire::om::Secret;

use crate::connection::profile::Profile;
use crate::connection::variables::secret_variable;
use crate::connection::variables::variable;
use crate::connection::{Server, has_one_candidate};
use crate::output::{not_found, print_result, usage};
use crate::show::table;

/// Maximum length of a line that is read from standard input, in bytes.
const LINE_BYTES_MAX: u64 = 4096;

/// How long an admin port that was not named gets to answer. A firewall may hide it.
const GUESS_TIMEOUT: Duration = Duration::from_secs(3);

/// Arguments of `ferrozone login`.
#[derive(Debug, Args)]
pub(crate) struct LoginArgs {
    /// The server's S3 endpoint, such as `https://s3.example.com`.
    #[arg(required_unless_present_any = ["list", "default", "no_default"])]
    url: Option<Endpoint>,
    /// List the saved profiles.
    #[arg(long, conflicts_with_all = ["url", "name", "default", "no_default"])]
    list: bool,
    /// Use this profile when nothing else specifies a server. Without a URL, --name selects a saved
    /// profile.
    #[arg(long)]
    default: bool,
    /// Remove the default, and keep all profiles.
    #[arg(long, conflicts_with_all = ["url", "name", "default"])]
    no_default: bool,
    /// Name of the profile [default: the server's host].
    #[arg(long)]
    name: Option<String>,
    /// The URL of a node's admin port, for administrative commands [default: the S3 port plus one,
    /// if it responds].
    #[arg(long, value_name = "URL")]
    admin: Option<Endpoint>,
    /// The fingerprint of a cluster's CA, as `ferrozone cluster token` and `status --json` print it.
    #[arg(long, value_name = "SHA256")]
    fingerprint: Option<Fingerprint>,
    /// The access key id. The secret is prompted for, or read from standard input [default: prompt
    /// for both. Scripts can set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY].
    #[arg(long, value_name = "ID")]
    access_key: Option<String>,
    /// The region, if the server requires a specific one.
    #[arg(long, env = "AWS_REGION")]
    region: Option<String>,
    /// CA certificates for verifying the server [default: the system trust store].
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

pub(crate) async fn login(mut args: LoginArgs) -> anyhow::Result<ExitCode> {
    match args.url.take() {
        Some(url) => save(&url, args).await?,
        None if args.list => list(args.json)?,
        None if args.no_default => {
            Profile::set_default(None)?;
            print_result(args.json, &json!({ "default": null }), "There is no default profile.\n")?;
        }
        None => {
            let name = args.name.ok_or_else(|| usage("--default requires a URL or --name NAME"))?;
            Profile::saved(&name)?.ok_or_else(|| no_such_profile(&name))?;
            Profile::set_default(Some(&name))?;
            let text = format!("The default profile is {name}.\n");
            print_result(args.json, &json!({ "default": name }), &text)?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn no_such_profile(name: &str) -> anyhow::Error {
    not_found(format!("there is no profile {name}. To list them, run: ferrozone login --list"))
}

/// Prints the saved profiles without their secrets.
fn list(is_json: bool) -> anyhow::Result<()> {
    let default = Profile::default_name();
    let (mut entries, mut rows) = (Vec::new(), Vec::new());
    for name in Profile::saved_names() {
        let Some(Profile { endpoint, admin, access_key, .. }) = Profile::saved(&name)? else {
            continue;
        };
        let is_default = default.as_ref() == Some(&name);
        entries.push(json!({
            "name": name, "endpoint": endpoint, "admin": admin, "access_key": access_key,
            "is_default": is_default,
        }));
        let mark = if is_default { "yes" } else { "" }.to_owned();
        rows.push(vec![name, endpoint.unwrap_or_default(), access_key, mark]);
    }
    print_result(is_json, &entries, &table(&["profile", "endpoint", "access key", "default"], rows))
}

/// Verifies an access key with a server, and saves both as a profile.
async fn save(endpoint: &Endpoint, args: LoginArgs) -> anyhow::Result<()> {
    // Scripts that name the profile must not reach another server by accident.
    let (name, url) = (args.name.as_deref().unwrap_or(endpoint.host()), endpoint.to_string());
    Profile::file(name)?;
    let former = Profile::saved(name)?;
    if let Some(other) =
        former.as_ref().and_then(|it| it.endpoint.as_ref()).filter(|it| **it != url)
    {
        return Err(ErrorResponse::conflict(format!(
            "the profile {name} is for {other}: choose another --name, or run `ferrozone logout \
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
        nodes: Vec::new(),
        is_virtual_hosted: false,
    };
    let next_port = next_port(endpoint, profile.fingerprint.is_some());
    if profile.fingerprint.is_some()
        && !profile.admin.get_or_insert(next_port.clone()).starts_with("https:")
    {
        return Err(usage("--fingerprint needs an --admin URL with https"));
    }
    profile = verify(profile).await.context("nothing was saved")?;
    if profile.admin.is_none() {
        let guess = Profile { admin: Some(next_port), ..profile.clone() };
        if let Ok(Ok(guess)) = timeout(GUESS_TIMEOUT, verify(guess)).await {
            profile = guess;
        }
    }
    let file = profile.save(name)?;

    if args.default {
        Profile::set_default(Some(name))?;
    }

    let is_default = Profile::default_name().as_deref() == Some(name);
    let flag = if is_default || has_one_candidate() {
        String::new()
    } else {
        format!(" --profile {name}")
    };
    let mut text = format!(
        "Saved the profile {name} with the access key {} in {}.\nTry: ferrozone ls{flag}\n",
        profile.access_key,
        file.display()
    );
    if profile.admin.is_none() {
        text += "For `status` and `admin`, log in again with --admin URL or --fingerprint.\n";
    }
    let result = json!({"name": name, "endpoint": url, "admin": profile.admin});
    print_result(args.json, &result, &text)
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
    let id = match (
        given,
        secret_variable("AWS_ACCESS_KEY_ID"),
        secret_variable("AWS_SECRET_ACCESS_KEY"),
    ) {
        (Some(id), ..) => id,
        (None, Some(id), Some(secret)) if !std::io::stdin().is_terminal() => {
            return Ok((id, secret, secret_variable("AWS_SESSION_TOKEN")));
        }
        _ => prompt("Access key", false)?,
    };
    Ok((id, prompt("Secret key", true)?, None))
}

/// Reads a line from the person at the terminal, or else from standard input.
fn prompt(what: &str, is_secret: bool) -> anyhow::Result<String> {
    let (input, mut line) = (std::io::stdin(), String::new());
    if input.is_terminal() {
        eprint!("{what}: ");
    }
    if input.is_terminal() && is_secret {
        line = console::Term::stderr().read_secure_line()?;
    } else {
        input.lock().take(LINE_BYTES_MAX).read_line(&mut line)?;
    }

    match platform::user_file::trim_secret(&line) {
        "" => Err(usage(format!("no {} was given", what.to_lowercase()))),
        line => Ok(line.to_owned()),
    }
}

/// Fails unless each port knows the access key. It need not have any permissions. Returns the
/// profile with the cluster's nodes, if the key may read the status.
async fn verify(mut profile: Profile) -> anyhow::Result<Profile> {
    let server = Server::of_profile(profile.clone());
    if let Err(error) = server.s3_client()?.list_buckets().await
        && error.s3().is_none_or(|response| response.code != "AccessDenied")
    {
        return Err(error.into());
    }
    if server.known_admin_url().is_some() {
        match server.admin_client()?.call(GetStatus {}).await {
            Ok(status) => _ = profile.remember_nodes(&status.nodes),
            Err(refusal) if refusal.code == "forbidden" => {}
            Err(refusal) => return Err(refusal).context("connect to the admin port"),
        }
    }
    Ok(profile)
}

/// Deletes a saved profile.
pub(crate) fn logout(LogoutArgs { name, json }: &LogoutArgs) -> anyhow::Result<ExitCode> {
    let file = Profile::file(name)?;
    match std::fs::remove_file(&file) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            return Err(no_such_profile(name));
        }
        outcome => outcome.with_context(|| format!("remove {}", file.display()))?,
    }
    if Profile::default_name().as_ref() == Some(name) {
        Profile::set_default(None)?;
    }

    let text = format!("Deleted the profile {name}. Its access key still works at the server.\n");
    print_result(*json, &json!({ "name": name }), &text)?;
    Ok(ExitCode::SUCCESS)
}
