//! What provisioning files have declared, so that the next apply can withdraw what is gone from
//! them. OM stores only digests, whose meaning the command line defines. These requests are written
//! to the Raft log, so they are a stored format.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// Maximum number of files that have a record.
pub const PROVISIONING_FILES_MAX: usize = 100;
/// Maximum number of items in the records of all files. They are one row.
pub const PROVISIONING_ITEMS_MAX: usize = 100_000;
/// How many earlier contents of a file are remembered.
pub const PROVISIONING_CONTENTS_MAX: usize = 256;

/// The records by the ids of their files.
pub type ProvisioningRecords = BTreeMap<String, ProvisioningRecord>;

/// What one file has declared.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProvisioningRecord {
    /// The digests of its keys, grants, settings and so on.
    pub items: BTreeSet<u64>,
    /// The digests of the contents that were applied, the latest last.
    pub contents: Vec<u64>,
    /// What the latest apply had to skip, each in a sentence.
    pub conflicts: Vec<String>,
}

/// Reads all records.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListProvisioning {}

/// Changes the record of a provisioning file.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct RecordProvisioning {
    /// The id of the file: its account, a slash, and its name if it has one.
    pub file: String,
    /// The digest of the content that is being applied from now on.
    pub content: Option<u64>,
    /// The digests of items that it declares.
    pub declared: Vec<u64>,
    /// The digests of items that have been withdrawn.
    pub withdrawn: Vec<u64>,
    /// Replaces the recorded conflicts.
    pub conflicts: Option<Vec<String>>,
}
