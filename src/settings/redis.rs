//! Reads a redis.conf into settings and compatibility warnings. Does not apply them.

mod convert;
mod directives;
mod lines;
mod rewrite;
mod taken;
#[cfg(test)]
mod tests;
pub(super) mod words;

use std::path::Path;

pub(super) use convert::{converted, LeftOut};
pub(super) use rewrite::rewritten;
pub(super) use taken::{read, read_options, RedisConf};
pub(super) use words::split;

/// Where a Redis listens that is told nothing.
pub(super) const BIND_DEFAULT: &str = "* -::*";

/// Whether Redis knows a directive of this name.
pub fn is_redis_directive(name: &str) -> bool {
    directives::find(name).is_some()
}

/// One line of a redis.conf, of these words.
pub fn redis_line<'a>(words: impl Iterator<Item = &'a str>) -> String {
    words.map(words::quote).collect::<Vec<_>>().join(" ")
}

/// The words of such a line; none where it is none.
pub fn redis_words(line: &str) -> Option<Vec<String>> {
    let words = split(line.as_bytes()).ok()?.into_iter();
    words.map(|word| String::from_utf8(word).ok()).collect()
}

/// Whether a file is a redis.conf and not TOML. Its first line with a word in it says so, or, where there is none, its name. In a file that is called
/// TOML such a line is a slip.
pub(super) fn is_redis_conf(path: &Path, text: &str) -> bool {
    if path.extension().is_some_and(|end| end == "toml") {
        return false;
    }
    let mut lines = text.lines().map(str::trim);
    match lines.find(|line| !line.is_empty() && !line.starts_with('#')) {
        Some(line) => !line.starts_with('[') && !is_toml(line),
        None => path.extension().is_some_and(|end| end == "conf"),
    }
}

/// Whether a line begins with `name =`. The name may be in quotes and have dots.
fn is_toml(line: &str) -> bool {
    let is_name = |c: char| c.is_alphanumeric() || "-_.\"'".contains(c);
    line.trim_start_matches(is_name)
        .trim_start()
        .starts_with('=')
}
