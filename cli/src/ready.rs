//! `ferrozone ready`: the health check of a container.
//!
//! The check must work whatever the server's ports, certificates and directories are, and it does
//! not know the server's arguments. So the image names a Unix socket in a variable, and the server
//! answers there whether it can serve.
//!
//! Not here: the checks over HTTP (`admin::server::health`).

use std::io::Read;
use std::os::unix::fs::FileTypeExt;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, ensure};
use clap::Args;
use node::Node;
use tokio::io::AsyncWriteExt;
use tokio::net::UnixListener;

/// The variable that names the socket.
pub(crate) const SOCKET_VARIABLE: &str = "FERROZONE_READY_SOCKET";
const ANSWER: &str = "ready\n";
/// What any other answer begins with.
const WAITING: &str = "waiting for ";
/// Maximum length of an answer in bytes.
const ANSWER_BYTES_MAX: u64 = 1024;
/// Maximum time to wait for the answer of a server that hangs.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
/// Time between two attempts of `--wait`, and after a failure to accept a connection.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Arguments of `ferrozone ready`.
#[derive(Debug, Args)]
pub(crate) struct ReadyArgs {
    /// The server's `--ready-socket`. The image sets it.
    #[arg(long, value_name = "FILE", env = SOCKET_VARIABLE)]
    socket: PathBuf,
    /// Wait until the server is ready.
    #[arg(long)]
    wait: bool,
}

/// Succeeds if the server is ready.
pub(crate) fn run(args: &ReadyArgs) -> anyhow::Result<ExitCode> {
    while let Err(error) = ask(&args.socket) {
        if !args.wait {
            let socket = args.socket.display();
            return Err(error.context(format!("the server is not ready ({socket})")));
        }
        std::thread::sleep(RETRY_INTERVAL);
    }
    println!("The server is ready");
    Ok(ExitCode::SUCCESS)
}

/// Fails unless the server answers on its socket.
pub(crate) fn ask(socket: &Path) -> anyhow::Result<()> {
    let stream = UnixStream::connect(socket)?;
    stream.set_read_timeout(Some(ANSWER_TIMEOUT))?;
    let mut answer = String::new();
    #[expect(clippy::disallowed_methods, reason = "the server writes this text")]
    stream.take(ANSWER_BYTES_MAX).read_to_string(&mut answer).context("it is not responding")?;
    ensure!(!answer.starts_with(WAITING), "it is {}", answer.trim_end());
    ensure!(answer == ANSWER, "another program is listening there");
    Ok(())
}

/// Answers on the socket until the future is dropped. If that is not possible, only the health
/// check fails, and the server goes on.
pub(crate) async fn answer(socket: Option<&Path>, node: &Node) -> std::convert::Infallible {
    match socket.map(listen) {
        Some(Ok(listener)) => loop {
            match listener.accept().await {
                Ok((mut stream, _)) => {
                    let waiting = node.awaited().map(|what| format!("{WAITING}{what}\n"));
                    drop(stream.write_all(waiting.as_deref().unwrap_or(ANSWER).as_bytes()).await);
                }
                Err(_) => tokio::time::sleep(RETRY_INTERVAL).await,
            }
        },
        Some(Err(error)) => tracing::warn!("`ferrozone ready` will fail: {error:#}"),
        None => {}
    }
    std::future::pending().await
}

fn listen(socket: &Path) -> anyhow::Result<UnixListener> {
    // An earlier run leaves its socket behind. Any other file stays.
    let is_socket = socket.symlink_metadata().is_ok_and(|file| file.file_type().is_socket());
    if is_socket && UnixStream::connect(socket).is_err() {
        std::fs::remove_file(socket).with_context(|| format!("remove {}", socket.display()))?;
    }
    UnixListener::bind(socket).with_context(|| format!("listen on {}", socket.display()))
}
