//! Password hashing. New passwords get a slow hash (argon2id), so that a stolen user list is hard to brute-force.
//! Redis' SHA-256 hashes are accepted as they are.

use argon2::password_hash::{PasswordHash as Phc, PasswordHasher, Salt, SaltString};
use argon2::{Algorithm, Argon2, Params, Version};
use ringfort_settings::PasswordHash;
use sha2::{Digest, Sha256};

use super::rule_error::RuleError;

/// Length of a SHA-256 in hexadecimal digits.
const FAST_DIGITS: usize = 64;
/// The cost of a slow hash: OWASP's recommended minimum (19 MiB, two passes).
const MEMORY_KIB: u32 = 19 * 1024;
const PASSES: u32 = 2;
/// The maximum cost of an imported hash, since every login pays it.
const MEMORY_KIB_MAX: u32 = 64 * 1024;
const PASSES_MAX: u32 = 8;
const LANES_MAX: u32 = 4;
const SALT_BYTES: usize = 16;

/// The parameters for hashing new passwords.
#[derive(Clone)]
pub struct Hashing {
    pub kind: PasswordHash,
    /// A secret random seed for salts, new for each command.
    pub seed: [u8; 32],
}

/// The digest of `text` in lower-case hexadecimal digits.
pub fn sha256_hex(text: &[u8]) -> String {
    format!("{:x}", Sha256::digest(text))
}

/// Whether verifying a password against this hash is slow.
pub fn is_slow(hash: &str) -> bool {
    hash.starts_with('$')
}

/// Whether `text` is an acceptable password hash.
pub fn is_hash(text: &str) -> bool {
    checked(text.as_bytes()).is_ok()
}

/// Validates a hash supplied by a client.
pub(super) fn checked(hash: &[u8]) -> Result<String, RuleError> {
    if hash.starts_with(b"$") {
        let text = std::str::from_utf8(hash).ok();
        let text = text.filter(|text| is_affordable(text));
        return text.map(str::to_owned).ok_or(RuleError::NoSlowHash);
    }
    let is_digit = |byte: &u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    match hash.len() == FAST_DIGITS && hash.iter().all(is_digit) {
        true => Ok(String::from_utf8_lossy(hash).into_owned()),
        false => Err(RuleError::NoHash),
    }
}

/// Whether this is a complete argon2id hash in canonical form, within the cost limits.
fn is_affordable(text: &str) -> bool {
    let Some((like, params)) = Phc::new(text).ok().and_then(|hash| {
        let (salt, output) = (hash.salt?, hash.hash?);
        let params = Params::try_from(&hash).ok()?;
        let costs = format!(
            "m={},t={},p={}",
            params.m_cost(),
            params.t_cost(),
            params.p_cost()
        );
        Some((format!("$argon2id$v=19${costs}${salt}${output}"), params))
    }) else {
        return false;
    };
    like == text
        && params.m_cost() <= MEMORY_KIB_MAX
        && params.t_cost() <= PASSES_MAX
        && params.p_cost() <= LANES_MAX
}

impl Hashing {
    /// Hashes a password. The same seed gives the same hash on every node. Slow.
    pub fn digest(&self, password: &str) -> String {
        self.hash(super::DEFAULT_USER, password.as_bytes(), &[])
    }

    /// Hashes a user's new password. A user's passwords share one salt, so that duplicates are detected and the cost of
    /// a login does not depend on their number.
    pub(super) fn hash(&self, user: &[u8], password: &[u8], known: &[String]) -> String {
        if self.kind == PasswordHash::Sha256 {
            return sha256_hex(password);
        }
        let own = Params::new(MEMORY_KIB, PASSES, 1, None).expect("they are allowed");
        let costs = format!("$argon2id$v=19$m={MEMORY_KIB},t={PASSES},p=1$");
        let known = known.iter().find(|hash| hash.starts_with(&costs));
        let known = known.and_then(|hash| Phc::new(hash).ok()?.salt);
        let salt = known.map(|salt| salt.to_string()).unwrap_or_else(|| {
            let bytes = Sha256::new().chain_update(self.seed).chain_update(user);
            let salt = SaltString::encode_b64(&bytes.finalize()[..SALT_BYTES]);
            salt.expect("it has the right length").to_string()
        });
        slow_hash(password, own, &salt).expect("the salt and the costs are allowed")
    }
}

fn slow_hash(password: &[u8], params: Params, salt: &str) -> Option<String> {
    let argon2 = Argon2::new(Algorithm::Argon2id, Version::V0x13, params);
    let salt = Salt::from_b64(salt).ok()?;
    let hash = argon2.hash_password(password, salt).ok()?;
    Some(hash.to_string())
}

/// The part before the hash value: the cost parameters and the salt.
fn params_of(hash: &str) -> &str {
    hash.rsplit_once('$').map_or("", |(params, _)| params)
}

/// The slow hash in `known` that matches a password. Slow.
pub fn find_slow<'a>(known: &'a [String], password: &[u8]) -> Option<&'a String> {
    find_slow_unlike(known, password, "")
}

/// The same, skipping hashes with the same parameters and salt as `like`.
fn find_slow_unlike<'a>(known: &'a [String], password: &[u8], like: &str) -> Option<&'a String> {
    let mut tried: Vec<String> = Vec::new();
    let mut seen_params = vec![params_of(like)];
    for hash in known.iter().filter(|hash| is_slow(hash)) {
        if seen_params.contains(&params_of(hash)) {
            continue;
        }
        seen_params.push(params_of(hash));
        let parsed = Phc::new(hash).ok();
        tried.extend(parsed.and_then(|parsed| {
            let params = Params::try_from(&parsed).ok()?;
            slow_hash(password, params, parsed.salt?.as_str())
        }));
    }
    known.iter().find(|hash| tried.contains(hash))
}

/// A hash in `known`, other than `but`, that matches a password. May be slow.
pub(super) fn find_other(known: &[String], password: &[u8], but: &str) -> Option<String> {
    let fast = find_fast(known, password).filter(|hash| **hash != but);
    let found = fast.or_else(|| find_slow_unlike(known, password, but));
    found.cloned()
}

/// The fast hash in `known` that matches a password. The comparison takes constant time.
pub fn find_fast<'a>(known: &'a [String], password: &[u8]) -> Option<&'a String> {
    let hash = sha256_hex(password);
    let is_same = |known: &&String| {
        let pairs = known.bytes().zip(hash.bytes());
        let differences = pairs.fold(0, |all, (one, other)| all | (one ^ other));
        std::hint::black_box(differences) == 0
    };
    let fast = known.iter().filter(|hash| !is_slow(hash));
    fast.fold(None, |found, known| match is_same(&known) {
        true => Some(known),
        false => found,
    })
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Hashing parameters with a fixed seed.
    pub fn hashing(kind: PasswordHash) -> Hashing {
        Hashing {
            kind,
            seed: [7; 32],
        }
    }

    #[test]
    fn a_slow_hash_is_found_again_and_one_password_has_one() {
        let hashing = hashing(PasswordHash::Argon2id);
        let first = hashing.hash(b"u", b"secret", &[]);
        assert!(
            first.starts_with("$argon2id$v=19$m=19456,t=2,p=1$"),
            "{first}"
        );
        assert_eq!(checked(first.as_bytes()).unwrap(), first);
        let other = Hashing {
            seed: [8; 32],
            ..hashing
        };
        assert_ne!(other.hash(b"u", b"secret", &[]), first);
        let known = vec![sha256_hex(b"old"), first.clone()];
        assert_eq!(other.hash(b"u", b"secret", &known), first);
        assert_eq!(find_slow(&known, b"secret"), Some(&first));
        assert_eq!(find_slow(&known, b"old"), None);
        assert_eq!(find_fast(&known, b"old"), Some(&known[0]));
        assert_eq!(find_fast(&known, b"secret"), None);
    }

    #[test]
    fn hashes_of_other_programs_are_taken_unless_they_cost_too_much() {
        let end = "c29tZXNhbHQ$RdescudvJCsgt3ub+b7dWRWJTmaaJObG";
        for (costs, is_taken) in [
            ("m=19456,t=2,p=1", true),
            ("m=65536,t=3,p=4", true),
            ("m=65537,t=3,p=4", false),
            ("m=64,t=9,p=1", false),
            ("m=64,t=2,p=5", false),
            ("t=2,m=64,p=1", false),
        ] {
            let hash = format!("$argon2id$v=19${costs}${end}");
            assert_eq!(checked(hash.as_bytes()).is_ok(), is_taken, "{hash}");
        }
        for wrong in [
            "$",
            "$argon2id$",
            "$argon2i$v=19$m=64,t=2,p=1$c29tZXNhbHQ$RdescudvJCsgt3ub+b7dWRWJTmaaJObG",
            "$1$a$b",
            "abc",
        ] {
            assert!(checked(wrong.as_bytes()).is_err(), "{wrong}");
        }
    }
}
