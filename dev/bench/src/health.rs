//! Waits until a cluster under test is healthy: every datanode is live, and every voter of both
//! groups answers its leader and has almost all entries.
//!
//! It asks like an operator (`ferrozone status --json`). It does not wait for copies and
//! closed containers, because the cluster must survive the next loss without them.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};
use harness::{Cluster, Role, wait_until};
use serde_json::Value;

/// Maximum number of entries that a follower may lack and still count as caught up, because there
/// is load.
const LAG_MAX: u64 = 2000;

/// Waits until the cluster is healthy.
///
/// # Errors
/// Fails if the cluster is not healthy within `deadline`, and says what is missing.
pub(crate) fn wait_healthy(
    cluster: &Cluster,
    binary: &std::path::Path,
    deadline: Duration,
) -> Result<()> {
    let counts = [cluster.names(Role::Meta).len(), cluster.names(Role::Datanode).len()];
    let gateway = cluster.names(Role::Gateway).pop().context("a cluster has a gateway")?;

    let mut missing = String::new();
    let waited = wait_until("a whole cluster", deadline, || {
        let mut command = Command::new(binary);
        cluster.admin(&mut command, &gateway, &["get", "/api/v1/status", "--json"]);
        let output = command.output().context("run ferrozone status")?;
        missing = match serde_json::from_slice(&output.stdout) {
            Ok(status) => problem(&status, counts).unwrap_or_default(),
            Err(_) => String::from_utf8_lossy(&output.stderr).into_owned(),
        };
        Ok(missing.is_empty().then_some(()))
    });
    waited.with_context(|| format!("last seen: {missing}"))
}

fn problem(status: &Value, [metas, datanodes]: [usize; 2]) -> Option<String> {
    let list = |value: &Value| value.as_array().cloned().unwrap_or_default();
    for name in ["om_group", "scm_group"] {
        let group = &status[name];
        let Some(leader) = group["leader"].as_u64() else {
            return Some(format!("{name} has no leader"));
        };

        let commit = group["commit_index"].as_u64().unwrap_or(u64::MAX);
        let is_caught_up = |member: &&Value| {
            let is_leader = member["member"]["raft_id"].as_u64() == Some(leader);
            let matched = member["match_index"].as_u64().unwrap_or(0);
            is_leader || member["is_active"] == Value::Bool(true) && matched + LAG_MAX >= commit
        };
        let level = list(&group["members"]).iter().filter(is_caught_up).count();
        if level < metas {
            return Some(format!("{name}: {level} of {metas} voters are level"));
        }
    }

    let live =
        list(&status["datanodes"]).iter().filter(|datanode| datanode["liveness"] == "live").count();
    (live < datanodes).then(|| format!("{live} of {datanodes} datanodes live"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn says_what_is_missing() {
        let member = |raft_id: u64, matched: u64, is_active: bool| {
            serde_json::json!({
                "member": {"raft_id": raft_id}, "match_index": matched, "is_active": is_active
            })
        };
        let group = |matched: u64, is_active: bool| {
            serde_json::json!({
                "leader": 1, "commit_index": 9000,
                "members": [member(1, 0, true), member(2, matched, is_active)]
            })
        };
        let status = |group: Value, liveness: &str| {
            serde_json::json!({
                "om_group": group, "scm_group": group, "datanodes": [{"liveness": liveness}]
            })
        };

        assert_eq!(problem(&status(group(8990, true), "live"), [2, 1]), None);
        for bad in [
            status(group(8990, false), "live"),
            status(group(10, true), "live"),
            status(group(8990, true), "silent"),
            serde_json::json!({"om_group": null}),
        ] {
            assert!(problem(&bad, [2, 1]).is_some(), "{bad}");
        }
    }
}
