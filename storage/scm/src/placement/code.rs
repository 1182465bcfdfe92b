//! Chooses the cluster's erasure code from the operator's policy and the failure domains.
//! `server::formation` decides when the automatic choice becomes fixed.

use wire::ids::DatanodeId;
use wire::storage::block::Replication;
use wire::storage::domain::FailureDomain;
use wire::storage::erasure::{CodeChoice, ErasureCode};

use crate::nodes::ClusterView;
use crate::schema::Formation;

/// Returns the cluster's code, if it has one.
pub(crate) fn cluster_code(cluster: &ClusterView<'_>) -> Option<ErasureCode> {
    let (choice, known) = (cluster.coding?.choice, &cluster.fleet.auto_code);
    if choice != CodeChoice::Auto {
        return code_of(cluster, choice);
    }
    if let Some(Formation::Ended(recorded)) = cluster.formation {
        return recorded;
    }
    if known.get().is_none_or(|(domain, _)| domain != cluster.domain) {
        known.set(Some((cluster.domain, code_of(cluster, choice))));
    }
    known.get()?.1
}

/// Returns the datanodes that are not being decommissioned, whether or not they are alive. The code
/// must not change because a disk is offline.
pub(crate) fn permanent_nodes(
    cluster: &ClusterView<'_>,
) -> impl Iterator<Item = DatanodeId> + Clone {
    cluster.nodes.keys().copied().filter(|id| !cluster.is_leaving(*id))
}

/// Returns the code that a choice would mean if it were made now.
pub(crate) fn code_of(cluster: &ClusterView<'_>, choice: CodeChoice) -> Option<ErasureCode> {
    let nodes = || cluster.topology().spread(permanent_nodes(cluster)).of(FailureDomain::Node);
    match choice {
        CodeChoice::Off => None,
        CodeChoice::Code(code) => Some(code),
        // Replicas survive the loss of one of two nodes, and no code that saves space does.
        CodeChoice::Auto if nodes() == 2 => None,
        CodeChoice::Auto => {
            default_code(&cluster.topology().disks_by_domain(permanent_nodes(cluster)))
        }
    }
}

/// Returns what is missing if these datanodes cannot hold a code.
pub(crate) fn missing_disks(
    cluster: &ClusterView<'_>,
    code: ErasureCode,
    datanodes: impl Iterator<Item = DatanodeId> + Clone,
) -> Option<String> {
    let slots = cluster.topology().slots(datanodes.clone(), Replication::Coded(code));
    if slots >= usize::from(code.shards()) {
        return None;
    }

    let verb = if slots == 1 { "is" } else { "are" };
    let lacks = format!("{code} needs {} disks, but only {slots} {verb} available", code.shards());
    Some(match slots == datanodes.count() {
        true => lacks,
        false => format!("{lacks} (it uses at most {} per {})", code.parity(), cluster.domain),
    })
}

/// Returns the code that survives the loss of one failure domain and one more disk, if there is one
/// that saves space. `disks` has the number of disks in each domain.
fn default_code(disks: &[usize]) -> Option<ErasureCode> {
    let (data, parity) = match disks.len() {
        3 if disks.iter().all(|disks| *disks >= 3) => (5, 4),
        0..=3 => return None,
        4 => (2, 2),
        5 => (3, 2),
        6..=9 => (4, 2),
        _ => (6, 3),
    };
    ErasureCode::new(data, parity).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_code_survives_a_domain_and_a_disk() {
        let code = |disks: &[usize]| default_code(disks).map(|code| code.to_string());
        assert_eq!(code(&[1; 3]), None);
        assert_eq!(code(&[3, 3, 2]), None);
        assert_eq!(code(&[3, 4, 9]).unwrap(), "rs-5-4");
        for (domains, expected) in [(4, "rs-2-2"), (5, "rs-3-2"), (9, "rs-4-2"), (10, "rs-6-3")] {
            assert_eq!(code(&vec![1; domains]).unwrap(), expected);
        }
    }
}
