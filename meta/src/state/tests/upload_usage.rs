//! Uploads that an earlier version began. `invariants` checks the counters of all others after
//! every command.

use wire::block::Replication;
use wire::ids::WriteId;
use wire::names::KeyName;
use wire::om::{AbortUpload, CreateUpload, DeleteBucket, Rejection, StorageClass};
use wire::operator::{Quota, SetBucketQuota};

use super::model::World;
use super::{believed, commit_part, invariants, legacy, user};
use crate::state::Reply;
use crate::state::bucket::s3_volume;
use crate::state::command::CountUploads;

fn begin(world: &mut World) -> WriteId {
    let context = world.context(world.session(false));
    let reply = world.run(CreateUpload {
        context,
        bucket: world.bucket.clone(),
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
    let mut world = World::new();
    let (bucket, session) = (world.bucket.clone(), world.session(false));
    let mut blocks = world.borrow(8, 60);
    let mut add_part = |world: &mut World, upload, part| {
        let commit = commit_part(
            world.context(session),
            bucket.clone(),
            "k",
            upload,
            part,
            vec![blocks.remove(0)],
        );
        world.run(commit)
    };
    let quota = Quota { bytes: Some(100), count: Some(1) };
    world.run(SetBucketQuota { volume: s3_volume(), name: bucket.name.clone(), quota });

    // Together they exceed both quotas, but they were acknowledged.
    world.core.stamp = legacy;
    let uploads = [(); 3].map(|()| begin(&mut world));
    for upload in uploads {
        assert!(matches!(add_part(&mut world, upload, 1), Reply::Committed(_)));
    }

    // One ends before it is counted.
    world.core.stamp = believed;
    let (context, key) = (world.context(session), KeyName::new("k").unwrap());
    world.run(AbortUpload { context, bucket: bucket.clone(), key, upload: uploads[0] });
    let count = CountUploads { uploads: uploads.map(|upload| (bucket.id, upload)).into() };
    assert_eq!(world.run(count.clone()), Reply::Worked(2));
    assert_eq!(world.run(count), Reply::Worked(0));
    invariants::check_usage(&world.core.view());

    let refused = add_part(&mut world, uploads[1], 2);
    assert!(
        matches!(refused, Reply::Rejected(Rejection::QuotaExceeded { wanted: 180, .. })),
        "{refused:?}"
    );
    assert!(matches!(add_part(&mut world, uploads[1], 1), Reply::Committed(_)));

    let context = world.context(session);
    assert_eq!(world.run(DeleteBucket { context, bucket }), Reply::Done);
    invariants::check_usage(&world.core.view());
    world.core.work_off(false);
    invariants::check_usage(&world.core.view());
}
