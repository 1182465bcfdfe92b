//! Uploads that an earlier version began. `invariants` checks the counters of all others after
//! every command.

use wire::block::Replication;
use wire::ids::WriteId;
use wire::names::KeyName;
use wire::om::{AbortUpload, CreateUpload, DeleteBucket, Rejection, StorageClass};
use wire::operator::{Quota, SetBucketQuota};

use super::model::Workload;
use super::{believed, commit_part, invariants, legacy, user};
use crate::state::Reply;
use crate::state::bucket::s3_volume;
use crate::state::command::CountUploads;

fn begin(workload: &mut Workload) -> WriteId {
    let context = workload.context(workload.session(false));
    let reply = workload.run(CreateUpload {
        context,
        bucket: workload.bucket.clone(),
        key: KeyName::new("k").unwrap(),
        owner: user("root"),
        storage_class: StorageClass::Standard,
        replication: Replication::One,
        attributes: Default::default(),
        checksum: None,
        options: Default::default(),
    });
    assert_eq!(reply, Reply::Upload(context.write_id()));
    context.write_id()
}

#[test]
fn uploads_of_an_earlier_version_are_replayed_alike_and_counted_once() {
    let mut workload = Workload::new();
    let (bucket, session) = (workload.bucket.clone(), workload.session(false));
    let mut blocks = workload.borrow(8, 60);
    let mut add_part = |workload: &mut Workload, upload, part| {
        let commit = commit_part(
            workload.context(session),
            bucket.clone(),
            "k",
            upload,
            part,
            vec![blocks.remove(0)],
        );
        workload.run(commit)
    };
    let quota = Quota { bytes: Some(100), count: Some(1) };
    workload.run(SetBucketQuota { volume: s3_volume(), name: bucket.name.clone(), quota });

    // Together they exceed both quotas, but they were acknowledged.
    workload.core.stamp = legacy;
    let uploads = [(); 3].map(|()| begin(&mut workload));
    for upload in uploads {
        assert!(matches!(add_part(&mut workload, upload, 1), Reply::Committed(_)));
    }

    // One ends before it is counted.
    workload.core.stamp = believed;
    let (context, key) = (workload.context(session), KeyName::new("k").unwrap());
    workload.run(AbortUpload { context, bucket: bucket.clone(), key, upload: uploads[0] });
    let count = CountUploads { uploads: uploads.map(|upload| (bucket.id, upload)).into() };
    assert_eq!(workload.run(count.clone()), Reply::Worked(2));
    assert_eq!(workload.run(count), Reply::Worked(0));
    invariants::check_usage(&workload.core.view());

    let refused = add_part(&mut workload, uploads[1], 2);
    assert!(
        matches!(refused, Reply::Rejected(Rejection::QuotaExceeded { wanted: 180, .. })),
        "{refused:?}"
    );
    assert!(matches!(add_part(&mut workload, uploads[1], 1), Reply::Committed(_)));

    let context = workload.context(session);
    assert_eq!(workload.run(DeleteBucket { context, bucket }), Reply::Done);
    invariants::check_usage(&workload.core.view());
    workload.core.work_off(false);
    invariants::check_usage(&workload.core.view());
}
