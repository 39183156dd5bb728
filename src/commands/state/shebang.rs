//! A script's optional `#!` line, which declares its engine and flags. Functions declare the same flags when they are
//! registered.

/// The flags that a script or function declares.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct ScriptFlags(u8);

impl ScriptFlags {
    pub const NO_WRITES: Self = Self(1);
    pub const ALLOW_OOM: Self = Self(2);
    /// Has no effect: no node serves stale data.
    const ALLOW_STALE: Self = Self(4);
    pub const NO_CLUSTER: Self = Self(8);
    /// Has no effect: keys may always be in several slots.
    const ALLOW_CROSS_SLOT_KEYS: Self = Self(16);
    /// Upstash's flag for scripts that need only their keys locked. Every script gets that here, so it changes nothing. Known from semantics
    /// version 6 on.
    pub const ALLOW_KEY_LOCKING: Self = Self(32);
    /// Set if the script has a shebang at all. Scripts without one keep the legacy behaviour.
    pub const DECLARED: Self = Self(128);

    /// In Redis' order.
    const NAMES: [(&'static str, Self); 6] = [
        ("no-writes", Self::NO_WRITES),
        ("allow-oom", Self::ALLOW_OOM),
        ("allow-stale", Self::ALLOW_STALE),
        ("no-cluster", Self::NO_CLUSTER),
        ("allow-cross-slot-keys", Self::ALLOW_CROSS_SLOT_KEYS),
        ("allow-key-locking", Self::ALLOW_KEY_LOCKING),
    ];

    pub fn has(self, flag: Self) -> bool {
        self.0 & flag.0 != 0
    }

    pub fn and(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    fn named(name: &str) -> Option<Self> {
        let mut known = Self::NAMES.iter();
        let found = known.find(|(known, _)| *known == name);
        found.map(|(_, flag)| *flag)
    }

    /// Looks up a flag by name, ignoring case. Functions may use any case; scripts must use lower case.
    pub fn named_in_any_case(name: &[u8]) -> Option<Self> {
        let mut known = Self::NAMES.iter();
        let found = known.find(|(known, _)| name.eq_ignore_ascii_case(known.as_bytes()));
        found.map(|(_, flag)| *flag)
    }

    /// The names of what was declared.
    pub fn names(self) -> Vec<&'static str> {
        let here = Self::NAMES.iter().filter(|(_, flag)| self.has(*flag));
        here.map(|(name, _)| *name).collect()
    }

    /// The flags as a byte for storage; [`ScriptFlags::from_bits`] reads it.
    pub fn bits(self) -> u8 {
        self.0
    }

    pub fn from_bits(bits: u8) -> Self {
        Self(bits)
    }
}

/// Returns the flags and the code after the shebang. The newline is kept, so that errors have the right line numbers.
///
/// # Errors
/// The text of an error reply.
pub fn parse(body: &[u8]) -> Result<(ScriptFlags, &[u8]), String> {
    if !body.starts_with(b"#!") {
        return Ok((ScriptFlags::default(), body));
    }
    let Some(end) = memchr::memchr(b'\n', body) else {
        return Err("ERR Invalid script shebang".into());
    };
    let line = String::from_utf8_lossy(&body[..end]);
    let mut words = line.split_ascii_whitespace();
    let engine = words.next().unwrap_or_default();
    if engine != "#!lua" {
        return Err(format!("ERR Unexpected engine in script shebang: {engine}"));
    }
    let mut flags = ScriptFlags::DECLARED;
    for word in words {
        let Some(names) = word.strip_prefix("flags=") else {
            return Err(format!("ERR Unknown lua shebang option: {word}"));
        };
        for name in names.split(',').filter(|_| !names.is_empty()) {
            let flag = ScriptFlags::named(name);
            let unknown = || format!("ERR Unexpected flag in script shebang: {name}");
            flags = flags.and(flag.ok_or_else(unknown)?);
        }
    }
    Ok((flags, &body[end..]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_code_keeps_the_end_of_the_first_line() {
        let (flags, code) = parse(b"#!lua flags=no-writes,allow-oom\nreturn 1").unwrap();
        assert!(flags.has(ScriptFlags::DECLARED) && !flags.has(ScriptFlags::NO_CLUSTER));
        assert_eq!(flags.names(), ["no-writes", "allow-oom"]);
        assert_eq!(code, b"\nreturn 1");
        assert_eq!(
            parse(b"return 1").unwrap(),
            (ScriptFlags::default(), &b"return 1"[..])
        );
    }
}
