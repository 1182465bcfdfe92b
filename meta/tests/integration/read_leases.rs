//! A read lease keeps the blocks and the block list of a deleted object.

mod slow {
    use std::sync::Arc;
    use std::time::{Duration, Instant};

    use tempfile::TempDir;
    use wire::ids::OmGroupId;
    use wire::om::{DeleteKeys, GetLayout, RenewReadLeases, RenewTokens, WriteCondition};

    use crate::support::{FakeScm, OmFixture, config, entry, key};

    /// Pauses between two checks. The deadline is so long that only a hang reaches it.
    async fn pause(started: Instant) {
        assert!(started.elapsed() < Duration::from_secs(120), "nothing is deleted");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }

    #[tokio::test]
    async fn only_the_write_that_is_being_read_outlasts_its_grace_period() {
        let (dir, scm) = (TempDir::new().unwrap(), Arc::<FakeScm>::default());
        let mut fixture = OmFixture::open_with(config(&dir), scm.clone()).await;
        let bucket = fixture.create_bucket("first").await;
        let loan = fixture.loan(12).await;

        // Six blocks do not fit into the object's row.
        let mut objects = Vec::new();
        for (name, ids) in [("read", 0..6), ("other", 6..12)] {
            let entries = Vec::from_iter(ids.map(|at| entry(&loan, at, 10)));
            let commit = fixture.commit_request(&bucket, name, entries.clone());
            let write_id = commit.context.write_id();
            fixture.call(commit).await.unwrap();
            objects.push((GetLayout { bucket: bucket.clone(), write_id, from: 0 }, entries));
        }
        let [(read, read_entries), (other, other_entries)] = &objects[..] else { unreachable!() };
        let renew = RenewReadLeases { group: OmGroupId::FIRST, writes: vec![(read.write_id, 0)] };
        fixture.call(renew.clone()).await.unwrap();

        let keys = Vec::from(["read", "other"].map(|name| (key(name), WriteCondition::None)));
        let (context, versions) = (fixture.context(), Vec::new());
        let delete = DeleteKeys { context, bucket, keys, versions, modified_ms: None };
        fixture.call(delete).await.unwrap();

        let started = Instant::now();
        let is_deleted = |block| scm.state.lock().deleted.contains(&block);
        while !is_deleted(other_entries[5].block) || fixture.call(other.clone()).await.is_ok() {
            fixture.call(renew.clone()).await.unwrap();
            pause(started).await;
        }
        assert_eq!(&fixture.call(read.clone()).await.unwrap().entries, read_entries);
        let blocks = read_entries.iter().map(|entry| (entry.block, 10)).collect();
        fixture.call(RenewTokens { blocks }).await.unwrap();
        assert!(!read_entries.iter().any(|entry| is_deleted(entry.block)));

        // Without renewals, the lease expires.
        while !is_deleted(read_entries[5].block) || fixture.call(read.clone()).await.is_ok() {
            pause(started).await;
        }
        fixture.om.shutdown().await;
    }
}
