//! The `ferrozone` binary. All of it is in the library, so that `dev/variants` can share it.

fn main() -> std::process::ExitCode {
    ferrozone::main()
}
