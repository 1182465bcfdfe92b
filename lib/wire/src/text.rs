//! Text that needs care: characters that can disguise a name, and headers that are not UTF-8.

use std::borrow::Cow;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

/// What surrounds an RFC 2047 encoded word whose character set is not known (RFC 1428).
const RAW_WORD: [&str; 2] = ["=?unknown-8bit?B?", "?="];

/// Returns a header value that is not UTF-8 as ASCII, so that it can be signed.
pub fn escape_header(value: &[u8]) -> Option<String> {
    let [start, end] = RAW_WORD;
    str::from_utf8(value).is_err().then(|| format!("{start}{}{end}", STANDARD.encode(value)))
}

/// The inverse of [`escape_header`]. Returns any other value as it is.
pub fn unescape_header(value: &[u8]) -> Cow<'_, [u8]> {
    let [start, end] = RAW_WORD.map(str::as_bytes);
    let word = value.strip_prefix(start).and_then(|rest| rest.strip_suffix(end));
    let is_escaped = |bytes: &Vec<u8>| {
        let is_control = |byte: &u8| byte.is_ascii_control() && *byte != b'\t';
        str::from_utf8(bytes).is_err() && !bytes.iter().any(is_control)
    };
    let bytes = word.and_then(|word| STANDARD.decode(word).ok()).filter(is_escaped);
    bytes.map_or(Cow::Borrowed(value), Cow::Owned)
}

/// Returns whether a character reverses, reorders or breaks the text around it, although it is not
/// a control character. With U+202E, `a<U+202E>gpj.exe` looks like `aexe.jpg`.
pub const fn is_layout_control(letter: char) -> bool {
    matches!(
        letter,
        '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}'
    )
}
