//! A node's script cache: the scripts that clients have loaded or run, by their SHA-1.

use sha1::{Digest, Sha1};
use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The maximum number of scripts cached only by EVAL. As in Redis, the least recently used one is evicted.
const RUN_SCRIPTS_MAX: usize = 500;
/// Limits on all cached scripts. Redis does not limit loaded scripts; here the least recently used are evicted, and
/// their clients get NOSCRIPT.
const SCRIPTS_MAX: usize = 100_000;
const SCRIPT_BYTES_MAX: usize = 128 << 20;

/// The SHA-1 of a script, as lower-case hexadecimal digits.
pub type Sha = [u8; 40];

/// The digest that a client names, in any case. `None` if it is malformed.
pub fn parse_sha(digits: &[u8]) -> Option<Sha> {
    let mut sha: Sha = digits.try_into().ok()?;
    sha.make_ascii_lowercase();
    sha.iter().all(u8::is_ascii_hexdigit).then_some(sha)
}

/// How a script entered the cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ScriptOrigin {
    /// By EVAL.
    Run,
    /// By SCRIPT LOAD.
    Loaded,
}

/// A batch of scripts sent to another node.
#[derive(Debug, Default)]
pub struct ScriptBatch {
    /// The generation of the cache that they come from.
    pub generation: u64,
    pub scripts: Vec<(ScriptOrigin, Arc<[u8]>)>,
    /// If the batch is full: the digest after which the next one starts.
    pub resume_after: Option<Sha>,
}

/// All scripts that a node knows.
///
/// Each cluster-wide SCRIPT FLUSH starts a new *generation*. A cache holds scripts of one generation
/// only, so a node that missed a flush cannot hand flushed scripts to others.
#[derive(Default)]
pub struct Scripts {
    known: Mutex<Known>,
    /// Incremented when scripts are removed, which invalidates the threads' records of what is cached.
    epoch: AtomicU64,
}

#[derive(Default)]
struct Known {
    run: BTreeMap<Sha, Script>,
    loaded: BTreeMap<Sha, Script>,
    bytes: usize,
    /// A logical clock for LRU, incremented on each use.
    clock: u64,
    generation: u64,
    evicted: u64,
}

struct Script {
    body: Arc<[u8]>,
    used_at: u64,
}

impl Scripts {
    fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Changes when scripts are removed.
    pub fn epoch(&self) -> u64 {
        self.epoch.load(Relaxed)
    }

    /// Returns false if the script was already cached with this origin, or as loaded.
    pub fn insert(&self, sha: Sha, body: Arc<[u8]>, origin: ScriptOrigin) -> bool {
        self.insert_into(&mut self.known(), sha, body, origin)
    }

    fn insert_into(
        &self,
        known: &mut Known,
        sha: Sha,
        body: Arc<[u8]>,
        origin: ScriptOrigin,
    ) -> bool {
        let evicted = known.evicted;
        let is_new = known.insert(sha, body, origin);
        if known.evicted != evicted {
            self.epoch.fetch_add(1, Relaxed);
        }
        is_new
    }

    /// The text of a script, whose digest may be given in any case. Counts as a use.
    pub fn get(&self, sha: &[u8]) -> Option<Arc<[u8]>> {
        let mut sha: Sha = sha.try_into().ok()?;
        sha.make_ascii_lowercase();
        self.known().touch(&sha).cloned()
    }

    /// Does not count as a use.
    pub fn contains(&self, sha: &Sha) -> bool {
        self.known().find(sha).is_some()
    }

    /// Removes all scripts from this node.
    pub fn flush(&self) {
        self.clear(&mut self.known());
    }

    /// Removes all scripts if `generation` is newer than the cache's.
    pub fn advance(&self, generation: u64) {
        let mut known = self.known();
        if generation > known.generation {
            known.generation = generation;
            self.clear(&mut known);
        }
    }

    fn clear(&self, known: &mut Known) {
        known.run.clear();
        known.loaded.clear();
        known.bytes = 0;
        self.epoch.fetch_add(1, Relaxed);
    }

    pub fn generation(&self) -> u64 {
        self.known().generation
    }

    /// Copies scripts in digest order, starting after `after`: those in `only`, or else all. `size` gives a script's
    /// cost against `bytes_max`. A script that exceeds the limit by itself is skipped.
    pub fn export(
        &self,
        only: Option<&[Sha]>,
        after: Option<Sha>,
        bytes_max: usize,
        size: fn(&[u8]) -> usize,
    ) -> ScriptBatch {
        let known = self.known();
        let mut digests: Vec<&Sha> = match only {
            Some(only) => only.iter().filter(|sha| Some(**sha) > after).collect(),
            None => {
                let range = (after.map_or(Unbounded, Excluded), Unbounded);
                let all = known.loaded.range(range).chain(known.run.range(range));
                all.map(|(sha, _)| sha).collect()
            }
        };
        digests.sort();
        let mut batch = ScriptBatch {
            generation: known.generation,
            ..ScriptBatch::default()
        };
        let (mut bytes, mut last) = (0, None);
        for sha in digests {
            let found = known.find(sha).filter(|(_, body)| size(body) <= bytes_max);
            let Some((origin, body)) = found else {
                continue;
            };
            bytes += size(body);
            if bytes > bytes_max {
                batch.resume_after = last;
                break;
            }
            batch.scripts.push((origin, body.clone()));
            last = Some(*sha);
        }
        batch
    }

    /// Caches the scripts of another node, unless they were flushed since.
    pub fn import(&self, batch: ScriptBatch) {
        self.advance(batch.generation);
        for (origin, body) in batch.scripts {
            let sha = sha1_hex(&body);
            let mut known = self.known();
            if known.generation == batch.generation {
                self.insert_into(&mut known, sha, body, origin);
            }
        }
    }

    /// The number of scripts, and their total size in bytes.
    pub fn size(&self) -> (usize, usize) {
        let known = self.known();
        (known.len(), known.bytes)
    }

    /// How many were removed to make room.
    pub fn evicted(&self) -> u64 {
        self.known().evicted
    }
}

impl Known {
    fn len(&self) -> usize {
        self.run.len() + self.loaded.len()
    }

    fn find(&self, sha: &Sha) -> Option<(ScriptOrigin, &Arc<[u8]>)> {
        let loaded = self.loaded.get(sha);
        let loaded = loaded.map(|it| (ScriptOrigin::Loaded, &it.body));
        loaded.or_else(|| Some((ScriptOrigin::Run, &self.run.get(sha)?.body)))
    }

    fn touch(&mut self, sha: &Sha) -> Option<&Arc<[u8]>> {
        self.clock += 1;
        let script = self.loaded.get_mut(sha).or_else(|| self.run.get_mut(sha))?;
        script.used_at = self.clock;
        Some(&script.body)
    }

    fn insert(&mut self, sha: Sha, body: Arc<[u8]>, origin: ScriptOrigin) -> bool {
        self.touch(&sha);
        if self.find(&sha).is_some_and(|(known, _)| known >= origin) {
            return false;
        }
        if self.run.remove(&sha).is_none() {
            self.bytes += body.len();
        }
        let used_at = self.clock;
        let scripts = match origin {
            ScriptOrigin::Run => &mut self.run,
            ScriptOrigin::Loaded => &mut self.loaded,
        };
        scripts.insert(sha, Script { body, used_at });
        if self.run.len() > RUN_SCRIPTS_MAX {
            let oldest = self.run.iter().min_by_key(|(_, script)| script.used_at);
            let oldest = *oldest.expect("there are some").0;
            self.evict(&oldest);
        }
        if self.len() > SCRIPTS_MAX || self.bytes > SCRIPT_BYTES_MAX {
            self.make_room();
        }
        true
    }

    /// Evicts down to 90% of the limits, so that this rarely runs. Loaded scripts are evicted last, and the newest is
    /// kept.
    fn make_room(&mut self) {
        let run = self.run.iter().map(|it| (ScriptOrigin::Run, it));
        let loaded = self.loaded.iter().map(|it| (ScriptOrigin::Loaded, it));
        let mut order: Vec<(ScriptOrigin, u64, Sha)> = (run.chain(loaded))
            .filter(|(_, (_, script))| script.used_at != self.clock)
            .map(|(origin, (sha, script))| (origin, script.used_at, *sha))
            .collect();
        order.sort_unstable();
        for (_, _, sha) in order {
            if self.len() <= SCRIPTS_MAX / 10 * 9 && self.bytes <= SCRIPT_BYTES_MAX / 10 * 9 {
                break;
            }
            self.evict(&sha);
        }
    }

    fn evict(&mut self, sha: &Sha) {
        if let Some(script) = self.run.remove(sha).or_else(|| self.loaded.remove(sha)) {
            self.bytes -= script.body.len();
            self.evicted += 1;
        }
    }
}

/// The SHA-1 of bytes, as hexadecimal digits.
pub fn sha1_hex(bytes: &[u8]) -> [u8; 40] {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    let mut hex = [0; 40];
    for (pair, byte) in hex.chunks_exact_mut(2).zip(Sha1::digest(bytes)) {
        pair[0] = DIGITS[usize::from(byte >> 4)];
        pair[1] = DIGITS[usize::from(byte & 15)];
    }
    hex
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sha(number: usize) -> Sha {
        format!("{number:040x}").into_bytes().try_into().unwrap()
    }

    #[test]
    fn eval_keeps_the_most_recently_used_scripts_and_evicts_no_loaded_one() {
        let scripts = Scripts::default();
        let body: Arc<[u8]> = b"return 1"[..].into();
        scripts.insert(sha(0), body.clone(), ScriptOrigin::Run);
        assert!(scripts.insert(sha(0), body.clone(), ScriptOrigin::Loaded));
        assert!(!scripts.insert(sha(0), body.clone(), ScriptOrigin::Run));
        for number in 1..=RUN_SCRIPTS_MAX + 1 {
            scripts.insert(sha(number), body.clone(), ScriptOrigin::Run);
            assert!(scripts.get(&sha(1)).is_some());
        }
        let kept = [0, 1, 2, 3].map(|number| scripts.contains(&sha(number)));
        assert_eq!(kept, [true, true, false, true]);
        assert_eq!((scripts.size(), scripts.evicted()), ((501, 501 * 8), 1));
    }

    #[test]
    fn loaded_scripts_are_bounded_and_go_last() {
        let scripts = Scripts::default();
        let body: Arc<[u8]> = vec![b' '; 1 << 20].into();
        for number in 0..127 {
            scripts.insert(sha(number), body.clone(), ScriptOrigin::Loaded);
        }
        scripts.insert(sha(127), body.clone(), ScriptOrigin::Run);
        scripts.insert(sha(128), body, ScriptOrigin::Run);
        let kept = [0, 126, 127, 128].map(|number| scripts.contains(&sha(number)));
        assert_eq!(kept, [false, true, false, true]);
        assert_eq!(scripts.size(), (115, 115 << 20));
    }

    #[test]
    fn a_digest_is_known_in_any_case_until_all_are_forgotten() {
        let scripts = Scripts::default();
        scripts.insert(sha(0xabc), b"return 1"[..].into(), ScriptOrigin::Run);
        assert!(scripts.get(&sha(0xabc).to_ascii_uppercase()).is_some());
        assert!(scripts.get(b"abc").is_none());
        let epoch = scripts.epoch();
        scripts.flush();
        assert!(scripts.get(&sha(0xabc)).is_none());
        assert_ne!(scripts.epoch(), epoch);
    }

    fn cache_of(texts: &[&str]) -> Scripts {
        let scripts = Scripts::default();
        for text in texts.iter().map(|text| text.as_bytes()) {
            scripts.insert(sha1_hex(text), text.into(), ScriptOrigin::Loaded);
        }
        scripts
    }

    #[test]
    fn batches_carry_every_script_that_fits_into_one() {
        let from = cache_of(&["return 1", "return 2", "return 3", "return 'much too long'"]);
        let to = Scripts::default();
        let first = from.export(None, None, 16, <[u8]>::len);
        let second = from.export(None, first.resume_after, 16, <[u8]>::len);
        assert_eq!((first.scripts.len(), second.resume_after), (2, None));
        to.import(first);
        to.import(second);
        assert_eq!(to.size(), (3, 24));
    }

    #[test]
    fn a_cache_that_missed_a_flush_spreads_nothing_and_is_flushed_on_contact() {
        let (stale, current) = (cache_of(&["return 1"]), Scripts::default());
        current.advance(7);
        current.import(stale.export(None, None, 100, <[u8]>::len));
        stale.import(current.export(None, None, 100, <[u8]>::len));
        assert_eq!((current.size().0, stale.size().0), (0, 0));
        assert_eq!(stale.generation(), 7);
    }
}
