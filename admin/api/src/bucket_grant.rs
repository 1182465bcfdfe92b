//! Translates a *grant*, which is a set of rights such as list, read and write on one bucket and
//! prefix, into an inline IAM policy and back.
//!
//! A policy refers to a bucket by name, and after the bucket is deleted another account can take
//! that name. The grant must not then apply to the new bucket. So gateways add a condition when
//! they load such a policy: the bucket must belong to the user's own account. The condition is not
//! stored, so it also covers grants that earlier releases created.

use std::fmt;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use wire::names::BucketName;

/// Maximum length of a policy's name.
const NAME_BYTES_MAX: usize = 128;

/// One thing that an app may do with objects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum BucketRight {
    /// List them.
    List,
    /// List and download them.
    Read,
    /// Upload and overwrite them.
    Write,
    /// Delete them. In a versioned bucket their versions stay.
    Delete,
    /// All that replication needs at its target. It cannot remove a version.
    Replicate,
}

/// The action by which replication learns which old versions its target has removed on purpose.
const READ_LIFECYCLE: &str = "s3:GetLifecycleConfiguration";
/// The action by which replicas keep the modification times of their originals.
const SET_REPLICA_TIME: &str = "replica:SetModificationTime";

/// What an app may do in a bucket.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct BucketGrant {
    /// What it may do. There must be at least one right.
    pub allow: Vec<BucketRight>,
    /// The bucket.
    pub bucket: BucketName,
    /// Only keys that begin with this. It has no wildcards.
    #[serde(default)]
    pub prefix: String,
}

impl BucketGrant {
    /// Returns the grant that generated this inline policy, or `None` if no grant did.
    pub fn of_policy(name: &str, document: &str) -> Option<Self> {
        Self::of_document(document).filter(|grant| grant.policy_name() == name)
    }

    /// Returns a grant's policy with the added condition that the bucket belongs to the user's own
    /// account. Returns `None` if no grant generated `document`.
    pub fn bound_policy(document: &str) -> Option<String> {
        let mut statements = Self::of_document(document)?.statements();
        for statement in &mut statements {
            statement["Condition"]["StringEquals"]["aws:ResourceAccount"] =
                "${aws:PrincipalAccount}".into();
        }
        Some(policy_of(&statements).to_string())
    }

    fn of_document(document: &str) -> Option<Self> {
        let document: Value = serde_json::from_str(document).ok()?;
        Self::guess(&document).filter(|grant| {
            let current = policy_of(&grant.statements());

            // Policies from earlier releases lack some actions in the right `replicate`.
            let older = without_action(&current, SET_REPLICA_TIME);
            [current, older].iter().any(|policy| {
                *policy == document || without_action(policy, READ_LIFECYCLE) == document
            })
        })
    }

    /// Returns the only grant that can have made a policy.
    fn guess(document: &Value) -> Option<Self> {
        let statements = document["Statement"].as_array()?;
        let right = |statement: &Value| {
            serde_json::from_value(statement["Sid"].as_str()?.to_lowercase().into()).ok()
        };
        let mut allow: Vec<BucketRight> = statements.iter().filter_map(right).collect();
        if allow.contains(&BucketRight::Read) || allow.contains(&BucketRight::Replicate) {
            allow.retain(|right| *right != BucketRight::List);
        }

        // The last statement names the keys, in its resource or in its condition.
        let last = statements.last()?;
        let resource = last["Resource"].as_str()?.strip_prefix("arn:aws:s3:::")?;
        let listed = last["Condition"]["StringLike"]["s3:prefix"].as_str().unwrap_or("*");
        let (bucket, keys) = resource.split_once('/').unwrap_or((resource, listed));
        let prefix =
            keys.strip_suffix('*')?.replace("${*}", "*").replace("${?}", "?").replace("${$}", "$");

        let grant = Self { allow, bucket: BucketName::new(bucket).ok()?, prefix };
        (!grant.allow.is_empty()).then_some(grant)
    }

    /// Returns the bucket and prefix as a pattern, such as `s3://builds/nightly/*`.
    pub fn place(&self) -> String {
        format!("s3://{}/{}*", self.bucket, self.prefix)
    }

    /// Returns the name of the inline policy. It differs for each bucket and prefix.
    pub fn policy_name(&self) -> String {
        let mut name = self.bucket.to_string();
        if !self.prefix.is_empty() {
            name.push('@');
        }

        // Policy names are case-insensitive and allow few characters, so other bytes are
        // hex-encoded.
        for byte in self.prefix.bytes() {
            match byte {
                b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_' | b'.' => name.push(byte.into()),
                b'/' => name.push(','),
                _ => name.push_str(&format!("={byte:02x}")),
            }
        }
        if name.len() > NAME_BYTES_MAX {
            let digest = hex::encode(&wire::cluster_key::body_digest(name.as_bytes())[..8]);
            name.truncate(NAME_BYTES_MAX - digest.len() - 1);
            name = format!("{name}+{digest}");
        }
        name
    }

    /// Returns the JSON document of the policy.
    pub fn policy(&self) -> String {
        policy_of(&self.statements()).to_string()
    }

    fn statements(&self) -> Vec<Value> {
        let has = |right| self.allow.contains(&right);
        let bucket = format!("arn:aws:s3:::{}", self.bucket);
        let escape = |character| match character {
            '*' | '?' | '$' => format!("${{{character}}}"),
            _ => character.to_string(),
        };
        let keys = self.prefix.chars().map(escape).collect::<String>() + "*";

        // Many clients ask for the bucket's region before anything else. The listing of uploads has
        // no condition key for its prefix.
        let mut on_bucket = vec!["s3:GetBucketLocation"];
        if has(BucketRight::Write) && self.prefix.is_empty() {
            on_bucket.push("s3:ListBucketMultipartUploads");
        }
        if has(BucketRight::Replicate) {
            on_bucket.extend(["s3:GetBucketVersioning", "s3:GetBucketObjectLockConfiguration"]);
            on_bucket.push(READ_LIFECYCLE);
        }
        let mut statements = vec![
            json!({"Sid": "Bucket", "Effect": "Allow", "Action": on_bucket, "Resource": bucket}),
        ];

        if has(BucketRight::List) || has(BucketRight::Read) || has(BucketRight::Replicate) {
            let mut statement = json!({
                "Sid": "List",
                "Effect": "Allow",
                "Action": ["s3:ListBucket", "s3:ListBucketVersions"],
                "Resource": bucket,
            });
            if !self.prefix.is_empty() {
                statement["Condition"] = json!({"StringLike": {"s3:prefix": keys}});
            }
            statements.push(statement);
        }

        let on_objects: [(_, _, &[&str]); 4] = [
            (
                BucketRight::Read,
                "Read",
                &[
                    "s3:GetObject",
                    "s3:GetObjectAttributes",
                    "s3:GetObjectTagging",
                    "s3:GetObjectVersion",
                    "s3:GetObjectVersionAttributes",
                    "s3:GetObjectVersionTagging",
                ],
            ),
            (
                BucketRight::Write,
                "Write",
                &[
                    "s3:PutObject",
                    "s3:PutObjectTagging",
                    "s3:AbortMultipartUpload",
                    "s3:ListMultipartUploadParts",
                ],
            ),
            (BucketRight::Delete, "Delete", &["s3:DeleteObject"]),
            (
                BucketRight::Replicate,
                "Replicate",
                &[
                    "s3:AbortMultipartUpload",
                    "s3:DeleteObject",
                    "s3:GetObject",
                    "s3:GetObjectLegalHold",
                    "s3:GetObjectRetention",
                    "s3:GetObjectVersion",
                    "s3:GetObjectVersionTagging",
                    "s3:PutObject",
                    "s3:PutObjectRetention",
                    "s3:PutObjectTagging",
                    "s3:PutObjectVersionTagging",
                    "s3:ReplicateObject",
                    SET_REPLICA_TIME,
                ],
            ),
        ];
        let objects = format!("{bucket}/{keys}");
        for (_, sid, actions) in on_objects.into_iter().filter(|(right, ..)| has(*right)) {
            statements.push(
                json!({"Sid": sid, "Effect": "Allow", "Action": actions, "Resource": objects}),
            );
        }
        if has(BucketRight::Replicate) {
            statements.push(json!({
                "Sid": "Hold",
                "Effect": "Allow",
                "Action": "s3:PutObjectLegalHold",
                "Resource": objects,
                "Condition": {"StringEquals": {"s3:object-lock-legal-hold": "ON"}},
            }));
        }
        statements
    }
}

fn policy_of(statements: &[Value]) -> Value {
    json!({"Version": "2012-10-17", "Statement": statements})
}

fn without_action(policy: &Value, action: &str) -> Value {
    let mut policy = policy.clone();
    for statement in policy["Statement"].as_array_mut().into_iter().flatten() {
        if let Some(actions) = statement["Action"].as_array_mut() {
            actions.retain(|other| other != action);
        }
    }
    policy
}

/// Writes it in words, such as `list, read and write s3://builds/nightly/*`.
impl fmt::Display for BucketGrant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let has = |right| self.allow.contains(&right);
        let verbs = [
            ("list", has(BucketRight::List) || has(BucketRight::Read)),
            ("read", has(BucketRight::Read)),
            ("write", has(BucketRight::Write)),
            ("delete", has(BucketRight::Delete)),
            ("replicate to", has(BucketRight::Replicate)),
        ];
        let verbs: Vec<_> = verbs.iter().filter(|(_, has)| *has).map(|(verb, _)| *verb).collect();
        match verbs.as_slice() {
            [first @ .., last] if !first.is_empty() => write!(f, "{} and {last}", first.join(", ")),
            _ => f.write_str(&verbs.concat()),
        }?;
        write!(f, " {}", self.place())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn grant(prefix: &str) -> BucketGrant {
        let bucket = BucketName::new("builds").unwrap();
        BucketGrant { allow: vec![BucketRight::Write], bucket, prefix: prefix.to_owned() }
    }

    #[test]
    fn each_prefix_has_its_own_name() {
        let long = "x".repeat(500);
        let prefixes = ["", "a/", "A/", "a,", "=41/", &long, &format!("{long}y")];
        let mut names = prefixes.map(|prefix| grant(prefix).policy_name().to_lowercase()).to_vec();
        assert_eq!(names[..2], ["builds", "builds@a,"]);
        assert!(names.iter().all(|name| name.len() <= NAME_BYTES_MAX));

        names.sort();
        names.dedup();
        assert_eq!(names.len(), prefixes.len());
    }

    #[test]
    fn a_grant_is_recognised_by_its_policy_unless_that_was_edited() {
        use BucketRight::{Delete, List, Read, Replicate, Write};

        for allow in
            [vec![List], vec![Read], vec![Write], vec![List, Write, Delete], vec![Replicate]]
        {
            for prefix in ["", "a/", "*${*}?$"] {
                let grant = BucketGrant { allow: allow.clone(), ..grant(prefix) };
                let (name, policy) = (grant.policy_name(), grant.policy());
                let edited = policy.replace("s3:GetBucketLocation", "s3:*");
                assert_eq!(BucketGrant::of_policy(&name, &edited), None);
                assert!(BucketGrant::bound_policy(&policy).is_some());
                assert_eq!(BucketGrant::of_policy(&name, &policy), Some(grant));
            }
        }
    }

    #[test]
    fn a_replicate_grant_of_an_earlier_release_gets_the_current_actions() {
        let grant = BucketGrant { allow: vec![BucketRight::Replicate], ..grant("a/") };
        let without = |policy: &str, action| policy.replace(&format!(",\"{action}\""), "");
        let of_0_5 = without(&grant.policy(), SET_REPLICA_TIME);
        let of_0_4 = without(&of_0_5, READ_LIFECYCLE);

        for policy in [of_0_5, of_0_4] {
            assert!(!policy.contains(SET_REPLICA_TIME));
            let bound = BucketGrant::bound_policy(&policy).unwrap();
            assert!(bound.contains(SET_REPLICA_TIME) && bound.contains(READ_LIFECYCLE));
        }
    }

    #[test]
    fn a_prefix_has_no_wildcards() {
        assert!(grant("*${a}?").policy().contains("builds/${*}${$}{a}${?}*"));
    }
}
