//! Refuses the settings of 0.3.0 that are gone, and says what takes their place.

use anyhow::bail;
use toml::{Table, Value};

/// Refuses `[[users]]`. The message has the tables that declare the same accounts, without secrets.
pub(super) fn refuse_users(config: &Table) -> anyhow::Result<()> {
    let Some(users) = config.get("users") else { return Ok(()) };
    let users: Vec<_> = users.as_array().into_iter().flatten().collect();
    let field =
        |user: &Value, name| Value::from(user.get(name).and_then(Value::as_str).unwrap_or(""));

    // An account with several keys had an entry for each. The last one gave it its names.
    let mut tables = String::new();
    for (at, user) in users.iter().enumerate() {
        let is_same = |other: &Value| other.get("id") == user.get("id");
        if users[at + 1..].iter().any(|later| is_same(later)) {
            continue;
        }

        let (name, id) = (field(user, "display_name"), field(user, "id"));
        tables += &format!("\n[accounts.{name}]\ncanonical_id = {id}\n");
        if user.get("email").is_some() {
            tables += &format!("email = {}\n", field(user, "email"));
        }
        let keys =
            users.iter().zip(1..).filter(|(other, _)| is_same(other)).map(|(key, number)| {
                let access_key = field(key, "access_key");
                format!("{{ access_key = {access_key}, secret_file = \"secret-{number}\" }}")
            });
        tables += &format!("keys = [{}]\n", keys.collect::<Vec<_>>().join(", "));
    }

    bail!(
        "[[users]] is no longer a setting. Nothing was changed. Remove it, put these tables into a \
         file and each secret_key into its secret_file, and start with --provision FILE. The \
         accounts keep their buckets (docs/provisioning.md).\n{tables}"
    )
}
