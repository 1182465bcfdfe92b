//! Routes that show and finalize a rolling upgrade.
//!
//! Finalizing raises the cluster's *feature level*, which enables commands and formats that older
//! binaries cannot read (docs/design/consensus.md#feature-levels). So the level is raised only if
//! every Raft member, datanode and gateway has recently reported to SCM that it supports the new
//! one. A node that is down blocks this, because its version is unknown.

use std::collections::BTreeMap;

use admin_api::{FinalizeUpgrade, GetUpgrade, NodeVersion, Reason, Service, UpgradeStatus};
use wire::cluster::upgrade::{
    FeatureLevel, GetFeatureLevel, ListProcesses, ProcessInfo, RaiseFeatureLevel,
};
use wire::host::HostPort;
use wire::ids::OmGroupId;
use wire::om::OmGroupInfo;
use wire::om::operator::GetOmOverview;
use wire::scm::operator::{ListDatanodes, OperationalInfo};

use crate::context::AdminContext;
use crate::endpoints::metadata::group;
use crate::error::{ApiError, ApiResult};
use crate::route::Route;

pub(crate) fn routes() -> Vec<Route> {
    vec![Route::new(get), Route::new(finalize)]
}

pub(crate) async fn get(context: &AdminContext, _: GetUpgrade) -> ApiResult<UpgradeStatus> {
    let groups = context.om_groups().await?;
    let mut expected = nodes_with_state(context, &groups).await?;
    for address in context.om_of(OmGroupId::FIRST, GetOmOverview {}).await?.gateways {
        expected.entry(address.clone()).or_insert_with(|| address.to_string());
    }
    let (om_level, scm_level, silent) = levels(context).await?;
    let processes = context.scm(ListProcesses {}).await?;

    let mut status = compare(om_level, scm_level, expected, processes);
    status.obstacles.extend(silent.iter().map(|id| format!("{} is not responding", id.name())));
    status.silent_om_groups = silent;
    // An OM group that has not started yet would start at the old feature level.
    let unfounded = groups.iter().filter(|group| !group.record.is_founded);
    status.obstacles.extend(unfounded.map(|it| format!("{} is not founded yet", it.id.name())));

    if status.is_finalized() {
        status.obstacles.clear();
    } else if awaits_backup(context).await? {
        status.obstacles.push("the nodes have not backed up the metadata yet".to_owned());
    }
    Ok(status)
}

async fn finalize(context: &AdminContext, _: FinalizeUpgrade) -> ApiResult<UpgradeStatus> {
    let status = get(context, GetUpgrade {}).await?;
    if status.is_finalized() {
        return Ok(status);
    }
    if !status.obstacles.is_empty() {
        return Err(ApiError::Conflict(
            Reason::NodesNotUpgraded,
            format!(
                "the upgrade was not finalized, because {}. Start every node with the new \
                 version, or remove those that are lost",
                status.obstacles.join(", and ")
            ),
        ));
    }

    // SCM comes first, because OM's features rely on those of SCM.
    let level = status.newest_level;
    context.scm(RaiseFeatureLevel { level }).await?;
    context.om(RaiseFeatureLevel { level }).await?;
    Ok(UpgradeStatus { om_level: level, scm_level: level, ..status })
}

/// Returns whether the nodes have yet to back up and upgrade a store of an older version.
pub(crate) async fn awaits_backup(context: &AdminContext) -> ApiResult<bool> {
    Ok(context.om_of(OmGroupId::FIRST, GetFeatureLevel {}).await? < FeatureLevel::SERVED)
}

/// Returns the levels of OM and SCM, and the OM groups whose levels are unknown.
pub(crate) async fn levels(
    context: &AdminContext,
) -> ApiResult<(FeatureLevel, FeatureLevel, Vec<OmGroupId>)> {
    let (om_level, silent) = context.om_partial(GetFeatureLevel {}).await?;
    Ok((om_level, context.scm(GetFeatureLevel {}).await?, silent))
}

/// Returns the names of the nodes with a replica or a datanode in service, by their addresses. A single
/// server has none.
pub(crate) async fn nodes_with_state(
    context: &AdminContext,
    groups: &[OmGroupInfo],
) -> ApiResult<BTreeMap<HostPort, String>> {
    let mut nodes = BTreeMap::new();
    for info in context.scm(ListDatanodes {}).await? {
        if let Some(address) = info.datanode.address
            && info.operational != OperationalInfo::Decommissioned
        {
            nodes.insert(address, info.node);
        }
    }

    let reported = groups.iter().flat_map(|group| group.record.members.clone());
    nodes.extend(reported.map(|(node, address)| (address, node)));
    for service in [Service::OM, Service::Scm] {
        let members = group::info(context, service).await?.members;
        let members = members.into_iter().map(|info| info.member).filter(|it| !it.has_no_address());
        nodes.extend(members.map(|member| (member.address, member.node)));
    }
    Ok(nodes)
}

fn compare(
    om_level: FeatureLevel,
    scm_level: FeatureLevel,
    mut expected: BTreeMap<HostPort, String>,
    processes: Vec<ProcessInfo>,
) -> UpgradeStatus {
    let mut newest_level = FeatureLevel::newest();
    let mut nodes = Vec::new();
    for ProcessInfo { node, address, program, .. } in processes {
        let (version, level) = (Some(program.version), program.level);
        newest_level = newest_level.max(level);
        expected.retain(|other, _| Some(other) != address.as_ref());
        nodes.push(NodeVersion { node, address, version, level: Some(level) });
    }
    for (address, node) in expected {
        nodes.push(NodeVersion { node, address: Some(address), version: None, level: None });
    }
    nodes.sort_by(|a, b| (&a.node, &a.address).cmp(&(&b.node, &b.address)));

    let obstacle = |NodeVersion { node, level, .. }: &NodeVersion| match level {
        None => Some(format!("{node} does not report")),
        Some(level) => (*level < newest_level).then(|| format!("{node} runs an older program")),
    };
    let obstacles = nodes.iter().filter_map(obstacle).collect();
    UpgradeStatus {
        om_level,
        scm_level,
        newest_level,
        nodes,
        obstacles,
        silent_om_groups: Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use wire::cluster::upgrade::ProgramVersion;

    use super::*;

    fn address(node: &str) -> HostPort {
        HostPort::new(&format!("{node}:9002")).unwrap()
    }

    /// Returns the obstacles of a cluster with the nodes a and b, given the levels that report.
    fn obstacles(reports: &[(&str, u32)]) -> Vec<String> {
        let process = |(node, level): &(&str, u32)| ProcessInfo {
            node: (*node).to_owned(),
            address: Some(address(node)),
            program: ProgramVersion { level: FeatureLevel(*level), ..ProgramVersion::own() },
            hardware: Default::default(),
            is_rotating_key: false,
        };
        let expected = ["a", "b"].map(|node| (address(node), node.to_owned())).into();
        let first = FeatureLevel::BASELINE;
        compare(first, first, expected, reports.iter().map(process).collect()).obstacles
    }

    #[test]
    fn every_node_must_report_the_newest_level() {
        let new = FeatureLevel::newest().0;
        assert!(obstacles(&[("a", new), ("b", new)]).is_empty());
        assert_eq!(obstacles(&[("a", new)]), ["b does not report"]);
        assert_eq!(obstacles(&[("a", 4), ("b", new)]), ["a runs an older program"]);
        assert_eq!(obstacles(&[("a", new), ("b", new), ("c", 4)]), ["c runs an older program"]);
        assert_eq!(obstacles(&[("a", new), ("b", new + 1)]), ["a runs an older program"]);
    }
}
