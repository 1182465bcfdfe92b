//! The limits of IAM that differ between AWS and the MinIO drop-in mode.
//!
//! An account gets MinIO's limits with its first change in that mode, and keeps them. Otherwise a
//! user with twelve policies could not be changed, or even disabled, once the mode is off.

use serde::{Deserialize, Serialize};
use wire::om::{ATTACHMENTS_MAX, IAM_POLICY_BYTES_MAX};

/// Maximum length in bytes of a name from MinIO, which has no limit. A user's name is also its access
/// key, so this is the limit of signatures.
const MINIO_NAME_BYTES_MAX: usize = 256;
/// With these, a name could match the ARN of another identity or, as the value of
/// `${aws:username}`, that identity's folder.
const SPECIAL_IN_POLICIES: [char; 5] = ['/', '*', '?', '{', '}'];

/// Whose limits apply to the users, groups and policies of an account.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum IamLimits {
    /// Those of AWS.
    #[default]
    Aws,
    /// Wide enough for what MinIO accepts.
    Minio,
}

impl IamLimits {
    pub(crate) fn is_aws(&self) -> bool {
        *self == Self::Aws
    }

    /// Returns the maximum size in bytes of a policy, and of all inline policies of an entity.
    pub const fn policy_bytes_max(self) -> usize {
        match self {
            Self::Aws => IAM_POLICY_BYTES_MAX,
            // MinIO accepts 20 KiB, and stores them in a longer form.
            Self::Minio => 64 << 10,
        }
    }

    /// Returns the maximum number of an entity's managed policies, and of a user's groups.
    pub(crate) const fn attachments_max(self) -> usize {
        match self {
            Self::Aws => ATTACHMENTS_MAX,
            // One command must be able to write the rows of both.
            Self::Minio => 100,
        }
    }

    /// Returns the maximum size in bytes of all policies of a user or role. Each gateway fetches
    /// and keeps them.
    pub(crate) const fn principal_bytes_max(self) -> usize {
        match self {
            Self::Aws => 192 << 10,
            Self::Minio => 1 << 20,
        }
    }

    /// Checks a name that may have `aws_max` bytes on AWS. The error says what a name must have.
    pub(crate) fn check_name(self, name: &str, aws_max: usize) -> Result<(), String> {
        let is_of_aws = |byte: u8| byte.is_ascii_alphanumeric() || b"+=,.@_-".contains(&byte);
        match self {
            Self::Aws if (1..=aws_max).contains(&name.len()) && name.bytes().all(is_of_aws) => {
                Ok(())
            }
            Self::Aws => Err(format!("1 to {aws_max} letters, digits or characters of +=,.@_-")),
            Self::Minio
                if (1..=MINIO_NAME_BYTES_MAX).contains(&name.len())
                    && name.trim() == name
                    && !name.contains(SPECIAL_IN_POLICIES)
                    && !name.contains(|it: char| {
                        it.is_control() || wire::text::is_layout_control(it)
                    }) =>
            {
                Ok(())
            }
            Self::Minio => Err(format!(
                "1 to {MINIO_NAME_BYTES_MAX} bytes, no spaces at its ends, no control characters, \
                 and none of /*?{{}}, with which it could match another name in a policy"
            )),
        }
    }
}
