//! Runs the target that `FUZZ_TARGET` names under libFuzzer, after it has written the target's
//! seeds to the directory `FUZZ_CORPUS`. Without a target it lists them all.

#![no_main]

use std::path::Path;
use std::sync::LazyLock;

use fuzz::{Runner, TARGETS, Target};

static RUNNER: LazyLock<Runner> = LazyLock::new(Runner::default);

static TARGET: LazyLock<&Target> = LazyLock::new(|| {
    let name = std::env::var("FUZZ_TARGET").unwrap_or_default();
    TARGETS.iter().find(|target| target.name == name).unwrap_or_else(|| {
        TARGETS.iter().for_each(|target| println!("{}", target.name));
        std::process::exit(2)
    })
});

fn write_seeds() {
    let seeds = (TARGET.seeds)();
    let corpus = std::env::var_os("FUZZ_CORPUS").expect("FUZZ_CORPUS names a directory");
    for (number, seed) in seeds.iter().enumerate() {
        let path = Path::new(&corpus).join(format!("seed-{number}"));
        std::fs::write(path, seed).expect("the corpus is writable");
    }
}

// A refused input is no finding. A panic in any thread is.
libfuzzer_sys::fuzz_target!(init: write_seeds(), |input: &[u8]| drop(RUNNER.run(&TARGET, input)));
