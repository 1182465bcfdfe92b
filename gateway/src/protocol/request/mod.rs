//! Parses what a request asks for: its bucket and key, preconditions, ranges, listing parameters
//! and POST forms.
//!
//! If the authorizer and a handler parsed the same header differently, a client could be authorized
//! for one thing and do another. `arguments` therefore parses every value that permission can
//! depend on once, for both.

pub(crate) mod arguments;
pub(crate) mod conditions;
pub(crate) mod copy_source;
pub(crate) mod form;
pub(crate) mod head;
pub(crate) mod listing;
pub(crate) mod post_policy;
pub(crate) mod range;
pub(crate) mod read_conditions;
pub(crate) mod s3_control;
pub(crate) mod target;
