//! The server to mirror from: its address and credentials, from the environment or a profile of the
//! aws cli.

use std::collections::HashMap;
use std::path::PathBuf;

use anyhow::{Context, bail};
use clap::Args;
use s3_client::{Credentials, S3Client};

use crate::connection::foreign_s3_client;

/// The server to copy from.
#[derive(Debug, Args)]
pub(super) struct SourceArgs {
    /// URL of the server to copy from. Needs SOURCE_ACCESS_KEY_ID and SOURCE_SECRET_ACCESS_KEY in
    /// the environment, or --source-profile.
    #[arg(long, value_name = "URL", env = "SOURCE_ENDPOINT_URL")]
    source_endpoint: Option<String>,
    /// Profile in ~/.aws with the keys for the server to copy from, and its endpoint_url.
    #[arg(long, value_name = "NAME")]
    source_profile: Option<String>,
    /// Authorities that signed the certificate of the server to copy from [default: the machine's].
    #[arg(long, value_name = "PEM")]
    source_ca: Option<PathBuf>,
}

impl SourceArgs {
    pub(super) fn is_given(&self) -> bool {
        self.source_endpoint.is_some() || self.source_profile.is_some()
    }

    /// Returns a client of the source, and the access key with which it signs.
    pub(super) fn client(&self) -> anyhow::Result<(S3Client, String)> {
        let settings = match &self.source_profile {
            Some(name) => profile(name)?,
            None => environment(),
        };
        let setting = |name: &str| settings.get(name).filter(|value| !value.is_empty()).cloned();

        let (Some(access_key), Some(secret_key)) =
            (setting("aws_access_key_id"), setting("aws_secret_access_key"))
        else {
            bail!(
                "the keys for the source are missing: set SOURCE_ACCESS_KEY_ID and \
                 SOURCE_SECRET_ACCESS_KEY, or name a profile with keys by --source-profile"
            );
        };

        let region = setting("region");
        let amazon =
            || format!("https://s3.{}.amazonaws.com", region.as_deref().unwrap_or("us-east-1"));
        let url = match self.source_endpoint.clone().or_else(|| setting("endpoint_url")) {
            Some(url) => url,
            None if self.source_profile.is_some() => amazon(),
            None => bail!("name the server to copy from by --source-endpoint URL"),
        };

        let mut credentials = Credentials::new(&access_key, secret_key);
        if let Some(token) = setting("aws_session_token") {
            credentials = credentials.with_session_token(token);
        }
        let client = foreign_s3_client(&url, Some(credentials), region, self.source_ca.clone())?;
        Ok((client, access_key))
    }

    /// Returns a client of the same server that does not sign.
    pub(super) fn anonymous_client(&self, source: &S3Client) -> anyhow::Result<S3Client> {
        foreign_s3_client(&source.endpoint().to_string(), None, None, self.source_ca.clone())
    }
}

fn environment() -> HashMap<String, String> {
    let variables = [
        ("aws_access_key_id", "SOURCE_ACCESS_KEY_ID"),
        ("aws_secret_access_key", "SOURCE_SECRET_ACCESS_KEY"),
        ("aws_session_token", "SOURCE_SESSION_TOKEN"),
        ("region", "SOURCE_REGION"),
    ];
    variables
        .into_iter()
        .filter_map(|(name, key)| Some((name.to_owned(), std::env::var(key).ok()?)))
        .collect()
}

/// Returns the settings of a profile in the two files of the aws cli.
fn profile(name: &str) -> anyhow::Result<HashMap<String, String>> {
    let mut settings = HashMap::new();
    let home = std::env::var_os("HOME").map(PathBuf::from).unwrap_or_default();
    for (variable, file) in
        [("AWS_CONFIG_FILE", "config"), ("AWS_SHARED_CREDENTIALS_FILE", "credentials")]
    {
        let path =
            std::env::var_os(variable).map_or_else(|| home.join(".aws").join(file), PathBuf::from);
        match std::fs::read_to_string(&path) {
            Ok(text) => settings.extend(section(&text, name)),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
            Err(error) => return Err(error).with_context(|| format!("read {}", path.display())),
        }
    }

    match settings.is_empty() {
        true => bail!("there is no profile {name:?} in ~/.aws/config or ~/.aws/credentials"),
        false => Ok(settings),
    }
}

/// Returns the settings in `[name]` or `[profile name]`. Indented lines belong to a setting that is
/// not needed here.
fn section(text: &str, name: &str) -> HashMap<String, String> {
    let mut is_in = false;
    let mut settings = HashMap::new();
    for line in text.lines() {
        if let Some(header) = line.trim().strip_prefix('[').and_then(|line| line.strip_suffix(']'))
        {
            let header = header.trim();
            is_in = header.strip_prefix("profile ").map_or(header, str::trim) == name;
        } else if let (true, Some((key, value))) = (is_in, line.split_once('='))
            && !line.starts_with([' ', '\t', '#', ';'])
        {
            settings.insert(key.trim().to_owned(), value.trim().to_owned());
        }
    }
    settings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_profile_has_only_its_own_settings() {
        let text = "[default]\nregion = a\n[profile old]\n# region = b\nregion=c\ns3 =\n    \
                    region = d\nendpoint_url = http://x?a=b\n[other]\nkey = e\n";
        let found = section(text, "old");
        assert_eq!(
            (found["region"].as_str(), found["endpoint_url"].as_str()),
            ("c", "http://x?a=b")
        );
        assert!(!found.contains_key("key") && section(text, "ol").is_empty());
        assert_eq!(section(text, "other")["key"], "e");
    }
}
