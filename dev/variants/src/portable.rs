//! The server without the calls that only Linux has. So tests on Linux run the code of macOS.

fn main() -> std::process::ExitCode {
    platform::system::use_portable_calls();
    ferrozone::main()
}
