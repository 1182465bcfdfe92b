//! The server with one more feature level. Tests of upgrades take it for the next release.

fn main() -> std::process::ExitCode {
    wire::cluster::upgrade::FeatureLevel::add_test_level();
    ferrozone::main()
}
