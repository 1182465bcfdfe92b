//! Tests of several modules together that need private items of the crate.

mod model;
