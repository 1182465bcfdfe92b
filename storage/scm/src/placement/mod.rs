//! Placement of new data: chooses the datanodes for a new container or copy, and the erasure code.
//! `containers::spread` evaluates the placement of existing containers.

mod choice;
mod code;
pub(crate) mod remedy;
mod space;

pub(crate) use self::choice::{awaited_domains, choose_one, farthest, place};
pub(crate) use self::code::{cluster_code, code_of, missing_disks, permanent_nodes};
pub(crate) use self::space::{
    is_freeing_space, lacks_space, must_await_conversions, with_free_space,
};
