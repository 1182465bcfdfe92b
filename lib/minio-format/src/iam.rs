//! Reads users, groups, policies and service accounts from `.minio.sys/config/iam`.
//!
//! The result has the shape of `mc admin cluster iam export`, so one translation serves both. A
//! file that cannot be read fails the whole call: it could be a policy that denies something, and
//! the users would get more rights without it.

use std::collections::BTreeMap;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use jiff::Timestamp;
use ring::hmac;
use serde_json::{Value, json};

use crate::drive::SYSTEM_BUCKET;
use crate::error::{Error, Result};
use crate::listing::Walk;
use crate::revocation::Revocations;
use crate::store::Store;
use crate::system;

/// Maximum total size of the files in bytes. It is enough for about 50,000 users.
const TOTAL_BYTES_MAX: usize = 16 << 20;
/// Maximum memory in bytes for the parsed files. It is enough for about 30,000 users.
const PARSED_BYTES_MAX: usize = 128 << 20;
/// The export's file with the policies of users from LDAP or OpenID Connect.
pub(crate) const EXTERNAL_MAPPINGS: &str = "stsuser_mappings.json";
/// For each file of the export: what precedes and follows an entity's name in its stored path.
const FILES: [(&str, &str, &str); 7] = [
    ("policies.json", "policies/", "/policy.json"),
    ("users.json", "users/", "/identity.json"),
    ("groups.json", "groups/", "/members.json"),
    ("svcaccts.json", "service-accounts/", "/identity.json"),
    ("user_mappings.json", "policydb/users/", ".json"),
    ("group_mappings.json", "policydb/groups/", ".json"),
    (EXTERNAL_MAPPINGS, "policydb/sts-users/", ".json"),
];
/// The service account through which the sites of a replicated MinIO call each other.
const SITE_REPLICATOR: &str = "site-replicator-0";

/// The stored file of a user, group, policy, service account or mapping.
pub(crate) struct Entity {
    /// The file of the export to which it belongs.
    pub(crate) export: &'static str,
    name: String,
    pub(crate) path: String,
    /// It may be encrypted.
    pub(crate) content: Result<Vec<u8>>,
}

/// Parses JSON within [`PARSED_BYTES_MAX`]. A tree can be a hundred times as large as its text.
#[derive(Default)]
struct BoundedParser {
    /// An estimate for all documents so far, including a rejected one.
    memory_bytes: usize,
}

impl BoundedParser {
    /// Returns `None` if the text is malformed or the memory is exhausted.
    fn parse(&mut self, json: &[u8]) -> Option<Value> {
        let cost = |byte: &u8| match byte {
            b'{' => 640,
            b'[' => 128,
            b',' => 96,
            _ => 1,
        };
        self.memory_bytes += json.iter().map(cost).sum::<usize>();
        if self.is_exhausted() { None } else { serde_json::from_slice(json).ok() }
    }

    fn is_exhausted(&self) -> bool {
        self.memory_bytes > PARSED_BYTES_MAX
    }
}

/// Calls `visit` with each entity, always in the same order.
pub(crate) fn for_each_entity(
    store: &Arc<Store>,
    mut visit: impl FnMut(Entity) -> Result<()>,
) -> Result<()> {
    for (export, directory, suffix) in FILES {
        let prefix = format!("config/iam/{directory}");
        for key in Walk::new(store.clone(), SYSTEM_BUCKET, &prefix) {
            let (path, versions) = key?;
            let name = path.strip_prefix(&prefix).and_then(|rest| rest.strip_suffix(suffix));
            if name.is_none() && versions.is_ok() {
                continue;
            }
            let name = name.unwrap_or_default().to_owned();
            if let Some(content) = system::content(store, &path, versions).transpose() {
                visit(Entity { export, name, path, content })?;
            }
        }
    }
    Ok(())
}

pub(crate) fn export(store: &Arc<Store>) -> Result<BTreeMap<&'static str, Value>> {
    let mut files = BTreeMap::from(FILES.map(|(export, ..)| (export, json!({}))));
    files.insert("policies.json", built_in_policies());

    let (mut total_bytes, mut parser) = (0, BoundedParser::default());
    let mut revocations = Revocations::default();
    let root_password = store.keyring.secrets.root_password.as_deref();
    for_each_entity(store, |Entity { export, name, path, content }| {
        let content = content?;
        total_bytes += path.len() + content.len();
        if total_bytes > TOTAL_BYTES_MAX {
            return Err(too_large(&format!("exceed {TOTAL_BYTES_MAX} bytes"), &files));
        }
        if export == "svcaccts.json" && name == SITE_REPLICATOR {
            return Ok(());
        }

        let content = store.keyring.open_configuration(&path, content);
        let content = content.map_err(|it| system::locate(&path, it))?;
        let stored = parser.parse(&content).filter(Value::is_object);
        let noted = stored.as_ref().map(|stored| revocations.note(export, &name, stored));
        if noted.transpose().map_err(|it| system::locate(&path, it))? == Some(true) {
            return Ok(());
        }
        let (export, name) = match stored.as_ref().and_then(service_account_key) {
            Some(key) if export != "svcaccts.json" => ("svcaccts.json", key.to_owned()),
            _ => (export, name),
        };

        let exported = stored.and_then(|stored| match export {
            "policies.json" => Some(policy(stored)),
            "users.json" => user(&stored["credentials"]),
            "svcaccts.json" => {
                service_account(&name, &stored["credentials"], root_password, &mut parser)
            }
            _ => Some(stored),
        });
        let exported = exported.ok_or_else(|| match parser.is_exhausted() {
            true => {
                too_large(&format!("need over {} MiB of memory", PARSED_BYTES_MAX >> 20), &files)
            }
            false => Error::corrupt("the file is malformed"),
        });
        files.entry(export).or_default()[name] =
            exported.map_err(|it| system::locate(&path, it))?;
        Ok(())
    })?;
    revocations.apply(&mut files)?;
    add_silos_policy(&mut files);
    Ok(files)
}

/// Returns the error for files that exceed a limit. Any user may create service accounts, so it
/// reports who has the most of those that were read.
fn too_large(problem: &str, files: &BTreeMap<&str, Value>) -> Error {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    let accounts = files.get("svcaccts.json").and_then(Value::as_object);
    for account in accounts.into_iter().flat_map(|accounts| accounts.values()) {
        *counts.entry(account["parent"].as_str().unwrap_or_default()).or_default() += 1;
    }

    Error::corrupt(match counts.into_iter().max_by_key(|(_, count)| *count) {
        Some((parent, count)) => format!(
            "the IAM files {problem}. The user {parent:?} has the most service accounts, at least \
             {count}. Delete unused ones in MinIO"
        ),
        None => format!("the IAM files {problem}"),
    })
}

/// Returns the access key in a file if that file is a service account.
///
/// Its directory does not tell. Any user may choose the access key of a service account, and MinIO
/// builds the path from it, so the key `../users/alice` replaces the file of the user alice. Read
/// as a user, it would give alice's policies to whoever chose its secret key.
fn service_account_key(stored: &Value) -> Option<&str> {
    let credentials = &stored["credentials"];
    let has_parent = credentials["parentUser"].as_str().is_some_and(|name| !name.is_empty());
    has_parent.then(|| credentials["accessKey"].as_str().unwrap_or_default())
}

/// Returns the policies that MinIO has without storing them. A stored one replaces its namesake.
fn built_in_policies() -> Value {
    let on_objects = |actions: &[&str]| {
        let resources = ["arn:aws:s3:::*"];
        json!({"Effect": "Allow", "Action": actions, "Resource": resources})
    };
    let on_server = |action: &str| json!({"Effect": "Allow", "Action": [action]});
    let policy = |statements: &[Value]| json!({"Version": "2012-10-17", "Statement": statements});
    let diagnostics = [
        "admin:BandwidthMonitor",
        "admin:ConsoleLog",
        "admin:OBDInfo",
        "admin:Profiling",
        "admin:Prometheus",
        "admin:ServerInfo",
        "admin:ServerTrace",
        "admin:TopLocksInfo",
    ];
    json!({
        "consoleAdmin": policy(&[on_server("admin:*"), on_server("kms:*"), on_objects(&["s3:*"])]),
        "diagnostics": policy(&[on_objects(&diagnostics)]),
        "readonly": policy(&[on_objects(&["s3:GetBucketLocation", "s3:GetObject"])]),
        "readwrite": policy(&[on_objects(&["s3:*"])]),
        "writeonly": policy(&[on_objects(&["s3:PutObject"])]),
    })
}

/// Adds the one built-in policy for S3 that only the fork Silo has, if a mapping refers to it.
fn add_silos_policy(files: &mut BTreeMap<&str, Value>) {
    const NAME: &str = "consolereadonly";
    let mappings = ["user_mappings.json", "group_mappings.json"].map(|it| files[it].as_object());
    let mappings = mappings.into_iter().flatten().flat_map(|all| all.values());
    let names = mappings.filter_map(|it| it["policy"].as_str()).flat_map(|it| it.split(','));
    let is_named = names.map(str::trim).any(|name| name == NAME);
    if is_named && files["policies.json"][NAME].is_null() {
        let actions = ["s3:GetBucketLocation", "s3:GetObject", "s3:ListBucket"];
        let statement =
            json!({"Effect": "Allow", "Action": actions, "Resource": ["arn:aws:s3:::*"]});
        files.entry("policies.json").or_default()[NAME] =
            json!({"Version": "2012-10-17", "Statement": [statement]});
    }
}

/// Releases since late 2021 wrap a policy in a document with its dates.
fn policy(mut stored: Value) -> Value {
    stored.get_mut("Policy").map(Value::take).unwrap_or(stored)
}

fn is_enabled(credentials: &Value) -> bool {
    let status = &credentials["status"];
    status.is_null() || matches!(status.as_str(), Some("" | "on" | "enabled"))
}

fn user(credentials: &Value) -> Option<Value> {
    let status = if is_enabled(credentials) { "enabled" } else { "disabled" };
    Some(json!({"secretKey": credentials["secretKey"].as_str()?, "status": status}))
}

/// A service account's own policy is only in the claims of its token, which is a JWT.
fn service_account(
    name: &str,
    credentials: &Value,
    root_password: Option<&str>,
    parser: &mut BoundedParser,
) -> Option<Value> {
    let secret_key = credentials["secretKey"].as_str()?;
    let (signed, signature) = credentials["sessionToken"].as_str()?.rsplit_once('.')?;
    let claims = URL_SAFE_NO_PAD.decode(signed.split_once('.')?.1).ok()?;
    let claims = parser.parse(&claims).filter(Value::is_object)?;
    let session_policy = match &claims["sessionPolicy"] {
        Value::Null => Value::Null,
        encoded => parser.parse(&STANDARD.decode(encoded.as_str()?).ok()?)?,
    };

    // Older releases signed the token with the root password, so changing that revoked the account.
    // That cannot be told from a password that is wrong or not set.
    let signature = URL_SAFE_NO_PAD.decode(signature).ok()?;
    let has_signed = |secret: &str| {
        let key = hmac::Key::new(hmac::HMAC_SHA512, secret.as_bytes());
        hmac::verify(&key, signed.as_bytes(), &signature).is_ok()
    };
    let is_valid = has_signed(secret_key) || root_password.is_some_and(has_signed);

    // MinIO enforces both times. One that is not after 1970 means "never".
    let stored = match &credentials["expiration"] {
        Value::Null => None,
        text => Some(text.as_str()?.parse::<Timestamp>().ok()?),
    };
    let claimed = claims["exp"].as_i64().and_then(|second| Timestamp::from_second(second).ok());
    let expiration = stored.into_iter().chain(claimed).filter(|time| time.as_second() > 0).min();

    let text = |name: &str| credentials[name].as_str();
    let mut account = json!({
        "parent": text("parentUser")?,
        "accessKey": name,
        "secretKey": secret_key,
        "groups": credentials["groups"],
        "claims": claims,
        "sessionPolicy": session_policy,
        "status": if is_enabled(credentials) && is_valid { "on" } else { "off" },
        "name": text("name").unwrap_or_default(),
        "description": text("description").or(text("comment")).unwrap_or_default(),
        "expiration": expiration.unwrap_or_default().to_string(),
    });
    if is_enabled(credentials) && !is_valid {
        account["isUnverified"] = true.into();
    }
    Some(account)
}
