//! Block entries, pipelines, and the tokens with which clients read and write blocks.

#[cfg(feature = "schema")]
use std::borrow::Cow;
use std::fmt;

use aes::Aes256Enc;
use cmac::{Cmac, KeyInit, Mac};
#[cfg(feature = "schema")]
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use crate::clock::UnixMs;
use crate::host::HostPort;
use crate::ids::{BlockId, ContainerId, DatanodeId, Generation, LocalId, PipelineId, SessionId};
use crate::limits::CLOCK_SKEW_MS;
use crate::storage::chunk::BlockDigest;
use crate::storage::erasure::{CodedContainer, ErasureCode, is_first};

/// An entry of a key's block list: a part of a stored block. The entries are in
/// the order of the object's bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct BlockEntry {
    /// The block.
    pub block: BlockId,
    /// The byte of the block at which this part begins. It is 0 except in copies of ranges.
    pub offset: u64,
    /// The number of bytes of this part.
    pub length: u64,
    /// The number of bytes of the whole block, which its digest covers.
    pub block_length: u64,
    /// The digest that all replicas returned.
    pub digest: BlockDigest,
}

/// How a container's data is made redundant (Ozone's replication type). It is encoded as the string
/// `One`, `PinnedOne` or `Three`, or as its code.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Replication {
    /// One replica, because that is the store's default. SCM upgrades such a container to
    /// [`Self::Three`] as soon as the default is three.
    One,
    /// One replica by the owner's choice, through a storage class or a bucket setting. It is
    /// upgraded only at OM's request. Since feature level 6.
    PinnedOne,
    /// Three replicas.
    Three,
    /// One replica of each shard of an erasure code. Only containers have this type. Keys and
    /// buckets whose data may be coded have [`Self::Three`].
    Coded(ErasureCode),
}

impl Replication {
    /// Returns the erasure code, if there is one.
    pub const fn code(self) -> Option<ErasureCode> {
        match self {
            Self::Coded(code) => Some(code),
            Self::One | Self::PinnedOne | Self::Three => None,
        }
    }

    /// Returns the number of datanodes that should hold a container.
    pub const fn width(self) -> usize {
        match self {
            Self::One | Self::PinnedOne => 1,
            Self::Three => 3,
            Self::Coded(code) => code.shards() as usize,
        }
    }

    /// Returns the number of replicas or shards that are needed to read a container.
    pub const fn needed(self) -> usize {
        match self {
            Self::One | Self::PinnedOne | Self::Three => 1,
            Self::Coded(code) => code.data() as usize,
        }
    }
}

impl Serialize for Replication {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::One => serializer.serialize_str("One"),
            Self::PinnedOne => serializer.serialize_str("PinnedOne"),
            Self::Three => serializer.serialize_str("Three"),
            Self::Coded(code) => code.serialize(serializer),
        }
    }
}

impl<'de> Deserialize<'de> for Replication {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Name;

        impl de::Visitor<'_> for Name {
            type Value = Replication;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("`One`, `PinnedOne`, `Three` or an erasure code")
            }

            fn visit_str<E: de::Error>(self, name: &str) -> Result<Replication, E> {
                let unknown = |_| E::invalid_value(de::Unexpected::Str(name), &self);
                match name {
                    "One" => Ok(Replication::One),
                    "PinnedOne" => Ok(Replication::PinnedOne),
                    "Three" => Ok(Replication::Three),
                    code => code.parse().map(Replication::Coded).map_err(unknown),
                }
            }
        }
        deserializer.deserialize_str(Name)
    }
}

#[cfg(feature = "schema")]
impl JsonSchema for Replication {
    fn schema_name() -> Cow<'static, str> {
        "Replication".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({
            "type": "string",
            "description": "`One` or `Three` replicas, or a container's code such as `rs-4-2`. \
                            `PinnedOne` is one replica by the owner's choice.",
        })
    }
}

/// A datanode and how to reach it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct DatanodeAddress {
    /// Which datanode.
    pub id: DatanodeId,
    /// Its internal address. None if it only serves its own process.
    pub address: Option<HostPort>,
}

/// The datanodes to which an open container is written.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pipeline {
    /// Its id.
    pub id: PipelineId,
    /// How many replicas it should have.
    pub replication: Replication,
    /// Its members. Those of a coded pipeline are in the order of their shards.
    pub members: Vec<DatanodeAddress>,
}

impl Pipeline {
    /// Returns whether the members span several nodes, and their number. A more redundant pipeline
    /// compares greater.
    pub fn redundancy(&self) -> (bool, usize) {
        let is_spread = self.members.windows(2).any(|pair| pair[0].address != pair[1].address);
        (is_spread, self.members.len())
    }
}

/// Where the replicas of a container are, according to SCM.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerLocation {
    /// The container.
    pub container: ContainerId,
    /// The replicas that may be read.
    pub replicas: Vec<ReplicaLocation>,
    /// The container of which the replicas are shards, if the blocks are erasure-coded.
    #[serde(default)]
    pub coded: Option<CodedContainer>,
    /// Whether the container is closed and has exactly the replicas that it should have. Such a
    /// location may be cached until a read from one of them fails.
    #[serde(default)]
    pub is_settled: bool,
}

/// A replica that may be read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaLocation {
    /// The datanode that has it.
    pub datanode: DatanodeAddress,
    /// The generation of the replica there.
    pub generation: Generation,
    /// Its shard number, or 0 if the container is not coded.
    #[serde(default, skip_serializing_if = "is_first")]
    pub index: u8,
}

/// What a token allows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum BlockOperation {
    /// Write the blocks of the range, each of them once.
    Write,
    /// Read the blocks of the range.
    Read,
    /// Fetch or read from a sealed replica. SCM makes such tokens for datanodes only. The range is ignored.
    CopyReplica,
}

/// Permission to read or write a range of blocks. It is signed with a key that SCM
/// shares with OM and the datanodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlockToken {
    /// What the token allows.
    pub claim: BlockClaim,
    /// The id of the key that signed it.
    pub key_id: u32,
    /// AES-256-CMAC (NIST SP 800-38B) of the claim and the key id.
    #[serde(with = "serde_bytes")]
    pub mac: [u8; 16],
}

/// The signed content of a [`BlockToken`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlockClaim {
    /// The operation that is allowed.
    pub operation: BlockOperation,
    /// The container of the blocks.
    pub container: ContainerId,
    /// The generation of the replica that a writer may create or write.
    pub generation: Generation,
    /// The container's replication type. It is stored in the replica's header if a write creates
    /// the replica.
    pub replication: Replication,
    /// The first local id of the range.
    pub first: LocalId,
    /// The number of ids in the range.
    pub count: u64,
    /// The session for which the token was made.
    pub session: SessionId,
    /// The maximum length of a block in bytes.
    pub length_max: u64,
    /// The time from which the token is no longer valid.
    pub expires_ms: UnixMs,
}

/// A secret key that signs block tokens.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenKey {
    /// The number by which tokens refer to it.
    pub id: u32,
    /// 32 random bytes.
    pub secret: [u8; 32],
    /// The time from which tokens signed by it are rejected.
    pub expires_ms: UnixMs,
}

impl std::fmt::Debug for TokenKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "TokenKey({}, ***)", self.id)
    }
}

/// Why a token was rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// This node does not know the key that signed it.
    #[error("block token is signed by an unknown key")]
    UnknownKey,
    /// The signature is wrong.
    #[error("block token has a wrong signature")]
    Forged,
    /// It has expired.
    #[error("block token has expired")]
    Expired,
    /// It is for another block, operation or length.
    #[error("block token does not cover this request")]
    OutOfScope,
}

impl BlockToken {
    /// Signs `claim`.
    pub fn sign(claim: BlockClaim, key: &TokenKey) -> Self {
        let mac = mac_of(&claim, key).finalize().into_bytes().into();
        Self { claim, key_id: key.id, mac }
    }

    /// Checks the signature and the expiry. Comparing the signature takes constant time.
    pub fn verify(&self, keys: &[TokenKey], now_ms: UnixMs) -> Result<(), TokenError> {
        let key = keys.iter().find(|key| key.id == self.key_id).ok_or(TokenError::UnknownKey)?;
        mac_of(&self.claim, key).verify_slice(&self.mac).map_err(|_| TokenError::Forged)?;
        let too_late = now_ms >= self.claim.expires_ms.saturating_add(CLOCK_SKEW_MS)
            || now_ms >= key.expires_ms;
        if too_late { Err(TokenError::Expired) } else { Ok(()) }
    }

    /// Checks that the token allows `operation` on `block` with up to `length`
    /// bytes. Call [`Self::verify`] too.
    pub fn covers(
        &self,
        operation: BlockOperation,
        block: BlockId,
        length: u64,
    ) -> Result<(), TokenError> {
        let claim = &self.claim;
        let in_range =
            block.local.0.checked_sub(claim.first.0).is_some_and(|distance| distance < claim.count);
        let fits = claim.operation == operation
            && claim.container == block.container
            && in_range
            && length <= claim.length_max;
        if fits { Ok(()) } else { Err(TokenError::OutOfScope) }
    }
}

fn mac_of(claim: &BlockClaim, key: &TokenKey) -> Cmac<Aes256Enc> {
    // All fields have a fixed width and order, so no two claims have the same encoding. The key
    // signs nothing else.
    let numbers = [
        match claim.operation {
            BlockOperation::Write => 1,
            BlockOperation::Read => 2,
            BlockOperation::CopyReplica => 3,
        },
        claim.container.0,
        claim.generation.0,
        match claim.replication {
            Replication::One => 1,
            Replication::PinnedOne => 2,
            Replication::Three => 3,
            Replication::Coded(code) => u64::from(code.data()) << 8 | u64::from(code.parity()),
        },
        claim.first.0,
        claim.count,
        claim.session.0,
        claim.length_max,
        claim.expires_ms,
        u64::from(key.id),
    ];

    let mac = Cmac::<Aes256Enc>::new(&key.secret.into());
    mac.chain_update(numbers.map(u64::to_be_bytes).as_flattened())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key() -> TokenKey {
        TokenKey { id: 3, secret: [9; 32], expires_ms: 10_000_000 }
    }

    fn claim() -> BlockClaim {
        BlockClaim {
            operation: BlockOperation::Write,
            container: ContainerId(5),
            generation: Generation(1),
            replication: Replication::One,
            first: LocalId(100),
            count: 10,
            session: SessionId(1),
            length_max: 4096,
            expires_ms: 1_000_000,
        }
    }

    #[test]
    fn token_opens_only_what_it_names() {
        let token = BlockToken::sign(claim(), &key());
        assert_eq!(token.verify(&[key()], 999_999), Ok(()));
        let block =
            |container, local| BlockId { container: ContainerId(container), local: LocalId(local) };
        assert_eq!(token.covers(BlockOperation::Write, block(5, 109), 4096), Ok(()));

        for (operation, block, length) in [
            (BlockOperation::Read, block(5, 100), 1),
            (BlockOperation::Write, block(6, 100), 1),
            (BlockOperation::Write, block(5, 99), 1),
            (BlockOperation::Write, block(5, 110), 1),
            (BlockOperation::Write, block(5, 100), 4097),
        ] {
            assert_eq!(token.covers(operation, block, length), Err(TokenError::OutOfScope));
        }
    }

    #[test]
    fn forged_expired_and_unknown_are_refused() {
        let mut token = BlockToken::sign(claim(), &key());
        assert_eq!(token.verify(&[], 0), Err(TokenError::UnknownKey));
        assert_eq!(token.verify(&[key()], 1_000_000 + CLOCK_SKEW_MS), Err(TokenError::Expired));
        token.claim.length_max += 1;
        assert_eq!(token.verify(&[key()], 0), Err(TokenError::Forged));
    }

    #[test]
    fn the_signature_covers_every_field() {
        let token = BlockToken::sign(claim(), &key());
        for claim in [
            BlockClaim { operation: BlockOperation::Read, ..claim() },
            BlockClaim { container: ContainerId(6), ..claim() },
            BlockClaim { generation: Generation(2), ..claim() },
            BlockClaim { replication: Replication::Three, ..claim() },
            BlockClaim { first: LocalId(99), ..claim() },
            BlockClaim { count: 11, ..claim() },
            BlockClaim { session: SessionId(2), ..claim() },
            BlockClaim { length_max: 4097, ..claim() },
            BlockClaim { expires_ms: 2_000_000, ..claim() },
        ] {
            let changed = BlockToken { claim, ..token.clone() };
            assert_eq!(changed.verify(&[key()], 0), Err(TokenError::Forged), "{changed:?}");
        }

        let other_secret = TokenKey { secret: [8; 32], ..key() };
        assert_eq!(token.verify(&[other_secret], 0), Err(TokenError::Forged));
        let other_id = BlockToken { key_id: 4, ..token };
        assert_eq!(other_id.verify(&[TokenKey { id: 4, ..key() }], 0), Err(TokenError::Forged));
    }
}
