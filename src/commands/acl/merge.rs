//! Joins selectors that span several arguments: `(+get` `~k*)` becomes `(+get ~k*)`.

use super::super::CommandError;

/// The rules, with each selector joined into one.
///
/// # Errors
/// If a selector has no closing parenthesis.
pub(super) fn merged<'a>(
    rules: impl Iterator<Item = &'a [u8]>,
) -> Result<Vec<Vec<u8>>, CommandError> {
    let mut merged: Vec<Vec<u8>> = Vec::new();
    let mut open: Option<&[u8]> = None;
    for rule in rules {
        match open {
            Some(_) => {
                let whole = merged.last_mut().expect("it was begun");
                whole.push(b' ');
                whole.extend_from_slice(rule);
            }
            None => {
                merged.push(rule.to_vec());
                open = rule.starts_with(b"(").then_some(rule);
            }
        }
        if rule.ends_with(b")") {
            open = None;
        }
    }
    match open {
        None => Ok(merged),
        Some(start) => Err(CommandError::new(format!(
            "ERR Unmatched parenthesis in acl selector starting at '{}'.",
            String::from_utf8_lossy(start)
        ))),
    }
}
