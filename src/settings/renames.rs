//! `rename-command`: the command names used on this node.

use super::redis::words::split;

/// One command with another name, or without any.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RenamedCommand {
    pub old: String,
    /// Empty: it cannot be called.
    pub new: String,
}

/// The texts of `rename-command`, a line each; `Err` says what is wrong. Names are not repeated: the new one may be known to a few alone.
pub fn parse_renames(text: &str) -> Result<Vec<RenamedCommand>, String> {
    let lines = text.lines().filter(|line| !line.trim().is_empty());
    let pair = |line: &str| {
        let words = split(line.as_bytes())?;
        let words = words.into_iter().map(String::from_utf8);
        let words: Result<Vec<String>, _> = words.collect();
        match words.ok().and_then(|words| <[String; 2]>::try_from(words).ok()) {
            Some([old, new]) => Ok(RenamedCommand { old, new }),
            None => Err("each entry must be a command name and its new name, as in `CONFIG admin-config`, or \"\" to disable the command"),
        }
    };
    let pairs: Result<Vec<_>, _> = lines.map(pair).collect();
    pairs.map_err(Into::into)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_has_a_new_name_or_none() {
        let pairs = parse_renames("CONFIG 'admin config'\n\nFLUSHALL \"\"\n").unwrap();
        let shown: Vec<_> = pairs.iter().map(|it| (&*it.old, &*it.new)).collect();
        assert_eq!(shown, [("CONFIG", "admin config"), ("FLUSHALL", "")]);
        for wrong in ["CONFIG", "CONFIG a b", "CONFIG 'a"] {
            assert!(parse_renames(wrong).is_err());
        }
    }
}
