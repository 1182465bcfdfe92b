//! Where new data goes: the datanodes of a new container or a copy, and the erasure code.
//!
//! Not here: whether the replicas of an existing container are placed well (`containers::spread`).

mod choice;
mod code;
pub(crate) mod remedy;
mod space;

pub(crate) use self::choice::{awaited_domains, choose_one, farthest, place};
pub(crate) use self::code::{cluster_code, code_of, missing_disks, permanent_nodes};
pub(crate) use self::space::{
    is_freeing_space, lacks_space, must_await_conversions, with_free_space,
};
