//! What a command gives back: results on standard output, errors on standard error, and an exit
//! code. It is the same for all commands (docs/reference/cli.md).
//!
//! With `--json`, each line of standard output is one JSON value, and each error is one too.
//!
//! Not here: tables and sizes for people (`show`).

use std::io::{ErrorKind, IsTerminal, Write};
use std::process::ExitCode;

use admin_api::ErrorResponse;
use anyhow::Context;
use serde::Serialize;
use serde_json::{Value, json};

/// The exit codes, for the end of the help.
pub(crate) const EXIT_CODES: &str = "\
Exit codes:
    0  success
    1  failure or partial success
    2  invalid arguments
    3  conflict: not possible in the current state, or data would be lost
    4  not found
    5  access denied
    6  unavailable: try again
    7  outcome unknown: check before you try again
   10  a check found warnings or differences
   11  a check found something critical
   78  a configuration or data directory cannot be used
  130  interrupted";

/// How a command ends if not all is well. [`EXIT_CODES`] says what each means.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Exit {
    Failed = 1,
    Usage = 2,
    Conflict = 3,
    NotFound = 4,
    Denied = 5,
    Unavailable = 6,
    OutcomeUnknown = 7,
    Warning = 10,
    Critical = 11,
    /// EX_CONFIG of sysexits.h.
    Config = 78,
    /// As in shells.
    Interrupted = 130,
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(exit as u8)
    }
}

impl Exit {
    /// Returns how an error ends a command, whether it comes from S3 or from the admin API.
    fn of(error: &anyhow::Error) -> Self {
        if error.downcast_ref::<node::SetupError>().is_some() {
            return Self::Config;
        }
        match (cause::<ErrorResponse>(error), cause::<s3_client::Error>(error)) {
            (Some(refusal), _) => Self::of_error_response(refusal),
            (None, Some(error)) => Self::of_s3(error),
            (None, None) => Self::Failed,
        }
    }

    fn of_error_response(refusal: &ErrorResponse) -> Self {
        match refusal.code.as_str() {
            "usage" => Self::Usage,
            "conflict" => Self::Conflict,
            "not_found" | "no_route" => Self::NotFound,
            "unauthenticated" | "forbidden" => Self::Denied,
            "unavailable" | "unreachable" => Self::Unavailable,
            "interrupted" => Self::Interrupted,
            "outcome_unknown" => Self::OutcomeUnknown,
            _ => Self::Failed,
        }
    }

    fn of_s3(error: &s3_client::Error) -> Self {
        use s3_client::Error::{Connect, S3, Timeout, Transport};
        match error {
            Connect { .. } => Self::Unavailable,
            Transport(_) | Timeout(_) => Self::OutcomeUnknown,
            // S3 gives it the status 403, but the caller does not lack a right.
            S3(response) if response.code == "QuotaExceeded" => Self::Conflict,
            S3(response) => match response.status.as_u16() {
                401 | 403 => Self::Denied,
                404 => Self::NotFound,
                409 | 412 => Self::Conflict,
                503 => Self::Unavailable,
                _ => Self::Failed,
            },
            _ => Self::Failed,
        }
    }
}

fn cause<E: std::error::Error + 'static>(error: &anyhow::Error) -> Option<&E> {
    error.chain().find_map(|cause| cause.downcast_ref())
}

/// Returns the error for arguments that cannot be right, whatever the server holds.
pub(crate) fn usage(message: impl Into<String>) -> anyhow::Error {
    ErrorResponse::new("usage", message).into()
}

/// Returns the error for something that the server does not have.
pub(crate) fn not_found(message: impl Into<String>) -> anyhow::Error {
    ErrorResponse::new("not_found", message).into()
}

/// Prints an error, and returns the exit code that belongs to it.
pub(crate) fn fail(error: &anyhow::Error) -> ExitCode {
    report(error);
    Exit::of(error).into()
}

/// Prints an error.
pub(crate) fn report(error: &anyhow::Error) {
    let line = match wants_json() {
        true => {
            let mut fields = json!({"code": Exit::of(error), "message": format!("{error:#}")});
            let response = cause(error).and_then(s3_client::Error::s3);
            if let Some(response) = response.filter(|response| !response.code.is_empty()) {
                fields["s3_code"] = response.code.as_str().into();
            }
            if let Some(reason) = cause::<ErrorResponse>(error).and_then(|refusal| refusal.reason) {
                fields["reason"] = json!(reason);
            }
            json!({ "error": fields }).to_string()
        }
        false => format!("ferrozone: {}{}", describe(error), advice(error).unwrap_or_default()),
    };

    // If standard error is closed, the exit code must still say what happened.
    let _ = writeln!(std::io::stderr(), "{line}");
}

/// Formats an error for a terminal. It may quote a server's response or a path made from an object
/// key, so all control characters except line breaks are escaped.
pub(crate) fn describe(error: &anyhow::Error) -> String {
    let text = format!("{error:#}");
    Vec::from_iter(text.split('\n').map(crate::show::printable)).join("\n")
}

/// Prints a warning on standard error.
pub(crate) fn warn(message: &str) {
    let line = match wants_json() {
        true => json!({"warning": {"message": message}}).to_string(),
        false => format!("ferrozone: warning: {}", crate::show::printable(message)),
    };
    let _ = writeln!(std::io::stderr(), "{line}");
}

/// Prints a remark on standard error, unless the output is JSON.
pub(crate) fn note(message: &str) {
    if !wants_json() {
        let _ = writeln!(std::io::stderr(), "ferrozone: {}", crate::show::printable(message));
    }
}

/// Asks a question, and returns whether the answer is yes. Without a terminal it is no.
pub(crate) fn is_agreed(question: &str) -> anyhow::Result<bool> {
    if !std::io::stdin().is_terminal() {
        return Ok(false);
    }
    eprint!("{question}");
    let mut answer = String::new();
    std::io::stdin().read_line(&mut answer)?;
    Ok(answer.trim() == "yes")
}

/// Returns a further line that says how to learn why access was denied.
fn advice(error: &anyhow::Error) -> Option<String> {
    let response = cause(error).and_then(s3_client::Error::s3)?;
    let id = &response.request_id;
    // The answer to HEAD has no code. The id comes from the server, and people will paste it.
    let is_explained = response.status == http::StatusCode::FORBIDDEN
        && matches!(response.code.as_str(), "AccessDenied" | "")
        && !id.is_empty()
        && id.bytes().all(|byte| byte.is_ascii_alphanumeric());
    is_explained.then(|| format!("\n  An operator can see why: ferrozone access explain {id}"))
}

/// Ends the program because its arguments cannot be parsed, or because they ask for help.
pub(crate) fn reject_arguments(error: &clap::Error) -> ExitCode {
    if !error.use_stderr() || !wants_json() {
        error.exit();
    }
    fail(&usage(error.to_string().trim().trim_start_matches("error: ")))
}

/// Returns whether errors are printed as JSON. It reads the raw arguments, because they may be the
/// error.
fn wants_json() -> bool {
    std::env::args_os().take_while(|word| word != "--").any(|word| word == "--json")
}

/// Returns a result as one line of JSON, or else `text`.
pub(crate) fn format(
    is_json: bool,
    result: &impl Serialize,
    text: impl FnOnce() -> String,
) -> anyhow::Result<String> {
    if !is_json {
        return Ok(text());
    }
    // Going through a `Value` sorts the keys of objects, as the admin API does.
    Ok(match serde_json::to_value(result)? {
        Value::Null => "{}\n".to_owned(),
        value => format!("{value}\n"),
    })
}

/// Prints a result: as one line of JSON, or else `text`.
pub(crate) fn print_result(
    is_json: bool,
    result: &impl Serialize,
    text: &str,
) -> anyhow::Result<()> {
    print(&format(is_json, result, || text.to_owned())?)
}

/// Reports on standard output what was done. If the reader has closed it (`| head`), the work goes
/// on unreported.
pub(crate) fn print(text: &str) -> anyhow::Result<()> {
    match std::io::stdout().lock().write_all(text.as_bytes()) {
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(()),
        outcome => outcome.context("write to standard output"),
    }
}

/// Writes what was asked for to standard output. If the reader has closed it (`| head`), the
/// program ends quietly, as other programs do. So a command that changes anything uses [`print()`]
/// instead.
pub(crate) fn write_out(bytes: &[u8]) -> anyhow::Result<()> {
    match std::io::stdout().lock().write_all(bytes) {
        Err(error) if error.kind() == ErrorKind::BrokenPipe => std::process::exit(0),
        outcome => outcome.context("write to standard output"),
    }
}

#[cfg(test)]
mod tests {
    use s3_client::S3Error;

    use super::*;

    #[test]
    fn s3_and_the_admin_api_end_a_command_alike() {
        for (status, s3_code, admin_code, expected) in [
            (409, "BucketNotEmpty", "conflict", 3),
            (403, "QuotaExceeded", "conflict", 3),
            (404, "NoSuchKey", "not_found", 4),
            (403, "AccessDenied", "unauthenticated", 5),
            (503, "SlowDown", "unavailable", 6),
            (500, "InternalError", "internal", 1),
        ] {
            let of_s3 = s3_client::Error::S3(Box::new(S3Error {
                status: status.try_into().unwrap(),
                code: s3_code.to_owned(),
                ..S3Error::default()
            }));
            for error in [anyhow::Error::new(of_s3), ErrorResponse::new(admin_code, "").into()] {
                assert_eq!(Exit::of(&error.context("do it")) as u8, expected, "{s3_code}");
            }
        }
    }

    #[test]
    fn the_manual_has_the_same_exit_codes() {
        let manual = include_str!("../../docs/reference/cli.md");
        for line in EXIT_CODES.lines().skip(1) {
            let (code, meaning) = line.trim().split_once("  ").unwrap();
            assert!(manual.contains(&format!("| {code} | {meaning}")), "{line}");
        }
    }
}
