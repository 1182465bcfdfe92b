//! `ferrozone admin damage | delete-damaged`: shows what is damaged, and deletes keys whose
//! metadata is.

use admin_api::{Damage, GetDamage, KeyRef};
use wire::names::{BucketName, KeyName};
use wire::om::operator::DeleteDamagedKey;

use crate::address::S3Address;
use crate::api::CliContext;
use crate::show::{count, table};

pub(super) async fn run(context: &CliContext) -> anyhow::Result<()> {
    context.show(GetDamage {}, text).await
}

pub(super) async fn delete(
    context: &CliContext,
    (bucket, name): (BucketName, KeyName),
) -> anyhow::Result<()> {
    let key = S3Address::new(bucket.as_str(), name.as_str());
    let deleted = context.api.call(DeleteDamagedKey { bucket, key: name }).await?;
    let kept = match deleted.kept_blocks {
        0 => String::new(),
        kept => format!(
            " {} of that name remain on the disks, because the damaged metadata does not show \
             whether another object needs them.",
            count(kept, "block")
        ),
    };
    context.done(&deleted, &format!("Deleted the damaged parts of {key}.{kept}"))
}

pub(super) fn text(damage: &Damage) -> String {
    let mut keys = damage.unreadable_keys.clone();
    keys.retain(|key| damage.undecryptable.keys.binary_search(key).is_err());
    let has_keys = damage.names_keys() || !damage.under_replicated.keys.is_empty();
    if !has_keys && damage.rows.count == 0 && damage.is_complete() {
        return "No object is known to be lost or at risk.\n".to_owned();
    }

    let unknown =
        |id| format!("OM group {id} is not responding, so its objects were not checked.\n");
    let mut parts = Vec::from_iter(damage.silent_om_groups.iter().map(unknown));
    if !damage.silent_disks.is_empty() {
        let head = "Unchecked objects: these disks do not report. Their objects may be at risk, \
            unreadable or lost.\nThey are listed when the disks return or time out. See: ferrozone \
            status";
        let rows = damage.silent_disks.iter().map(|name| vec![name.clone()]);
        parts.push(format!("{head}\n\n{}", table(&["disk"], rows)));
    }
    if !keys.is_empty() {
        let more = if damage.has_more_keys { "There are more.\n" } else { "" };
        let head = "Lost objects: no replica has all of their data intact. Upload them again from \
            a backup.\nThe damage may be in an older version, so delete one only after its \
            download has failed.";
        parts.push(format!("{head}\n\n{}{more}", key_table(&keys)));
    }

    if damage.is_scan_incomplete {
        parts.push(
            "The scan of all containers is incomplete, so more objects may be affected.\n".into(),
        );
    }
    if damage.is_checking_encryption {
        parts.push("The search for objects whose encryption key is lost is not finished.\n".into());
    }
    if !damage.undecryptable.keys.is_empty() {
        let more = if damage.undecryptable.has_more { "There are more.\n" } else { "" };
        let head = "Lost objects: a recovery has lost their encryption key.\nA backup or a \
            directory replaced-* may still have it (docs/guides/recovery.md#lost-encryption-keys).";
        parts.push(format!("{head}\n\n{}{more}", key_table(&damage.undecryptable.keys)));
    }

    if !damage.unreachable.keys.is_empty() {
        let more = if damage.unreachable.has_more { "There are more.\n" } else { "" };
        let head = "Unreachable objects: their data may be intact on a replica that is not in \
             service.\nKeep them, and bring the unavailable nodes or disks back online.";
        parts.push(format!("{head}\n\n{}{more}", key_table(&damage.unreachable.keys)));
    }

    if !damage.at_risk.keys.is_empty() {
        let more = if damage.at_risk.has_more { "There are more.\n" } else { "" };
        let head = "Objects at risk: a replica of their data is damaged or missing.\nIf this \
            persists, download them and upload them again.";
        parts.push(format!("{head}\n\n{}{more}", key_table(&damage.at_risk.keys)));
    }

    if !damage.under_replicated.keys.is_empty() {
        let more = if damage.under_replicated.has_more { "There are more.\n" } else { "" };
        let head = "Under-replicated objects: they can be read, but have too few replicas.\nRepair \
                    copies them once enough disks are available: ferrozone admin repair";
        parts.push(format!("{head}\n\n{}{more}", key_table(&damage.under_replicated.keys)));
    }

    if damage.rows.count > 0 {
        let rows = damage.rows.rows.iter().map(|row| {
            let name = |name: &Option<String>| name.clone().unwrap_or_else(|| "-".to_owned());
            vec![row.table.clone(), name(&row.bucket), name(&row.key)]
        });
        let head = format!("{} of OM's metadata cannot be read.", count(damage.rows.count, "row"));
        parts.push(format!("{head}\n\n{}", table(&["table", "bucket", "key"], rows)));
    }

    parts.join("\n")
}

fn key_table(keys: &[KeyRef]) -> String {
    let rows = keys.iter().map(|key| {
        [&key.bucket, &key.key].map(|name| name.clone().unwrap_or_else(|| "?".to_owned())).to_vec()
    });
    let note = match keys.iter().flat_map(|key| &key.bucket).any(|name| name.contains('@')) {
        true => "BUCKET@NAME is a snapshot. Its object is listed until the snapshot is deleted.\n",
        false => "",
    };
    table(&["bucket", "key"], rows) + note
}

#[cfg(test)]
mod tests {
    use wire::om::operator::{DamagedRow, DamagedRows};

    use super::*;

    #[test]
    fn keys_and_rows_are_named() {
        let name = |name: &str| Some(name.to_owned());
        let row = DamagedRow { table: "key".to_owned(), bucket: name("b"), key: name("y") };
        let mut damage = Damage {
            unreadable_keys: vec![KeyRef { bucket: name("b"), key: name("x") }],
            has_more_keys: false,
            silent_om_groups: Vec::new(),
            at_risk: Default::default(),
            unreachable: Default::default(),
            under_replicated: Default::default(),
            undecryptable: Default::default(),
            is_checking_encryption: false,
            is_scan_incomplete: false,
            silent_disks: Vec::new(),
            rows: DamagedRows { count: 1, rows: vec![row], undecryptable: None },
        };

        assert_eq!(
            text(&damage),
            "Lost objects: no replica has all of their data intact. Upload them again from a backup.\nThe damage may be in an older version, so delete one only after its download \
             has failed.\n\nBUCKET  \
             KEY\nb       x\n\n1 row of OM's metadata cannot be read.\n\nTABLE  BUCKET  KEY\n\
             key    b       y\n"
        );

        (damage.unreadable_keys, damage.rows) = (Vec::new(), DamagedRows::default());
        assert_eq!(text(&damage), "No object is known to be lost or at risk.\n");

        damage.silent_om_groups.push(wire::ids::OmGroupId(2));
        assert_eq!(
            text(&damage),
            "OM group 2 is not responding, so its objects were not checked.\n"
        );
    }
}
