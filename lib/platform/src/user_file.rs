//! Reads the text files that users write: configurations, policies, certificates and secrets.
//!
//! Editors on Windows add a byte order mark, and PowerShell writes UTF-16. A file that is read as
//! plain UTF-8 then fails to parse, or worse, the mark silently becomes part of a secret. So all
//! such files are read here, which Clippy enforces.

use std::io::{self, ErrorKind, Read};
use std::path::Path;

use crate::fs;

/// The maximum size of a file in bytes.
const BYTES_MAX: u64 = 16 << 20;

/// Returns the text of a file, without its byte order mark.
///
/// # Errors
/// If it cannot be read, is larger than 16 MiB, or is neither UTF-8 nor UTF-16 with a byte order
/// mark.
pub fn read(file: &Path) -> io::Result<String> {
    decode(&fs::current().read_at_most(file, BYTES_MAX + 1)?)
}

/// Like [`read`], for standard input.
///
/// # Errors
/// As [`read`].
pub fn read_input() -> io::Result<String> {
    let mut bytes = Vec::new();
    io::stdin().take(BYTES_MAX + 1).read_to_end(&mut bytes)?;
    decode(&bytes)
}

/// Returns the secret in a file (see [`trim_secret`]).
///
/// # Errors
/// As [`read`].
pub fn read_secret(file: &Path) -> io::Result<String> {
    Ok(trim_secret(&read(file)?).to_owned())
}

/// Removes the white space around a secret, and the byte order mark that a variable inherits from
/// the file that it was read from.
pub fn trim_secret(text: &str) -> &str {
    text.trim_matches(|letter: char| letter.is_whitespace() || letter == '\u{feff}')
}

fn decode(bytes: &[u8]) -> io::Result<String> {
    if bytes.len() as u64 > BYTES_MAX {
        let message = format!("it is larger than the limit of {} MiB", BYTES_MAX >> 20);
        return Err(io::Error::new(ErrorKind::FileTooLarge, message));
    }

    // UTF-16 without its mark is often valid UTF-8, with a NUL after every letter.
    let (text, _, has_errors) = encoding_rs::UTF_8.decode(bytes);
    if has_errors || text.contains('\0') {
        let message =
            "its encoding is neither UTF-8 nor UTF-16 with a byte order mark. Save it as UTF-8";
        return Err(io::Error::new(ErrorKind::InvalidData, message));
    }
    Ok(text.into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_byte_order_mark_chooses_the_encoding() {
        let marked = "\u{feff}größe\r\n";
        let little = Vec::from_iter(marked.encode_utf16().flat_map(u16::to_le_bytes));
        let big = Vec::from_iter(marked.encode_utf16().flat_map(u16::to_be_bytes));
        for bytes in [&marked.as_bytes()[3..], marked.as_bytes(), &little, &big] {
            assert_eq!(decode(bytes).unwrap(), "größe\r\n");
        }
        for bytes in [&b"gr\xf6\xdfe"[..], b"a\0b\0"] {
            assert!(decode(bytes).unwrap_err().to_string().contains("encoding"));
        }
    }

    #[test]
    fn an_endless_file_is_rejected() {
        assert_eq!(read(Path::new("/dev/zero")).unwrap_err().kind(), ErrorKind::FileTooLarge);
    }

    #[test]
    fn a_secret_keeps_only_its_inner_spaces() {
        assert_eq!(trim_secret("\u{feff} a b\t\r\n\r\n"), "a b");
    }
}
