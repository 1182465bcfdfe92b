//! `ferrozone env`: prints settings for clients of a local server or of a profile.

use clap::{Args, ValueEnum};
use node::Endpoints;
use node::identity::Credentials;

use crate::connection::ConnectionArgs;
use crate::connection::profile::Profile;
use crate::output::print;
use crate::show::quoted;

/// Arguments of `ferrozone env`.
#[derive(Debug, Args)]
pub(crate) struct EnvArgs {
    /// Output format of the client settings.
    #[arg(long, value_enum, default_value = "sh")]
    format: Format,
    #[command(flatten)]
    connection: ConnectionArgs,
}

/// The program that the settings are for.
#[derive(Debug, Clone, Copy, ValueEnum)]
pub(crate) enum Format {
    /// Export lines for a shell: eval "$(ferrozone env)".
    Sh,
    /// One JSON object.
    Json,
    /// A profile for ~/.aws/config.
    Aws,
    /// A remote for rclone.conf.
    Rclone,
}

/// Prints the settings.
pub(crate) fn run(args: &EnvArgs) -> anyhow::Result<()> {
    let connection = &args.connection;
    let server = connection.server_for_settings()?;
    server.s3_url()?;
    let credentials = match server.profile() {
        Some(profile) => Credentials {
            access_key: profile.access_key.clone(),
            secret_key: profile.secret_key.0.clone(),
        },
        None => server.root_credentials()?,
    };

    let format = if connection.json { Format::Json } else { args.format };
    // Clients would prefer the first to the exported URL, and send the second with the new key.
    for name in ["AWS_ENDPOINT_URL_S3", "AWS_SESSION_TOKEN"] {
        if matches!(format, Format::Sh) && std::env::var_os(name).is_some() {
            print(&format!("unset {name}\n"))?;
        }
    }
    // Clients would trust the previous profile's CA for this server. A bundle that the user has set
    // stays, because this server's certificate may need it.
    if matches!(format, Format::Sh) && Profile::is_ca_exported() {
        print("unset AWS_CA_BUNDLE\n")?;
    }

    let text = settings(format, &credentials, &server.endpoints());
    print(&server.profile().map_or(text.clone(), |profile| with_session(text, format, profile)))
}

/// Adds a profile's session token and CA, if it has them.
fn with_session(mut text: String, format: Format, profile: &Profile) -> String {
    let token = profile.session_token.as_ref().map(|token| token.0.clone());
    let ca = profile.ca.as_ref().map(|file| file.display().to_string());
    for (value, variable, aws, plain) in [
        (token, "AWS_SESSION_TOKEN", "aws_session_token", "session_token"),
        (ca, "AWS_CA_BUNDLE", "ca_bundle", "ca"),
    ] {
        let Some(value) = value else { continue };
        match format {
            Format::Sh => text += &format!("export {variable}={}\n", quoted(&value)),
            Format::Aws => text += &format!("{aws} = {value}\n"),
            // rclone accepts a CA only as a command-line option.
            Format::Rclone if plain == "ca" => {
                text += &format!("# Add --ca-cert {}\n", quoted(&value))
            }
            Format::Rclone => text += &format!("{plain} = {value}\n"),
            Format::Json => {
                let mut object: serde_json::Value = serde_json::from_str(&text).unwrap_or_default();
                object[plain] = value.into();
                text = format!("{object}\n");
            }
        }
    }
    text
}

/// Returns the settings. Those whose value is not known are left out.
pub(crate) fn settings(format: Format, credentials: &Credentials, endpoints: &Endpoints) -> String {
    let Credentials { access_key, secret_key } = credentials;
    let Endpoints { s3, region, .. } = endpoints;

    let text = match format {
        Format::Sh => format!(
            "export AWS_ENDPOINT_URL={}\nexport S3_ENDPOINT_URL={}\nexport AWS_ACCESS_KEY_ID={}\n\
             export AWS_SECRET_ACCESS_KEY={}\nexport AWS_DEFAULT_REGION={}\nexport \
             AWS_REGION={}\n",
            quoted(s3),
            // s5cmd reads this one.
            quoted(s3),
            quoted(access_key),
            quoted(secret_key),
            quoted(region),
            quoted(region)
        ),
        Format::Json => {
            let object = serde_json::json!({
                "endpoint": s3, "admin": endpoints.admin, "region": region,
                "access_key": access_key, "secret_key": secret_key,
            });
            format!("{object}\n")
        }
        Format::Aws => format!(
            "[profile ferrozone]\nregion = {region}\nendpoint_url = {s3}\naws_access_key_id = \
             {access_key}\naws_secret_access_key = {secret_key}\ns3 =\n    addressing_style = \
             path\n"
        ),
        Format::Rclone => format!(
            "[ferrozone]\ntype = s3\nprovider = Other\nendpoint = {s3}\nregion = {region}\n\
             access_key_id = {access_key}\nsecret_access_key = {secret_key}\nforce_path_style = \
             true\n"
        ),
    };
    let is_unknown = |line: &str| line.ends_with("_URL=\n") || line.ends_with(" = \n");
    text.split_inclusive('\n').filter(|line| !is_unknown(line)).collect()
}
