//! The configuration: an optional TOML file, overridden by the environment and then by flags. For
//! example, `FERROZONE_OM__DELETE_GRACE=10s` sets `om.delete_grace`.
//!
//! The module `keys` lists every configuration key. An unknown key is an error that suggests the
//! closest known one, so that a typo does not silently leave a default in place. Variables
//! with `__` in their name are read as keys, and `variables` checks the others.
//!
//! Relative paths in a file are resolved against the file's directory, so that a node's directory
//! can be moved as a unit.

mod disks;
mod effective;
mod keys;
mod load;
mod minio;
mod minio_targets;
#[cfg(test)]
mod reference;
mod removed;
mod roles;
mod sections;
mod units;
mod validate;
mod variables;

pub(crate) use disks::{BEFORE_UPGRADE, DATANODE_NAME, STORE_NAMES};
pub(crate) use minio::ADMIN_PORT as MINIO_ADMIN_PORT;
pub use minio::STORE_ON_MINIO_DRIVE;
pub use minio_targets::MinioEvents;
pub(crate) use removed::CLUSTER_FROM_FILES_ADVICE;
pub use roles::{Group, Role};
pub use sections::{
    Admin, Backup, ClusterFiles, Compat, Config, Console, Datanode, Internal, Node, OidcIssuer, Om,
    S3, Scm, Secret, Vault,
};
pub use units::{Size, Span, parse_calendar_span, parse_switch, parse_switch_variable};
pub use variables::{DISKS_VARIABLE, METADATA_DIRS_VARIABLE, reject_unknown_variables};

#[cfg(test)]
mod tests {
    use std::path::PathBuf;
    use std::time::Duration;

    use super::keys::{KEYS, TEST_KEYS};
    use super::*;

    fn load(text: &str, environment: &[(&str, &str)]) -> anyhow::Result<Config> {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("node.toml");
        std::fs::write(&file, text).unwrap();
        let environment =
            environment.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        Config::load(Some(&file), environment)
    }

    #[test]
    fn every_key_is_documented_and_every_documented_key_exists() {
        let mut config = Config::default();
        let path = Some(PathBuf::from("p"));
        for option in [
            &mut config.cluster.key_file,
            &mut config.cluster.marker_dir,
            &mut config.cluster.credentials_file,
            &mut config.s3.certificate,
            &mut config.s3.key,
            &mut config.s3.access_log,
            &mut config.vault.token_file,
            &mut config.vault.ca,
            &mut config.admin.certificate,
            &mut config.admin.key,
            &mut config.admin.metrics_token_file,
            &mut config.console.certificate,
            &mut config.console.key,
            &mut config.console.oidc_client_secret_file,
            &mut config.backup.dir,
        ] {
            option.clone_from(&path);
        }

        config.admin.metrics_token = Some(Secret("t".into()));
        config.console.address = Some(config.s3.address);
        config.node.listen = Some(config.s3.address.ip());
        config.s3.body_memory = Some(config.s3.block_size);
        config.console.url = Some("u".into());
        config.console.s3_url = Some("u".into());
        config.console.oidc_issuer = Some("u".into());
        config.console.oidc_client_id = Some("c".into());
        config.console.oidc_redirect_url = Some("u".into());
        config.oidc_issuers.push(OidcIssuer {
            url: "u".into(),
            ca: path.clone(),
            keys_file: path,
            all_accounts: false,
        });
        config.vault.address = Some("u".into());
        config.om.stale_upload_expiry = Some("1d".parse().unwrap());

        let table = toml::Table::try_from(&config).unwrap();
        let mut seen = Vec::new();
        for (name, value) in &table {
            match value {
                toml::Value::Table(section) => {
                    seen.extend(section.keys().map(|key| format!("{name}.{key}")))
                }
                toml::Value::Array(items) if items.first().is_some_and(toml::Value::is_table) => {
                    seen.extend(
                        items[0].as_table().unwrap().keys().map(|key| format!("{name}.{key}")),
                    );
                }
                _ => seen.push(name.clone()),
            }
        }

        let mut documented: Vec<String> =
            KEYS.iter().chain(TEST_KEYS).map(|key| (*key).to_owned()).collect();
        documented.sort();
        seen.sort();
        assert_eq!(seen, documented);
    }

    #[test]
    fn unknown_key_names_the_nearest() {
        let error = format!("{:#}", load("[om]\ndelete_grase = \"1h\"", &[]).unwrap_err());
        assert!(
            error.contains("unknown key `om.delete_grase`; did you mean `om.delete_grace`?"),
            "{error}"
        );
        let error = format!("{:#}", load("bucket = []", &[]).unwrap_err());
        assert!(error.contains("did you mean `buckets`?"), "{error}");
        let error = format!("{:#}", load("", &[("FERROZONE_S3__REGIN", "x")]).unwrap_err());
        assert!(error.contains("did you mean `s3.region`?"), "{error}");
    }

    #[test]
    fn environment_overrides_file() {
        let text = "[om]\ndelete_grace = \"2h\"\n[s3]\nregion = \"file\"";
        let environment = [
            ("FERROZONE_S3__REGION", "env"),
            ("FERROZONE_S3__STRICT_REGION", "true"),
            ("FERROZONE_SCM__CONTAINER_SIZE", "16MiB"),
            ("FERROZONE_ROOT_USER", "not a key"),
        ];

        let config = load(text, &environment).unwrap();
        assert_eq!(config.om.delete_grace.0, Duration::from_secs(7200));
        assert_eq!((config.s3.region.as_str(), config.s3.strict_region), ("env", true));
        assert_eq!(config.scm.container_size, Size(16 << 20));
    }

    #[test]
    fn text_from_the_environment_may_look_like_a_number_or_a_boolean() {
        let environment = [
            ("FERROZONE_NODE__NAME", "17"),
            ("FERROZONE_NODE__RACK", "true"),
            ("FERROZONE_BACKUP__DIR", "0x10"),
            ("FERROZONE_S3__REGION", "\"quoted\""),
            ("FERROZONE_S3__CONNECTIONS_MAX", "17"),
        ];
        let config = load("", &environment).unwrap();

        assert_eq!((config.node.name.as_str(), config.node.rack.as_str()), ("17", "true"));
        assert!(config.backup.dir.unwrap().ends_with("0x10"));
        assert_eq!((config.s3.region.as_str(), config.s3.connections_max), ("quoted", 17));

        let error =
            format!("{:#}", load("", &[("FERROZONE_S3__CONNECTIONS_MAX", "-1")]).unwrap_err());
        assert!(error.contains("-1"), "{error}");
    }

    #[test]
    fn removed_settings_are_rejected_with_the_way_forward() {
        let rejection = |text, environment| format!("{:#}", load(text, environment).unwrap_err());

        assert!(rejection("[[meta]]\nname = \"m\"", &[]).contains("`ferrozone mirror`"));
        assert!(rejection("[internal]\ntls = true", &[]).contains("`ferrozone mirror`"));
        let replication = rejection("", &[("FERROZONE_OM__REPLICATION", "three")]);
        assert!(replication.contains("`om.replication` was removed"), "{replication}");
    }

    #[test]
    fn nonsense_is_refused_with_the_way_to_write_it() {
        for (text, part) in [
            ("[om]\ndelete_grace = \"soon\"", "such as 500ms"),
            ("[om]\ndelete_grace = 10", "10 has no unit"),
            ("[om]\ncache = \"much\"", "is not a size"),
            ("[om]\nlifecycle_day = \"25h\"", "it must be 24h"),
            ("[scm]\ncontainer_size = \"1KiB\"", "must be 4MiB to 16GiB"),
            (
                "[s3]\ndomains = [\"s3.a.test\"]\nwebsite_domains = [\"A.test\"]",
                "all names under A.test are websites",
            ),
            ("[s3]\nsingle_replica_classes = [\"GLACIER\"]", "there is no class GLACIER"),
            ("[console]\ns3_url = \"s3.example.com\"", "the form https://s3.example.com"),
            ("[console]\ns3_url = \"https://a.test/s3\"", "without a path"),
            ("[console]\nurl = \"console.test\"", "the form https://console.example.com"),
            ("[s3]\ncors_origins = [\"*.*\"]", "at most one *"),
            ("[console]\noidc_client_id = \"c\"", "set all of console.oidc_issuer"),
            ("[console]\noidc_session_duration = \"13h\"", "must be 15m to 12h"),
        ] {
            let error = format!("{:#}", load(text, &[]).unwrap_err());
            assert!(error.contains(part), "{error}");
        }
    }
}
