//! Containers and datanodes of a cluster under test, as `ferrozone admin` shows them.
//!
//! Not here: waiting for the nodes themselves (`health`).

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use harness::{Cluster, Role, wait_until_every};
use serde::Deserialize;
use serde_json::Value;

/// Time between two checks. Each one starts a process.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The fields of a container that are needed here.
#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Container {
    pub(crate) container: u64,
    pub(crate) state: String,
    pub(crate) health: Vec<String>,
    pub(crate) replicas: Vec<Replica>,
}

/// A replica of a container.
#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Replica {
    pub(crate) datanode: String,
    pub(crate) state: String,
    pub(crate) liveness: String,
    pub(crate) is_reported: bool,
    pub(crate) is_sealed: bool,
    pub(crate) is_unhealthy: bool,
    pub(crate) used_bytes: u64,
}

impl Replica {
    /// Returns whether it is valid, sealed and whole according to its datanode.
    pub(crate) fn is_sealed_healthy(&self) -> bool {
        self.state == "valid"
            && self.liveness == "live"
            && self.is_reported
            && self.is_sealed
            && !self.is_unhealthy
    }
}

impl Container {
    /// Returns whether it is healthy and has at least this many good replicas. If it is closed,
    /// their datanodes must confirm that. The replica of an open container only appears with the
    /// first block written to it.
    pub(crate) fn is_healthy(&self, replicas: usize) -> bool {
        let is_usable = |replica: &&Replica| match self.state.as_str() {
            "Open" => replica.state == "valid" && replica.liveness == "live",
            _ => replica.is_sealed_healthy(),
        };
        self.health == ["healthy"] && self.replicas.iter().filter(is_usable).count() >= replicas
    }

    /// Returns the replica on a datanode if it is valid.
    pub(crate) fn on(&self, datanode: &str) -> Option<&Replica> {
        self.replicas
            .iter()
            .find(|replica| replica.datanode == datanode && replica.state == "valid")
    }
}

/// A datanode.
#[derive(Debug, Clone)]
pub(crate) struct Datanode {
    pub(crate) id: String,
    pub(crate) node: String,
    pub(crate) liveness: String,
}

/// Runs `ferrozone admin` against a cluster.
pub(crate) struct AdminCli<'a> {
    pub(crate) binary: &'a Path,
}

impl AdminCli<'_> {
    /// Runs `ferrozone admin` and returns what it prints.
    pub(crate) fn admin(&self, cluster: &Cluster, words: &[&str]) -> Result<String> {
        let mut command = std::process::Command::new(self.binary);
        let gateway =
            cluster.names(Role::Gateway).first().cloned().context("a cluster has a gateway")?;
        cluster.admin(&mut command, &gateway, words);
        let outcome = command.output().context("run ferrozone admin")?;
        ensure!(
            outcome.status.success(),
            "ferrozone admin {}: {}{}",
            words.join(" "),
            outcome.status,
            String::from_utf8_lossy(&outcome.stderr)
        );
        Ok(String::from_utf8_lossy(&outcome.stdout).into_owned())
    }

    /// Runs `ferrozone admin` and returns its answer as JSON.
    pub(crate) fn json(&self, cluster: &Cluster, words: &[&str]) -> Result<Value> {
        let text = self.admin(cluster, &[&["--json"], words].concat())?;
        serde_json::from_str(&text).context("read ferrozone admin")
    }

    /// Returns all containers except deleted ones.
    pub(crate) fn containers(&self, cluster: &Cluster) -> Result<Vec<Container>> {
        let mut all: Vec<Container> = Vec::new();
        let mut path = "/api/v1/containers?max=1000".to_owned();
        loop {
            let page = self.json(cluster, &["get", &path])?;
            let items = page.get("items").cloned().context("a page has items")?;
            all.extend(serde_json::from_value::<Vec<Container>>(items).context("read containers")?);
            match page["next"].as_str() {
                Some(next) => path = format!("/api/v1/containers?max=1000&after={next}"),
                None => break,
            }
        }

        all.retain(|container| container.state != "Deleting" && container.state != "Deleted");
        Ok(all)
    }

    /// Returns all datanodes.
    pub(crate) fn datanodes(&self, cluster: &Cluster) -> Result<Vec<Datanode>> {
        let all = self.json(cluster, &["datanode", "list"])?;
        let text =
            |value: &Value| value.as_str().map(str::to_owned).context("a datanode lacks a field");
        all.as_array()
            .context("a list of datanodes")?
            .iter()
            .map(|one| {
                let id = text(&one["datanode"]["id"])?;
                Ok(Datanode { id, node: text(&one["node"])?, liveness: text(&one["liveness"])? })
            })
            .collect()
    }

    /// Waits until every container has this many healthy replicas and the cluster reports no
    /// problem. While a new leader is being found there may be no answer, so it asks again.
    pub(crate) fn wait_healthy(
        &self,
        cluster: &Cluster,
        replicas: usize,
        deadline: Duration,
    ) -> Result<Vec<Container>> {
        let mut problem = String::new();
        let waited = wait_until_every(POLL_INTERVAL, "every container whole", deadline, || {
            let containers = match self.containers(cluster) {
                Ok(containers) => containers,
                Err(error) => {
                    problem = format!("{error:#}");
                    return Ok(None);
                }
            };

            if let Some(unhealthy) =
                containers.iter().find(|container| !container.is_healthy(replicas))
            {
                problem = format!("{unhealthy:?}");
                return Ok(None);
            }

            let status = self.json(cluster, &["get", "/api/v1/status"])?;
            if status["problems"].as_array().is_some_and(|problems| !problems.is_empty()) {
                problem = status["problems"].to_string();
                return Ok(None);
            }
            Ok(Some(containers))
        });
        waited.with_context(|| format!("last seen: {problem}"))
    }
}

/// Returns the bytes of live blocks in valid replicas, by id of the datanode.
pub(crate) fn bytes_by_datanode(containers: &[Container]) -> BTreeMap<String, u64> {
    let mut bytes = BTreeMap::new();
    for replica in containers.iter().flat_map(|container| &container.replicas) {
        if replica.state == "valid" {
            *bytes.entry(replica.datanode.clone()).or_default() += replica.used_bytes;
        }
    }
    bytes
}

/// Returns the name of the node that a datanode runs on.
pub(crate) fn node_of(datanodes: &[Datanode], id: &str) -> Result<String> {
    match datanodes.iter().find(|datanode| datanode.id == id) {
        Some(datanode) => Ok(datanode.node.clone()),
        None => bail!("there is no datanode {id}"),
    }
}
