//! Links the unoptimized binary at a fixed address on Linux.
//!
//! As a position-independent executable it has 400,000 relocations, and applying them takes over a
//! quarter of a short command's CPU time. The tests start thousands of commands. Optimized builds
//! keep address space randomization.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");

    let is = |variable, value| std::env::var(variable).is_ok_and(|found| found == value);
    if is("PROFILE", "debug")
        && is("CARGO_CFG_TARGET_OS", "linux")
        && is("CARGO_CFG_TARGET_ENV", "gnu")
    {
        println!("cargo::rustc-link-arg-bins=-no-pie");
    }
}
