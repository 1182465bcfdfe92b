//! Reports which objects are affected by corrupt or missing data. SCM knows the damaged blocks, and
//! OM maps them to object keys. The report distinguishes:
//!
//! * *Lost*: no replica can provide one of the object's blocks, or its encryption key is gone.
//! * *Unreachable*: the data cannot be read now, but an offline datanode or disk may still have it.
//! * *At risk*: some copy of a block is corrupt or missing, and repair has not yet restored it.
//! * *Under-replicated*: the object is in a container with too few replicas.
//!
//! The report says what it could not check, such as the objects on a disk that does not report.
//!
//! It also lists corrupt rows in OM's database. If no other OM replica has an intact copy of such a
//! row, the only remedy is to delete the object.

use std::collections::BTreeSet;

use admin_api::{Damage, GetDamage, KeyList, KeyRef};
use wire::cluster::node::LivenessInfo;
use wire::ids::{BlockId, ContainerId, LocalId, OmGroupId};
use wire::limits::PAGE_MAX;
use wire::om::operator::{DeleteDamagedKey, ListContainerKeys, ListDamagedRows, ListKeysOfBlocks};
use wire::scm::operator::{
    ContainerDetails, ContainerHealth, DamageScope, DatanodeInfo, GetContainers, ListContainers,
    ListDatanodes, ListUnreadableBlocks, RepairInfo, ReplicaInfo,
};
use wire::storage::reconcile::GetRestoreUnconfirmed;

use crate::context::AdminContext;
use crate::endpoints::storage::two_disks;
use crate::error::ApiResult;
use crate::route::Route;

/// Maximum number of keys in a report.
const KEYS_MAX: usize = 10_000;

pub(crate) fn routes() -> Vec<Route> {
    vec![Route::new(get), Route::new(AdminContext::om::<DeleteDamagedKey>)]
}

async fn get(context: &AdminContext, _: GetDamage) -> ApiResult<Damage> {
    // These are asked first, because the scan may finish, or a disk report, between two lists.
    let repair = context.scm(wire::scm::operator::GetRepair {}).await?;
    let datanodes = context.scm(ListDatanodes {}).await?;
    let mut damage = find(context, KEYS_MAX).await?;
    add_unchecked(&mut damage, &repair, &datanodes);
    let mut keys = under_replicated_keys(context, &damage.silent_om_groups).await?;

    let worse = [&damage.unreadable_keys, &damage.unreachable.keys, &damage.at_risk.keys];
    keys.keys.retain(|key| worse.iter().all(|list| list.binary_search(key).is_err()));
    keys.truncate(KEYS_MAX);
    damage.under_replicated = keys;
    Ok(damage)
}

/// Records what the lists of a report may lack. SCM trusts a disk until it is dead, so that a restart
/// causes no copies, and knows no damage on it until then.
pub(crate) fn add_unchecked(damage: &mut Damage, repair: &RepairInfo, datanodes: &[DatanodeInfo]) {
    let silent = datanodes.iter().filter(|datanode| {
        datanode.containers > 0
            && !matches!(datanode.liveness, LivenessInfo::Live | LivenessInfo::Dead)
    });
    damage.silent_disks = silent.map(|datanode| datanode.node.clone()).collect();
    damage.is_scan_incomplete = repair.redundancy.is_scan_incomplete;
}

async fn under_replicated_keys(context: &AdminContext, silent: &[OmGroupId]) -> ApiResult<KeyList> {
    let (mut found, mut after) = (KeySet::default(), ContainerId(0));
    let is_pair = two_disks::is_pair(context).await?;
    loop {
        let health = ContainerHealth::UnderReplicated;
        let page = context.scm(containers_with(health, after)).await?;
        let is_last = page.len() < PAGE_MAX as usize;

        for mut details in page {
            after = details.container;
            if is_pair {
                two_disks::accept_two_replicas(&mut details);
            }
            if details.health.contains(&health) && !silent.contains(&after.group()) {
                found.add_container(context, after, KEYS_MAX).await?;
            }
        }
        if is_last || found.has_more {
            return Ok(found.into_list());
        }
    }
}

fn containers_with(health: ContainerHealth, after: ContainerId) -> ListContainers {
    ListContainers { after, max: PAGE_MAX, state: None, datanode: None, health: Some(health) }
}

/// Returns what is known to be damaged. See [`keys`] for `enough`.
pub(crate) async fn find(context: &AdminContext, enough: usize) -> ApiResult<Damage> {
    let (mut rows, silent) = context.om_partial(ListDamagedRows { max: PAGE_MAX }).await?;

    // A block that repair declares lost in the meantime moves from the first list to the second.
    let mut at_risk = keys(context, DamageScope::SomeReplicas, enough, &silent).await?;
    let (mut lost, mut unreachable) = unreadable_keys(context, enough, &silent).await?;
    add_keys_of_missing(context, &mut lost, &mut unreachable, enough, &silent).await?;

    let encrypted = rows.undecryptable.take().unwrap_or_default();
    let named = encrypted.rows.into_iter().map(|row| KeyRef { bucket: row.bucket, key: row.key });
    let undecryptable = KeySet { keys: named.collect(), has_more: encrypted.has_more };
    lost.keys.extend(undecryptable.keys.iter().cloned());
    lost.has_more |= undecryptable.has_more;
    let (lost, mut unreachable) = (lost.into_list(), unreachable.into_list());

    // Each key is listed once, in the category of its worst block.
    let is_in = |list: &KeyList, key: &KeyRef| list.keys.binary_search(key).is_ok();
    unreachable.keys.retain(|key| !is_in(&lost, key));
    at_risk.keys.retain(|key| !is_in(&lost, key) && !is_in(&unreachable, key));
    unreachable.truncate(enough);
    at_risk.truncate(enough);
    Ok(Damage {
        unreadable_keys: lost.keys,
        has_more_keys: lost.has_more,
        rows,
        at_risk,
        unreachable,
        undecryptable: undecryptable.into_list(),
        is_checking_encryption: encrypted.is_pending,
        is_scan_incomplete: false,
        silent_disks: Vec::new(),
        under_replicated: KeyList::default(),
        silent_om_groups: silent,
    })
}

#[derive(Default)]
struct KeySet {
    keys: BTreeSet<KeyRef>,
    has_more: bool,
}

impl KeySet {
    /// Adds the keys that need `blocks`, unless there are `enough` already.
    async fn add(
        &mut self,
        context: &AdminContext,
        mut blocks: Vec<BlockId>,
        enough: usize,
        silent: &[OmGroupId],
    ) -> ApiResult<()> {
        blocks.retain(|block| !silent.contains(&block.container.group()));
        if blocks.is_empty() {
            return Ok(());
        }
        if self.keys.len() >= enough {
            self.has_more = true;
            return Ok(());
        }

        let named = context.om(ListKeysOfBlocks { blocks }).await?;
        self.keys
            .extend(named.into_iter().map(|named| KeyRef { bucket: named.bucket, key: named.key }));
        Ok(())
    }

    /// Adds the keys with data in a container, until there are more than `enough`.
    async fn add_container(
        &mut self,
        context: &AdminContext,
        container: ContainerId,
        enough: usize,
    ) -> ApiResult<()> {
        let mut after = Some(LocalId(0));
        while let Some(last) = after {
            if self.keys.len() > enough {
                self.has_more = true;
                break;
            }

            let page =
                context.om(ListContainerKeys { container, after: last, max: PAGE_MAX }).await?;
            after = page.blocks.last().filter(|_| page.is_truncated).map(|block| block.local);
            let live = page.blocks.into_iter().filter(|block| !block.is_freed);
            self.keys.extend(live.map(|block| KeyRef { bucket: block.bucket, key: block.key }));
        }
        Ok(())
    }

    fn into_list(self) -> KeyList {
        KeyList { keys: self.keys.into_iter().collect(), has_more: self.has_more }
    }
}

/// Returns the keys of unreadable blocks. The search ends after the page that brings their number
/// to `enough`. It leaves out the `silent` groups.
pub(crate) async fn keys(
    context: &AdminContext,
    scope: DamageScope,
    enough: usize,
    silent: &[OmGroupId],
) -> ApiResult<KeyList> {
    let (mut found, mut after) = (KeySet::default(), None);
    loop {
        let blocks = context.scm(ListUnreadableBlocks { after, max: PAGE_MAX, scope }).await?;
        let is_last = blocks.len() < PAGE_MAX as usize;
        after = blocks.last().copied();
        found.add(context, blocks, enough, silent).await?;
        if is_last || found.has_more {
            return Ok(found.into_list());
        }
    }
}

/// Returns the keys of blocks that no reachable replica can provide: those that are lost, and those
/// that another replica may bring back.
async fn unreadable_keys(
    context: &AdminContext,
    enough: usize,
    silent: &[OmGroupId],
) -> ApiResult<(KeySet, KeySet)> {
    let (mut lost, mut unreachable) = (KeySet::default(), KeySet::default());
    let (scope, mut after) = (DamageScope::AllReplicas, None);
    loop {
        let blocks = context.scm(ListUnreadableBlocks { after, max: PAGE_MAX, scope }).await?;
        let is_last = blocks.len() < PAGE_MAX as usize;
        after = blocks.last().copied();

        let hopeful = containers_with_other_replicas(context, &blocks).await?;
        let (away, gone) = blocks.into_iter().partition(|block| hopeful.contains(&block.container));
        unreachable.add(context, away, enough, silent).await?;
        lost.add(context, gone, enough, silent).await?;
        if is_last || lost.has_more {
            return Ok((lost, unreachable));
        }
    }
}

/// Returns the containers of `blocks` with a replica that has not said whether it can read them.
async fn containers_with_other_replicas(
    context: &AdminContext,
    blocks: &[BlockId],
) -> ApiResult<BTreeSet<ContainerId>> {
    let mut containers: Vec<ContainerId> = blocks.iter().map(|block| block.container).collect();
    containers.dedup();
    if containers.is_empty() {
        return Ok(BTreeSet::new());
    }

    let datanodes = context.scm(ListDatanodes {}).await?;
    let mut details = context.scm(GetContainers { containers }).await?;
    details.retain(|found| found.replicas.iter().any(|replica| may_return(replica, &datanodes)));
    Ok(details.into_iter().map(|found| found.container).collect())
}

/// Returns whether a replica that clients cannot read now may be read again: its datanode or disk
/// is offline, or SCM keeps it in case it has the last copy of a block.
fn may_return(replica: &ReplicaInfo, datanodes: &[DatanodeInfo]) -> bool {
    // A datanode that is not listed was removed by an operator, so its replicas never return.
    let Some(datanode) = datanodes.iter().find(|found| found.datanode.id == replica.datanode)
    else {
        return false;
    };
    let may_be_on = |path: &str| replica.disk.is_empty() || replica.disk == path;
    let is_away = replica.liveness != LivenessInfo::Live
        || datanode.disks.iter().any(|disk| disk.is_failed && may_be_on(&disk.path));

    match replica.state.as_str() {
        "valid" => is_away,
        "invalid" => is_away || replica.is_reported,
        _ => false,
    }
}

/// Adds the keys in containers without a reachable replica, until there are more than `enough`.
async fn add_keys_of_missing(
    context: &AdminContext,
    lost: &mut KeySet,
    unreachable: &mut KeySet,
    enough: usize,
    silent: &[OmGroupId],
) -> ApiResult<()> {
    let mut missing =
        context.scm(containers_with(ContainerHealth::Missing, ContainerId(0))).await?;
    if missing.is_empty() {
        return Ok(());
    }
    unreachable.has_more |= missing.len() == PAGE_MAX as usize;
    missing.retain(|found| !silent.contains(&found.container.group()));

    // After a restore, a datanode that SCM does not know yet may have the container.
    let datanodes = context.scm(ListDatanodes {}).await?;
    let is_restored = context.scm(GetRestoreUnconfirmed {}).await?;
    for ContainerDetails { container, replicas, .. } in missing {
        let is_away = is_restored || replicas.iter().any(|replica| may_return(replica, &datanodes));
        let found = if is_away { &mut *unreachable } else { &mut *lost };
        found.add_container(context, container, enough).await?;
    }
    Ok(())
}
