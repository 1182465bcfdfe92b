//! A bucket's Object Ownership and Block Public Access settings. `authorize` applies them.

use serde::{Deserialize, Serialize};

/// A bucket's setting that says who owns the objects that others write, and whether ACLs count.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum Ownership {
    /// The bucket's owner owns all objects, and no ACL counts.
    #[default]
    BucketOwnerEnforced,
    /// As `ObjectWriter`, but an object written with the ACL `bucket-owner-full-control` belongs to
    /// the bucket's owner.
    BucketOwnerPreferred,
    /// An object belongs to the user who wrote it.
    ObjectWriter,
}

impl Ownership {
    /// Returns its name in S3's headers, documents and policies.
    pub const fn name(self) -> &'static str {
        match self {
            Self::BucketOwnerEnforced => "BucketOwnerEnforced",
            Self::BucketOwnerPreferred => "BucketOwnerPreferred",
            Self::ObjectWriter => "ObjectWriter",
        }
    }

    /// Returns the setting with exactly this name.
    pub fn named(name: &str) -> Option<Self> {
        let all = [Self::BucketOwnerEnforced, Self::BucketOwnerPreferred, Self::ObjectWriter];
        all.into_iter().find(|ownership| ownership.name() == name)
    }
}

/// A bucket's Block Public Access settings. The default blocks nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct PublicAccessBlock {
    /// Reject new public ACLs.
    pub block_public_acls: bool,
    /// Ignore public ACLs.
    pub ignore_public_acls: bool,
    /// Reject a new public policy.
    pub block_public_policy: bool,
    /// While the bucket's policy is public, it allows nothing to anybody.
    pub restrict_public_buckets: bool,
}
