//! Applies the deletions that the fork Silo records in MinIO's IAM files.
//!
//! Silo keeps a file for each deleted entity, and does not rewrite the files that refer to it. If a
//! user or group is created again, its `revokedBefore` has the time of the deletion. Whatever was
//! granted to that name before then is void.
//!
//! Invariant: a time that cannot be read is an error, because it could revoke something.

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde_json::Value;

use crate::error::{Error, Result};

/// The claim in which a service account has the `revokedBefore` of its parent at its creation.
const PARENT_CLAIM: &str = "siloParentRevocation";

/// When each user and group was last deleted, by its name. `Timestamp::MAX` if it still is.
#[derive(Default)]
pub(crate) struct Revocations {
    users: BTreeMap<String, Timestamp>,
    groups: BTreeMap<String, Timestamp>,
}

/// Go writes the year 1 for a time that is not set.
fn time(field: &Value) -> Result<Option<Timestamp>> {
    if field.is_null() {
        return Ok(None);
    }
    let time = field.as_str().and_then(|text| text.parse::<Timestamp>().ok());
    let time = time.ok_or_else(|| Error::corrupt("a time in the IAM files is malformed"))?;
    Ok((time.as_second() > 0).then_some(time))
}

/// Returns whether something that was granted at a time outlasts a deletion.
fn outlasts(granted: &Value, revoked: Option<&Timestamp>) -> Result<bool> {
    let Some(revoked) = revoked else { return Ok(true) };
    Ok(time(granted)?.is_some_and(|granted| granted > *revoked))
}

impl Revocations {
    /// Notes what a stored file revokes. Returns whether its own entity is deleted.
    pub(crate) fn note(&mut self, export: &str, name: &str, stored: &Value) -> Result<bool> {
        // Policies have the field in capitals.
        let is_deleted = stored["deleted"] == true || stored["Deleted"] == true;
        let revoked =
            if is_deleted { Some(Timestamp::MAX) } else { time(&stored["revokedBefore"])? };
        let revocation = revoked.map(|time| (name.to_owned(), time));
        match export {
            "users.json" => self.users.extend(revocation),
            "groups.json" => self.groups.extend(revocation),
            _ => {}
        }
        Ok(is_deleted)
    }

    /// Removes the policy mappings, memberships and service accounts that are void.
    pub(crate) fn apply(&self, files: &mut BTreeMap<&str, Value>) -> Result<()> {
        for (export, file) in files {
            let Some(entries) = file.as_object_mut() else { continue };
            for (name, mut entry) in std::mem::take(entries) {
                let is_valid = match *export {
                    "user_mappings.json" => outlasts(&entry["updatedAt"], self.users.get(&name))?,
                    "group_mappings.json" => outlasts(&entry["updatedAt"], self.groups.get(&name))?,
                    "groups.json" => self.remove_members(&name, &mut entry).map(|()| true)?,
                    "svcaccts.json" => self.has_current_parent(&entry)?,
                    _ => true,
                };
                if is_valid {
                    entries.insert(name, entry);
                }
            }
        }
        Ok(())
    }

    fn remove_members(&self, name: &str, group: &mut Value) -> Result<()> {
        let Some(members) = group["members"].as_array() else { return Ok(()) };
        let mut kept = Vec::new();
        for member in members {
            let user = member.as_str().unwrap_or_default();
            let revoked = self.users.get(user).max(self.groups.get(name));
            if outlasts(&group["memberGrants"][user], revoked)? {
                kept.push(member.clone());
            }
        }
        group["members"] = kept.into();
        Ok(())
    }

    fn has_current_parent(&self, account: &Value) -> Result<bool> {
        let revoked = account["parent"].as_str().and_then(|parent| self.users.get(parent));
        let Some(revoked) = revoked else { return Ok(true) };
        Ok(time(&account["claims"][PARENT_CLAIM])?.is_some_and(|known| known >= *revoked))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const BEFORE: &str = "2026-09-01T00:00:00Z";
    const REVOKED: &str = "2026-09-02T00:00:00.5Z";
    const AFTER: &str = "2026-09-03T02:00:00+02:00";

    #[test]
    fn what_was_granted_before_a_deletion_is_void() {
        let mut revocations = Revocations::default();
        for (export, name, stored, is_deleted) in [
            ("users.json", "gone", json!({"deleted": true}), true),
            ("users.json", "again", json!({"revokedBefore": REVOKED}), false),
            ("users.json", "plain", json!({"revokedBefore": "0001-01-01T00:00:00Z"}), false),
            ("groups.json", "renewed", json!({"revokedBefore": REVOKED}), false),
            ("policies.json", "old", json!({"Deleted": true}), true),
        ] {
            assert_eq!(revocations.note(export, name, &stored).unwrap(), is_deleted, "{name}");
        }
        assert!(revocations.note("users.json", "odd", &json!({"revokedBefore": 1})).is_err());

        let at = |time| json!({"updatedAt": time});
        let of =
            |parent, time: Option<&str>| json!({"parent": parent, "claims": {PARENT_CLAIM: time}});
        let group = |grants| json!({"members": ["gone", "again", "plain"], "memberGrants": grants});
        let mut files = BTreeMap::from([
            ("user_mappings.json", json!({"gone": at(AFTER), "again": at(REVOKED), "plain": {}})),
            ("group_mappings.json", json!({"renewed": at(AFTER)})),
            (
                "groups.json",
                json!({
                    "staff": group(json!({"gone": AFTER, "again": BEFORE})),
                    "renewed": group(json!({"again": AFTER, "plain": BEFORE})),
                }),
            ),
            (
                "svcaccts.json",
                json!({
                    "a": of("gone", Some(AFTER)),
                    "b": of("again", None),
                    "c": of("again", Some(BEFORE)),
                    "d": of("again", Some(REVOKED)),
                    "e": of("plain", None),
                }),
            ),
        ]);
        revocations.apply(&mut files).unwrap();

        let names = |export| Vec::from_iter(files[export].as_object().unwrap().keys().cloned());
        assert_eq!(names("user_mappings.json"), ["plain"]);
        assert_eq!(names("group_mappings.json"), ["renewed"]);
        assert_eq!(names("svcaccts.json"), ["d", "e"]);
        assert_eq!(files["groups.json"]["staff"]["members"], json!(["plain"]));
        assert_eq!(files["groups.json"]["renewed"]["members"], json!(["again"]));
    }
}
