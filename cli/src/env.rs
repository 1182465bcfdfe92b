//! `ferrozone env`: prints settings for clients of the server in a data directory.

use std::path::PathBuf;

use clap::{Args, ValueEnum};
use node::Endpoints;
use node::identity::Credentials;

use crate::connection::ConnectionArgs;
use crate::output::print;
use crate::show::quoted;

/// Arguments of `ferrozone env`.
#[derive(Debug, Args)]
pub(crate) struct EnvArgs {
    /// The former spelling of --data-dir.
    #[arg(hide = true, conflicts_with = "data_dir")]
    directory: Option<PathBuf>,
    /// Program to print the settings for.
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
    let mut connection = args.connection.clone();
    connection.data_dir = connection.data_dir.or_else(|| args.directory.clone());
    let server = connection.local_server()?;
    server.s3_url()?;
    let credentials = server.root_credentials()?;

    let format = if connection.json { Format::Json } else { args.format };
    // Clients would prefer this variable to the one that is exported.
    if matches!(format, Format::Sh) && std::env::var_os("AWS_ENDPOINT_URL_S3").is_some() {
        print("unset AWS_ENDPOINT_URL_S3\n")?;
    }
    print(&settings(format, &credentials, &server.endpoints()))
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
