//! The ACL file that ACL SAVE writes and ACL LOAD reads: one line per user, in the format of ACL LIST.

use super::merge::merged;
use super::password::Hashing;
use super::{RuleError, User, Users};

/// Formats one line per user. The lines contain hashes, never passwords.
pub fn written<'a>(users: impl Iterator<Item = &'a User>) -> Vec<u8> {
    let line = |user: &User| [b"user ", user.name(), b" ", &user.rules(), b"\n"].concat();
    users.flat_map(line).collect()
}

/// Parses an ACL file. It may contain plaintext passwords, which are slow to hash. Blank lines and lines that start
/// with `#` are ignored.
///
/// # Errors
/// The line number and the reason. The line itself is not quoted, because it may contain a password.
pub fn read(text: &[u8], hashing: &Hashing) -> Result<Vec<User>, String> {
    let mut users: Vec<User> = Vec::new();
    for (number, line) in (1..).zip(text.split(|byte| *byte == b'\n')) {
        let line = line.trim_ascii();
        if line.is_empty() || line.starts_with(b"#") {
            continue;
        }
        let failed = |reason: &str| format!("{number}: {reason}");
        let mut words = line
            .split(u8::is_ascii_whitespace)
            .filter(|word| !word.is_empty());
        let (keyword, name) = (words.next(), words.next());
        let (Some(b"user"), Some(name)) = (keyword, name) else {
            return Err(failed(
                "line should start with user keyword followed by the username",
            ));
        };
        if users.iter().any(|known| known.name() == name) {
            return Err(failed("duplicate user"));
        }
        let rules = merged(words).map_err(|_| failed("Unmatched parenthesis in selector"))?;
        let mut user = User::new(name);
        let changed = user.change(&rules, hashing);
        changed.map_err(|(_, error): (usize, RuleError)| failed(error.text()))?;
        users.push(user);
    }
    Ok(users)
}

/// The name and plaintext password of the first enabled, unrestricted user that has one in the file.
pub fn unrestricted_login<'a>(text: &'a [u8], hashing: &Hashing) -> Option<(Vec<u8>, &'a [u8])> {
    text.split(|byte| *byte == b'\n').find_map(|line| {
        let user = read(line, hashing).ok()?.pop();
        let user = user.filter(|it| it.is_on() && it.may_all())?;
        let mut rules = line.rsplit(u8::is_ascii_whitespace);
        let password = rules.find_map(|rule| rule.strip_prefix(b">"))?;
        Some((user.name().to_vec(), password))
    })
}

/// The password hashes in the file, sorted and joined.
pub fn hashes(text: &[u8]) -> Vec<u8> {
    let lines = text.split(|byte| *byte == b'\n');
    let users = lines.filter(|line| !line.trim_ascii_start().starts_with(b"#"));
    let rules = users.flat_map(|line| line.split(u8::is_ascii_whitespace));
    let mut hashes: Vec<&[u8]> = rules.filter(|rule| rule.starts_with(b"#")).collect();
    hashes.sort_unstable();
    hashes.concat()
}

impl Users {
    /// All users in the format of the ACL file.
    pub fn written(&self) -> Vec<u8> {
        written(self.all().map(|user| &**user))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::acl::password::tests::hashing;
    use ringfort_settings::PasswordHash;

    fn read(text: &[u8]) -> Result<Vec<User>, String> {
        super::read(text, &hashing(PasswordHash::Sha256))
    }

    #[test]
    fn what_was_written_is_read_again_and_passwords_become_hashes() {
        let text = b"# users\n\nuser a on >abc ~k* +get (+set ~b*)\n user default off\n";
        let users = read(text).unwrap();
        let again = written(users.iter());
        assert_eq!(read(&again).unwrap(), users);
        let shown = String::from_utf8(again).unwrap();
        assert!(
            shown.contains(" #ba7816bf") && !shown.contains("abc"),
            "{shown}"
        );
    }

    #[test]
    fn rules_for_the_modules_of_redis_8_are_kept_and_grant_nothing() {
        let rules = "+@timeseries -@topk +ts.add +ft.profile -ft.config|set";
        let users = read(format!("user a on ~* {rules}").as_bytes()).unwrap();
        let shown = String::from_utf8(written(users.iter())).unwrap();
        assert!(shown.ends_with(&format!("-@all {rules}\n")), "{shown}");
        assert!(read(b"user a -@typo").is_err() && read(b"user a -typo.add").is_err());
    }

    #[test]
    fn a_wrong_line_is_named_and_not_repeated() {
        for (text, error) in [
            ("user a on >pw\nuser b what", "2: Syntax error"),
            (
                "alice on >pw",
                "1: line should start with user keyword followed by the username",
            ),
            ("user a on\nuser a off", "2: duplicate user"),
            ("user a (+get", "1: Unmatched parenthesis in selector"),
        ] {
            assert_eq!(read(text.as_bytes()).unwrap_err(), error);
        }
    }
}
