//! The parts of the build tooling that `dev/bench` uses too. The commands are in `main.rs`.

pub mod counts;
pub mod process;
pub mod venv;
pub mod workspace;
