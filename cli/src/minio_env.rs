//! Applies MinIO's file of variables, which `MINIO_CONFIG_ENV_FILE` names.
//!
//! Its variables override those of the process, as in MinIO. Changing the environment of a running
//! process is unsound, so the program executes itself again with them.

use std::io::ErrorKind;
use std::path::Path;

use anyhow::{Context, bail};
use platform::user_file;

use crate::connection::variables::variable;
use crate::restart;

const FILE_VARIABLE: &str = "MINIO_CONFIG_ENV_FILE";

/// Returns only if there is no such file, or it cannot be applied.
pub(crate) fn apply() -> anyhow::Result<()> {
    let Some(file) = variable(FILE_VARIABLE) else { return Ok(()) };
    let context = || format!("read {file} ({FILE_VARIABLE})");
    let text = match user_file::read(Path::new(&file)) {
        // MinIO's image sets the variable to the name of a file that need not exist.
        Err(error) if error.kind() == ErrorKind::NotFound && !file.contains('/') => return Ok(()),
        text => text.with_context(context)?,
    };

    let mut variables = parse(&text).with_context(context)?;
    variables.push((FILE_VARIABLE, ""));
    Err(restart::execute_with(&variables)).context("run again with MinIO's variables")
}

/// Returns the variables of MinIO in lines such as `export NAME="VALUE"`.
fn parse(text: &str) -> anyhow::Result<Vec<(&str, &str)>> {
    let mut variables = Vec::new();
    for (index, line) in text.lines().map(str::trim).enumerate() {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        // The line is not shown, because it may hold a secret.
        let Some((name, value)) = line.strip_prefix("export").unwrap_or(line).split_once('=')
        else {
            bail!("line {} is not NAME=VALUE", index + 1);
        };

        let (name, value) = (name.trim(), value.trim());
        let unquoted = |quote| value.strip_prefix(quote)?.strip_suffix(quote);
        if name.starts_with("MINIO_") {
            variables.push((name, unquoted('"').or(unquoted('\'')).unwrap_or(value)));
        } else if name.to_uppercase().starts_with("MINIO_") {
            bail!("line {}: write {} in capitals", index + 1, name.to_uppercase());
        }
    }
    Ok(variables)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quotes_and_spacing_are_no_part_of_a_value() {
        let text =
            "# Keys\r\n\r\nexport MINIO_A=\"a=b #\"\r\n  MINIO_B = 'c' \r\nPATH=/\nMINIO_C=\"";
        assert_eq!(
            parse(text).unwrap(),
            [("MINIO_A", "a=b #"), ("MINIO_B", "c"), ("MINIO_C", "\"")]
        );
        assert_eq!(parse("\nsecret").unwrap_err().to_string(), "line 2 is not NAME=VALUE");
    }
}
