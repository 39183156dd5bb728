//! Sanitizes text from a remote server before it is printed to a terminal or logged.

/// [`clean`] truncates longer text.
pub const CLEAN_CHARS_MAX: usize = 4096;

/// Returns `text` on one line, with the characters that [`is_harmful`] rejects replaced.
pub fn clean(text: &str) -> String {
    let harmless = |c: char| match c {
        '\n' | '\t' => ' ',
        c if is_harmful(c) => '?',
        c => c,
    };
    text.chars().take(CLEAN_CHARS_MAX).map(harmless).collect()
}

/// Whether `c` can move the cursor, change colours, break the line or reverse the text direction.
pub fn is_harmful(c: char) -> bool {
    let turns_direction = matches!(
        c,
        '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{206f}'
    );
    let breaks_line = matches!(c, '\u{2028}' | '\u{2029}');
    c.is_control() || turns_direction || breaks_line
}
