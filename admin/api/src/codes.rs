//! Machine-readable codes for problems and errors, so that clients need not parse messages.
//!
//! Invariant: a code keeps its name and its meaning. docs/reference/admin-codes.md lists all of
//! them.

use serde::{Deserialize, Serialize};

/// The kind of a problem of the status.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum ProblemCode {
    /// OM or SCM is not responding.
    ServiceSilent,
    /// A part of the status could not be determined.
    CheckFailed,
    /// OM or SCM has no leader.
    NoLeader,
    /// A voter is not responding to its leader.
    VoterSilent,
    /// A voter responds, but lags behind its leader.
    VoterBehind,
    /// A replica that is to become a voter is not responding.
    LearnerSilent,
    /// The disk of a voter is too full for new metadata.
    VoterFull,
    /// A group has two voters, and has no quorum if either fails.
    TwoVoters,
    /// One node has so many voters that their group has no quorum if it fails.
    VotersShareNode,
    /// A sole voter has no backup of its state file.
    StateUnprotected,
    /// The check of a replica's state file has failed.
    StateCheckFailed,
    /// A replica needs a snapshot, and the last one did not arrive.
    SnapshotFailing,
    /// The metadata on a node's hard disks is outgrowing its memory.
    MetadataNeedsSsd,
    /// An OM group that gets new buckets is near a billion keys.
    OmGroupNearlyFull,
    /// An OM group was added, and does not have a voter on each of its nodes yet.
    OmGroupNotFounded,
    /// An OM group has not reported its buckets since group 0 was recovered.
    OmGroupUnlisted,
    /// The clock of OM's leader has jumped forward, or the node was off for long.
    ClockJumped,
    /// The clock of OM's leader is behind a time that it has seen.
    ClockBehind,
    /// A node is down. One without disks is reported only after `scm.dead_after`.
    NodeDown,
    /// A second process with a node's identity was rejected in the last ten minutes.
    NodeDuplicate,
    /// A datanode has missed its latest heartbeats.
    DatanodeSilent,
    /// A datanode has been silent for `scm.stale_after`.
    DatanodeStale,
    /// A datanode has been silent for `scm.dead_after`.
    DatanodeDead,
    /// A datanode has sent no heartbeat to the current SCM leader.
    DatanodeUnknown,
    /// Writes wait or fail, because too few datanodes are writable.
    TooFewDatanodes,
    /// A disk of a datanode has failed.
    DiskFailed,
    /// Many reads of a disk have failed. It is still read while its replicas are replaced.
    DiskFailing,
    /// A disk is many times slower than it was, and than the others.
    DiskSlow,
    /// A node is running, but some other nodes cannot reach it.
    LinkDown,
    /// A disk of a server with several has failed, or was not usable at startup.
    DiskUnused,
    /// Several directories of a server are on one device.
    SharedDevice,
    /// A disk is fuller than `admin.disk_full_percent`.
    DiskNearlyFull,
    /// Objects are rejected, because too many datanodes are full.
    StoreFull,
    /// A disk has not been verified in time.
    ScrubOverdue,
    /// Containers cannot be read.
    ContainersMissing,
    /// Containers have a damaged replica.
    ContainersDamaged,
    /// Containers have damage that cannot be repaired.
    ContainersBeyondRepair,
    /// Containers have too few replicas or shards.
    ContainersUnderReplicated,
    /// Replicas of a container share a node or a rack.
    ContainersMisplaced,
    /// Containers have a replica on a datanode that does not report, or are not checked yet.
    ContainersUnconfirmed,
    /// The data of some keys is lost.
    KeysUnreadable,
    /// Keys cannot be read while a datanode or a disk is unavailable.
    KeysUnreachable,
    /// A replica of the data of some keys is damaged or missing.
    KeysAtRisk,
    /// The metadata of some keys is damaged.
    KeyRowsDamaged,
    /// Other rows of OM are damaged.
    RowsDamaged,
    /// A worker is paused.
    WorkerPaused,
    /// It is not known whether workers are paused.
    PauseUnknown,
    /// Freed blocks have waited too long for their deletion.
    DeletionLate,
    /// A lifecycle scan is taking more than a day.
    LifecycleLate,
    /// Metadata was reinitialized or may be incomplete, and that is not confirmed.
    MetadataLost,
    /// A disk knows of changes that the metadata lacks, so the store has stopped.
    MetadataRolledBack,
    /// Metadata was recovered, and clients are not admitted yet.
    StoreClosed,
    /// Metadata was recovered, and that is not confirmed.
    RestoreUnconfirmed,
    /// The scheduled backups of a node fail, or an automatic backup cannot be used.
    BackupFailing,
    /// A scheduled backup is overdue.
    BackupOverdue,
    /// Every node runs the new version, but the upgrade is not finalized.
    UpgradeNotFinalized,
    /// The store is from before the first release, and its upgrade has not finished.
    UpgradeRequired,
    /// A rotation of the cluster key has not finished, so the old key is still accepted.
    KeyRotationUnfinished,
    /// Deliveries to a target fail.
    TargetFailing,
    /// Deliveries to a target are behind.
    TargetBehind,
    /// Some keys or events have not reached their target.
    ChangesUndelivered,
    /// Events for a target were dropped.
    EventsDropped,
    /// The access log of a gateway loses lines.
    AccessLogFailing,
    /// A target does not accept alerts.
    AlertsFailing,
    /// A node cannot keep its token for Vault valid.
    VaultTokenFailing,
    /// Old multipart uploads that were never completed take significant space.
    AbandonedUploads,
    /// The last apply of a provisioning file had to skip some of its items.
    ProvisioningConflict,
    /// The TLS certificate of a port expires soon.
    CertificateExpiring,
    /// The TLS certificate of a port has expired, or is not valid yet.
    CertificateInvalid,
    /// The files of a TLS certificate have changed, and cannot be used.
    CertificateReloadFailed,
    /// A node of another version has sent a code that this version does not know.
    #[default]
    #[serde(other)]
    Unknown,
}

/// Why a call was refused, where the code of the refusal has several causes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum Reason {
    /// The call was signed for another node, or for this one before its restart.
    WrongChallenge,
    /// No account has this name, or more than one has.
    NoSuchAccount,
    /// The user, group, role, policy or provider does not exist, or a part of it.
    NoSuchEntity,
    /// The access key does not exist.
    NoSuchAccessKey,
    /// The volume does not exist.
    NoSuchVolume,
    /// The bucket does not exist.
    NoSuchBucket,
    /// The key does not exist.
    NoSuchKey,
    /// The version does not exist, or is a delete marker.
    NoSuchVersion,
    /// The upload does not exist.
    NoSuchUpload,
    /// The encryption key does not exist.
    NoSuchEncryptionKey,
    /// The datanode does not exist.
    NoSuchDatanode,
    /// No node with this name is known.
    NoSuchNode,
    /// The OM group does not exist.
    NoSuchOmGroup,
    /// The container does not exist.
    NoSuchContainer,
    /// The gateway does not exist.
    NoSuchGateway,
    /// The target does not exist.
    NoSuchTarget,
    /// No gateway remembers the request.
    NoSuchRequest,
    /// The path names something else that does not exist, such as a third service.
    NoSuchResource,
    /// The first account cannot be suspended, imported or deleted.
    FirstAccount,
    /// The account still has buckets.
    AccountHasBuckets,
    /// Only its users, groups, roles, policies or providers keep the account from being deleted.
    AccountHasEntities,
    /// An account, an entity or an access key has this name already.
    EntityExists,
    /// Something depends on the entity that is to be deleted.
    EntityInUse,
    /// There would be too many of something, or a document is too large.
    LimitExceeded,
    /// Only the account's root or the operator may make this change.
    RootOnly,
    /// The user has other rights for this bucket already.
    GrantDiffers,
    /// The name of the volume is taken.
    VolumeExists,
    /// The volume still has buckets.
    VolumeNotEmpty,
    /// The name of the bucket is taken.
    BucketExists,
    /// The bucket still has keys.
    BucketNotEmpty,
    /// The owner has the maximum number of buckets.
    TooManyBuckets,
    /// The call would exceed a quota.
    QuotaExceeded,
    /// Object lock protects the version.
    Locked,
    /// A row that the call needs is damaged.
    DamagedRow,
    /// An encryption key has this name already.
    EncryptionKeyExists,
    /// The encryption key is disabled.
    EncryptionKeyDisabled,
    /// A bucket uses the target.
    TargetInUse,
    /// Several datanodes have this name.
    AmbiguousDatanode,
    /// Several nodes have this name or address.
    AmbiguousNode,
    /// Three replicas need three datanodes in service.
    TooFewDatanodes,
    /// Without this member, its group would survive fewer failures.
    ToleranceLost,
    /// The node holds another OM group.
    NodeHasOmGroup,
    /// The node is stopped or decommissioned.
    NodeUnavailable,
    /// Not every node runs the new version.
    NodesNotUpgraded,
    /// No gateway runs, or this node has no replica of the group.
    RoleAbsent,
    /// OM or SCM rejects the call in its current state for another reason.
    Refused,
    /// A node of another version has sent a code that this version does not know.
    #[serde(other)]
    Unknown,
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the codes of the table under a heading of the manual.
    fn documented(heading: &str) -> Vec<&'static str> {
        let manual = include_str!("../../../docs/reference/admin-codes.md");
        let section = manual.split("\n## ").find(|section| section.starts_with(heading)).unwrap();
        section.lines().filter_map(|line| line.strip_prefix("| `")?.split('`').next()).collect()
    }

    fn declared<T: schemars::JsonSchema>() -> Vec<String> {
        let schema = schemars::schema_for!(T).to_value();
        let variants = schema["oneOf"].as_array().unwrap().iter();
        variants.map(|variant| variant["const"].as_str().unwrap().to_owned()).collect()
    }

    #[test]
    fn the_manual_lists_every_code() {
        assert_eq!(documented("Problems"), declared::<ProblemCode>());
        assert_eq!(documented("Reasons"), declared::<Reason>());
    }

    #[test]
    fn answers_of_other_versions_are_understood() {
        let problem = r#"{"severity": "warning", "what": "a", "action": "b"}"#;
        let problem: crate::Problem = serde_json::from_str(problem).unwrap();
        assert_eq!(problem.code, ProblemCode::Unknown);

        let refusal = r#"{"code": "conflict", "reason": "of_next_year", "message": "a"}"#;
        let refusal: crate::ErrorResponse = serde_json::from_str(refusal).unwrap();
        assert_eq!(refusal.reason, Some(Reason::Unknown));
    }
}
