//! Damages random rows of a key with versions. After an operator has deleted what is damaged, all
//! that could be read must still be there, and every invariant must hold.
//!
//! Not here: locked versions (see `locks`), which keep their data, and rows that OM finds by
//! itself.

use std::ops::ControlFlow;

use proptest::prelude::*;
use proptest::sample::Index;
use store::{Rows, Table};
use wire::om::{Rejection, VersionName};

use super::model::{self, key_name};
use super::versions::{ModelHarness, Op};
use crate::state::objects::schema::{
    KEY, NULL_VERSION, REFCOUNT, VERSION, VersionRow, key_row_key, refcount_row_key,
    versions_prefix,
};
use crate::state::objects::version;
use crate::state::recovery::damage;
use crate::state::{Reply, RowsExt, StateError, end_of};

fn op() -> impl Strategy<Value = Op> {
    let version = proptest::option::of(0u8..6);
    prop_oneof![
        4 => (1u8..7).prop_map(|blocks| {
            Op::Put { key: 0, blocks, tag: 0, retained: None, legal_hold: None }
        }),
        4 => version.clone().prop_map(|version| {
            Op::Copy { from: 0, version, to: 0, tag: Some(1), retained: None }
        }),
        // Another key shares the writes of this one, or gives it its own, and may be deleted.
        3 => (0u8..2).prop_map(|from| {
            Op::Copy { from, version: None, to: 1 - from, tag: None, retained: None }
        }),
        1 => (1u8..7).prop_map(|blocks| {
            Op::Put { key: 1, blocks, tag: 0, retained: None, legal_hold: None }
        }),
        1 => version.clone().prop_map(|version| Op::Delete { versions: vec![(1, version, false)] }),
        2 => (1u8..4).prop_map(|blocks| {
            Op::Other(model::Op::Stage { session: false, key: 0, blocks })
        }),
        1 => (1u8..7).prop_map(|blocks| Op::Complete { key: 0, blocks }),
        3 => version.prop_map(|version| Op::Delete { versions: vec![(0, version, false)] }),
        2 => any::<bool>().prop_map(|is_enabled| Op::Versioning { is_enabled }),
    ]
}

/// Returns the names of the key's readable versions, and all rows about them.
fn readable_versions(harness: &ModelHarness) -> (Vec<VersionName>, Vec<(Table, Vec<u8>)>) {
    let (view, bucket, key) =
        (harness.workload.core.view(), harness.workload.bucket.id, key_name(0));
    let row_key = key_row_key(bucket, key.as_bytes());
    let (mut names, mut rows) = (Vec::new(), vec![(KEY, row_key.clone()), (NULL_VERSION, row_key)]);
    if let Ok(Some(row)) = version::current(&view, bucket, &key) {
        names.push(row.head.name());
        rows.push((REFCOUNT, refcount_row_key(row.rest.write_id, (bucket, &key))));
    }

    let prefix = versions_prefix(bucket, key.as_bytes());
    view.scan_readable(VERSION, &prefix, Some(&end_of(&prefix)), &mut |row_key, value| {
        let row = VersionRow::decode(row_key, value)?;
        names.push(row.name());
        rows.push((VERSION, row_key.to_vec()));
        if let VersionRow::Object(row) = row {
            rows.push((REFCOUNT, refcount_row_key(row.rest.write_id, (bucket, &key))));
        }
        Ok(ControlFlow::Continue(()))
    })
    .unwrap();

    rows.sort_by_key(|(table, row_key)| (table.index(), row_key.clone()));
    rows.dedup();
    rows.retain(|(table, row_key)| !matches!(view.get(*table, row_key), Ok(None)));
    (names, rows)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    #[test]
    fn whatever_can_be_read_stays_whole(
        ops in proptest::collection::vec(op(), 1..20),
        damaged in proptest::collection::vec(any::<Index>(), 1..4),
    ) {
        let mut harness = ModelHarness::new();
        ops.into_iter().for_each(|op| harness.step(op));
        // While an upload is cleaned up, its blocks would be kept.
        harness.step(Op::Other(model::Op::Work { steps: 100, after_grace: false }));

        let (_, mut rows) = readable_versions(&harness);
        for at in damaged {
            if !rows.is_empty() {
                let (table, row_key) = rows.swap_remove(at.index(rows.len()));
                harness.workload.core.store.corrupt_row(table, &row_key);
            }
        }
        let (readable, _) = readable_versions(&harness);

        let (bucket, core) = (harness.workload.bucket.name.clone(), &mut harness.workload.core);
        match damage::diagnose(&core.view(), bucket, key_name(0), core.index, core.now_ms) {
            Ok(found) => {
                let reply = core.apply(found.command);
                prop_assert!(matches!(reply, Reply::Worked(_)), "{reply:?}");
            }
            // There was nothing to damage.
            Err(StateError::Reject(Rejection::NoSuchKey)) => {}
            Err(error) => panic!("{error:?}"),
        }

        prop_assert_eq!(readable_versions(&harness).0, readable);
        harness.workload.check();
    }
}
