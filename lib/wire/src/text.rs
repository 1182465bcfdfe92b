//! Recognizes characters that can disguise a name.

/// Returns whether a character reverses, reorders or breaks the text around it, although it is not
/// a control character. With U+202E, `a<U+202E>gpj.exe` looks like `aexe.jpg`.
pub const fn is_layout_control(letter: char) -> bool {
    matches!(
        letter,
        '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}'
    )
}
