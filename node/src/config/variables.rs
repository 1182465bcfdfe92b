//! The server's environment variables that are not keys of a section, and the rejection of unknown
//! ones.
//!
//! An ignored variable leaves a default in place without a word: a misspelt token leaves the
//! metrics open. So a server accepts a name that starts with `FERROZONE_` only if it obeys it, if
//! only other commands read it, or if Kubernetes has injected it.

use std::path::PathBuf;

use anyhow::{Context, bail, ensure};

use super::keys::KEYS;

/// Prefix of all variables of this program.
pub(super) const PREFIX: &str = "FERROZONE_";
/// The variable of the key `disks`.
pub const DISKS_VARIABLE: &str = "FERROZONE_DISKS";
/// The variable of the key `metadata_dirs`.
pub const METADATA_DIRS_VARIABLE: &str = "FERROZONE_METADATA_DIRS";

/// The variables that this crate and those below it read, apart from keys.
const OWN: [&str; 5] = [
    "FERROZONE_ROOT_USER",
    "FERROZONE_ROOT_USER_FILE",
    "FERROZONE_ROOT_PASSWORD",
    "FERROZONE_ROOT_PASSWORD_FILE",
    wire::failpoint::VARIABLE,
];

/// Fails if a variable starts with `FERROZONE_` and has no meaning. `accepted` has the names that
/// the caller knows. Names with `__` are checked when the configuration is loaded.
///
/// # Errors
/// With each such name and the closest valid one. Values are never shown, because they may be
/// secrets.
pub fn reject_unknown_variables(
    environment: &[(String, String)],
    accepted: &[&str],
) -> anyhow::Result<()> {
    let keys = KEYS.iter().filter(|key| !key.starts_with("oidc_issuers."));
    let of_keys = keys.map(|key| format!("{PREFIX}{}", key.to_uppercase().replace('.', "__")));
    let others = OWN.iter().chain(accepted).map(|name| (*name).to_owned());
    let known = Vec::from_iter(of_keys.chain(others));

    let mut unknown = Vec::new();
    for (name, value) in environment {
        let is_valid = name.contains("__") || known.contains(name) || is_service_link(name, value);
        if name.starts_with(PREFIX) && !is_valid {
            let upper = name.to_uppercase();
            let nearest = known.iter().min_by_key(|it| strsim::damerau_levenshtein(it, &upper));
            unknown.extend(nearest.map(|nearest| format!("{name} (did you mean {nearest}?)")));
        }
    }
    ensure!(
        unknown.is_empty(),
        "unknown environment variable {}. Nothing was changed. Correct or unset it \
         (docs/reference/configuration.md)",
        unknown.join(", ")
    );
    Ok(())
}

/// Returns whether Kubernetes sets this variable in every pod of a namespace, to describe a Service
/// whose name starts with `ferrozone`.
pub(super) fn is_service_link(name: &str, value: &str) -> bool {
    let is_port = |text: &str| text.parse::<u16>().is_ok();
    let words = Vec::from_iter(name.split('_'));
    match words[..] {
        [.., "SERVICE", "HOST" | "PORT"] => true,
        [.., "PORT", port, "TCP" | "UDP" | "SCTP"]
        | [.., "PORT", port, "TCP" | "UDP" | "SCTP", "PROTO" | "PORT" | "ADDR"] => is_port(port),
        _ if name.contains("_SERVICE_PORT_") && is_port(value) => true,
        // A plain number is a user's attempt to choose a port.
        [.., "PORT"] => ["tcp://", "udp://", "sctp://"].iter().any(|it| value.starts_with(it)),
        _ => false,
    }
}

/// Returns the directories in a variable, or none if it is unset or empty. The value is a TOML
/// array, or a list with commas or spaces.
pub(super) fn directories_in(
    environment: &[(String, String)],
    name: &str,
) -> anyhow::Result<Vec<PathBuf>> {
    let value = environment.iter().rfind(|it| it.0 == name).map_or("", |it| it.1.trim());
    let advice = || format!(r#"{name} is not a list such as /d{{1...4}} or ["/d1", "/d2"]"#);
    if value.starts_with('[') {
        let array: toml::Value = value.parse().with_context(advice)?;
        return array.try_into().with_context(advice);
    }

    let words = value.split(|it: char| it == ',' || it.is_whitespace()).filter(|it| !it.is_empty());
    let words = Vec::from_iter(words);
    // These would become directories with odd names, on the system disk.
    let is_odd = |word: &&str| {
        word.contains(":/")
            || word.contains(['"', '\'', '*', ';'])
            || word.contains(['{', '}']) && !word.contains("...")
    };
    if words.iter().any(is_odd) {
        bail!(advice());
    }
    Ok(words.into_iter().map(PathBuf::from).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(name: &str, value: &str) -> Result<(), String> {
        let environment = [(format!("{PREFIX}{name}"), value.to_owned())];
        reject_unknown_variables(&environment, &[]).map_err(|error| error.to_string())
    }

    #[test]
    fn only_what_kubernetes_injects_passes_for_a_service_link() {
        for service in ["", "S3_", "ADMIN_API_"] {
            for (name, value) in [
                ("SERVICE_HOST", "fd00::1"),
                ("SERVICE_PORT", "9000"),
                ("SERVICE_PORT_WEB_CONSOLE", "9003"),
                ("PORT", "tcp://10.0.0.1:9000"),
                ("PORT_9000_TCP", "tcp://10.0.0.1:9000"),
                ("PORT_9000_TCP_PROTO", "tcp"),
                ("PORT_9000_TCP_PORT", "9000"),
                ("PORT_53_UDP_ADDR", "10.0.0.1"),
            ] {
                check(&format!("{service}{name}"), value).unwrap();
            }
            assert!(check(&format!("{service}PORT"), "9000").is_err());
            assert!(check(&format!("{service}HOST"), "10.0.0.1").is_err());
        }
    }

    #[test]
    fn a_list_of_directories_has_several_forms() {
        let parse = |value: &str| directories_in(&[("D".to_owned(), value.to_owned())], "D");
        for value in ["/a,/b", "/a /b", " /a, /b,", r#"["/a", "/b"]"#] {
            assert_eq!(parse(value).unwrap(), ["/a", "/b"].map(PathBuf::from), "{value}");
        }
        for value in ["/a:/b", "/d{1,2}", "/d{1..4}", "/mnt/*", "[/a]", "[1]", "\"/a\""] {
            assert!(parse(value).is_err(), "{value}");
        }
        assert!(parse("").unwrap().is_empty());
    }
}
