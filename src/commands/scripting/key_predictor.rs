//! Predicts a script's undeclared keys from its recent calls. Most are an argument plus a suffix (`KEYS[1] ..
//! ':lock'`). Others also contain an element that the script pops from a list, such as the next job of a queue.
//! Fetching these keys in advance saves running the script again. A wrong prediction only costs a lookup of an unused
//! key.

use super::wanted_keys::WantedKeys;
use std::cell::RefCell;
use std::collections::HashMap;

use ringfort_protocol::replies::ReplyReader;
use ringfort_protocol::Args;
use ringfort_store::canonical_int;
use ringfort_store::list::Side;

use super::listing::is_stand_in;
use super::lua;
use super::terms::Terms;
use crate::state::scripts::Sha;
use crate::{Call, Registered};

/// The maximum number of scripts tracked. Beyond it, all are learned again from scratch.
const SCRIPTS_MAX: usize = 1_000;
/// Per script, the maximum numbers of predicted keys and of candidates, which have been seen only once.
const KEYS_MAX: usize = 32;
const CANDIDATES_MAX: usize = 64;
/// A longer suffix is more likely data than a fixed part of the key.
const ENDING_BYTES_MAX: usize = 64;
/// Only this many of a call's keys, and this many of its other arguments, are examined.
const PLACES_MAX: usize = 64;
/// Access patterns change, so they are learned again after this many calls.
const CALLS_MAX: u32 = 10_000;
/// The maximum number of samples buffered until they are collected.
const SAMPLES_MAX: usize = 200;
/// The maximum number of popped list elements tracked per script run, and the maximum length of each.
const TAKEN_MAX: usize = 16;
const TAKEN_BYTES_MAX: usize = 256;

/// The position of a script's argument, in KEYS or in ARGV.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ArgumentPlace {
    Key(usize),
    Argument(usize),
}

/// A list, and the end from which a script pops an element.
type ListEnd = (ArgumentPlace, Side);

/// A template for how a script builds a key.
#[derive(Clone, Debug, PartialEq, Eq)]
struct MadeKey {
    /// The argument that is the key's prefix; `None` for a constant key.
    from: Option<ArgumentPlace>,
    /// If set, the element popped from this list follows the prefix.
    element: Option<ListEnd>,
    ending: Vec<u8>,
}

/// As [`ListEnd`], with the database and the key of the list.
type DatabaseEnd<'a> = (u16, &'a [u8], Side);

/// An element that a script has popped from a list.
struct TakenElement {
    list: Vec<u8>,
    side: Side,
    bytes: Vec<u8>,
}

/// The observations from one run of a script.
pub struct KeySample {
    sha: Sha,
    missed: Vec<MadeKey>,
    took_long: bool,
    needs_entries: bool,
}

thread_local! {
    static SAMPLES: RefCell<Vec<KeySample>> = const { RefCell::new(Vec::new()) };
    /// The elements that the running script has popped.
    static TAKEN: RefCell<Vec<TakenElement>> = const { RefCell::new(Vec::new()) };
}

/// Called when a script starts that may access undeclared keys.
pub(super) fn begins() {
    TAKEN.with_borrow_mut(Vec::clear);
}

/// Records the element in `reply`, if the script's command popped one from a list.
pub(super) fn note_taken(command: &Registered, call: &Call, reply: &[u8]) {
    let side = match command.command.name {
        "RPOPLPUSH" | "RPOP" => Side::Tail,
        "LPOP" => Side::Head,
        "LMOVE" if call.is_word(3, "LEFT") => Side::Head,
        "LMOVE" => Side::Tail,
        _ => return,
    };
    let bulk = ReplyReader::new(reply).bulk();
    let Some(bytes) = bulk.filter(|bytes| (1..=TAKEN_BYTES_MAX).contains(&bytes.len())) else {
        return;
    };
    TAKEN.with_borrow_mut(|taken| {
        if taken.len() < TAKEN_MAX {
            taken.push(TakenElement {
                list: call.arg(1).to_vec(),
                side,
                bytes: bytes.to_vec(),
            });
        }
    });
}

/// Takes the samples that this thread's scripts have produced since the last call.
pub fn take_key_samples() -> Vec<KeySample> {
    SAMPLES.take()
}

fn note(sample: KeySample) {
    SAMPLES.with_borrow_mut(|samples| {
        if samples.len() < SAMPLES_MAX {
            samples.push(sample);
        }
    });
}

/// Records the keys that a script was missing. The last `found` keys of its call were added by earlier runs.
pub(super) fn missed(sha: &Sha, args: &Args, found: u32, keys: &WantedKeys) {
    let named = Named::of(args, found as usize);
    let made = keys
        .iter()
        .filter(|key| !is_stand_in(key))
        .take(CANDIDATES_MAX);
    let missed = made.filter_map(|key| named.how_made(key)).collect();
    note(KeySample {
        missed,
        ..KeySample::of(sha)
    });
}

/// Records that a script was deferred.
pub(super) fn took_long(sha: &Sha) {
    note(KeySample {
        took_long: true,
        ..KeySample::of(sha)
    });
}

/// Records that a script reads the entries of a large stream.
pub(super) fn needed_entries(sha: &Sha) {
    note(KeySample {
        needs_entries: true,
        ..KeySample::of(sha)
    });
}

impl KeySample {
    fn of(sha: &Sha) -> Self {
        Self {
            sha: *sha,
            missed: Vec::new(),
            took_long: false,
            needs_entries: false,
        }
    }
}

/// The arguments of a call of a script.
struct Named<'a> {
    args: Args<'a>,
    keys: usize,
    /// The index of the first argument after the keys.
    behind: usize,
}

impl<'a> Named<'a> {
    fn of(args: &Args<'a>, found: usize) -> Self {
        let count = args.get(2).and_then(canonical_int).unwrap_or(0) as usize;
        Self {
            args: *args,
            keys: count.saturating_sub(found),
            behind: 3 + count,
        }
    }

    fn at(&self, place: ArgumentPlace) -> Option<&'a [u8]> {
        match place {
            ArgumentPlace::Key(at) => self.args.get(3 + at).filter(|_| at < self.keys),
            ArgumentPlace::Argument(at) => self.args.get(self.behind + at),
        }
    }

    fn places(&self) -> impl Iterator<Item = ArgumentPlace> {
        let others = self.args.len().saturating_sub(self.behind).min(PLACES_MAX);
        let keys = (0..self.keys.min(PLACES_MAX)).map(ArgumentPlace::Key);
        keys.chain((0..others).map(ArgumentPlace::Argument))
    }

    /// The template of a key that consists of an argument and a popped list element, if it does.
    fn made_of_element(&self, key: &[u8], taken: &[TakenElement]) -> Option<MadeKey> {
        taken.iter().find_map(|taken| {
            let is_list = |place: &ArgumentPlace| {
                matches!(place, ArgumentPlace::Key(_)) && self.at(*place) == Some(&taken.list)
            };
            let list = self.places().find(is_list)?;
            self.places().find_map(|place| {
                let word = self.at(place).filter(|word| !word.is_empty())?;
                let ending = key.strip_prefix(word)?.strip_prefix(&taken.bytes[..])?;
                // Otherwise the popped element is only a prefix of a different element.
                let is_whole = !ending.first().is_some_and(u8::is_ascii_alphanumeric);
                (is_whole && ending.len() <= ENDING_BYTES_MAX).then(|| MadeKey {
                    from: Some(place),
                    element: Some((list, taken.side)),
                    ending: ending.to_vec(),
                })
            })
        })
    }

    /// Derives a key's template from the longest argument that is a prefix of it. `None` if the remaining suffix is too
    /// long.
    fn how_made(&self, key: &[u8]) -> Option<MadeKey> {
        let of_element = TAKEN.with_borrow(|taken| self.made_of_element(key, taken));
        if of_element.is_some() {
            return of_element;
        }
        let begins = |place: &ArgumentPlace| {
            let word = self.at(*place).unwrap_or_default();
            !word.is_empty() && key.starts_with(word)
        };
        let len = |place: &ArgumentPlace| self.at(*place).map_or(0, <[u8]>::len);
        // On a tie, keep the first.
        let from =
            self.places().filter(begins).reduce(
                |best, next| {
                    if len(&next) > len(&best) {
                        next
                    } else {
                        best
                    }
                },
            );
        let ending = key[from.as_ref().map_or(0, len)..].to_vec();
        (ending.len() <= ENDING_BYTES_MAX).then_some(MadeKey {
            from,
            element: None,
            ending,
        })
    }

    fn make(&self, made: &MadeKey, element: &[u8]) -> Option<Vec<u8>> {
        let begin = match made.from {
            Some(place) => self.at(place)?,
            None => &[],
        };
        Some([begin, element, &made.ending].concat())
    }
}

#[derive(Default)]
struct KeyPatterns {
    /// Templates seen in more than one call.
    keys: Vec<MadeKey>,
    /// Templates seen in one call, newest last.
    candidates: Vec<MadeKey>,
    takes_long: bool,
    needs_entries: bool,
    /// A call has failed to complete in the group of its declared keys.
    leaves_group: bool,
    calls: u32,
}

impl KeyPatterns {
    fn learn(&mut self, made: MadeKey) {
        if self.keys.contains(&made) {
            return;
        }
        let known = self.candidates.iter().position(|other| *other == made);
        match known {
            Some(known) if self.keys.len() < KEYS_MAX => {
                self.keys.push(self.candidates.remove(known));
            }
            Some(_) => {}
            None => {
                if self.candidates.len() == CANDIDATES_MAX {
                    self.candidates.remove(0);
                }
                self.candidates.push(made);
            }
        }
    }
}

/// The learned access patterns of the scripts that a worker runs.
#[derive(Default)]
pub struct KeyPredictor {
    scripts: HashMap<Sha, KeyPatterns>,
}

impl KeyPredictor {
    pub fn learn(&mut self, samples: Vec<KeySample>) {
        for sample in samples {
            let patterns = self.patterns_of(sample.sha);
            patterns.takes_long |= sample.took_long;
            patterns.needs_entries |= sample.needs_entries;
            for made in sample.missed {
                patterns.learn(made);
            }
        }
    }

    fn patterns_of(&mut self, sha: Sha) -> &mut KeyPatterns {
        if self.scripts.len() >= SCRIPTS_MAX && !self.scripts.contains_key(&sha) {
            self.scripts.clear();
        }
        self.scripts.entry(sha).or_default()
    }

    /// Whether a call's script may well complete in one group. False for functions, which are not tracked.
    pub fn may_stay_in_group(&self, call: &Args) -> bool {
        lua::digest_of(call.at(1)).is_some_and(|sha| {
            !(self.scripts.get(&sha)).is_some_and(|it| it.leaves_group || it.takes_long)
        })
    }

    /// Records that the call has not.
    pub fn has_left_group(&mut self, call: &Args) {
        if let Some(sha) = lua::digest_of(call.at(1)) {
            self.patterns_of(sha).leaves_group = true;
        }
    }

    /// Whether a script was recently deferred.
    pub fn takes_long(&self, sha: &Sha) -> bool {
        self.scripts
            .get(sha)
            .is_some_and(|patterns| patterns.takes_long)
    }

    /// Whether a call runs a script that has not needed the entries of large streams so far. False for functions, which
    /// are not tracked.
    pub fn needs_no_entries(&self, call: &Args) -> bool {
        let sha = lua::digest_of(call.at(1));
        sha.is_some_and(|sha| {
            let patterns = self.scripts.get(&sha);
            !patterns.is_some_and(|patterns| patterns.needs_entries)
        })
    }

    /// Adds the predicted undeclared keys to the arguments of a call that has terms. `None` if there are none.
    pub fn with_usual_keys(
        &mut self,
        sha: &Sha,
        args: &Args,
    ) -> Option<ringfort_protocol::OwnedArgs> {
        let patterns = self.scripts.get_mut(sha)?;
        patterns.calls += 1;
        if patterns.calls > CALLS_MAX {
            *patterns = KeyPatterns::default();
        }
        let named = Named::of(&args.part(0, args.len() - 1)?, 0);
        let known = patterns.keys.iter().filter(|made| made.element.is_none());
        let keys = known.filter_map(|made| named.make(made, &[]));
        let mut keys: Vec<Vec<u8>> = keys.collect();
        keys.sort_unstable();
        keys.dedup();
        keys.retain(|key| {
            !key.is_empty() && !args.from(3).take(named.keys).any(|named| named == key)
        });
        match keys.is_empty() {
            true => None,
            false => Terms::with_keys(args, &keys.into()),
        }
    }
}

/// Returns the list element at an index, counted from the given end.
pub type ElementAt<'a> = dyn Fn(u16, &[u8], Side, usize) -> Option<Vec<u8>> + 'a;

impl KeyPredictor {
    /// Predicts the keys that scripts will build from popped list elements. `calls` are in execution order, each with
    /// its database and terms.
    pub fn keys_of_elements<'a>(
        &self,
        calls: impl Iterator<Item = (u16, Args<'a>)>,
        element_at: &ElementAt,
    ) -> Vec<Vec<u8>> {
        let mut keys = Vec::new();
        let mut taken: Vec<(DatabaseEnd, usize)> = Vec::new();
        for (database, args) in calls {
            let patterns = lua::digest_of(args.at(1)).and_then(|sha| self.scripts.get(&sha));
            let made = patterns.iter().flat_map(|patterns| &patterns.keys);
            let mut made = made.filter(|made| made.element.is_some()).peekable();
            if made.peek().is_none() {
                continue;
            }
            let Some(own) = args.part(0, args.len() - 1) else {
                continue;
            };
            let named = Named::of(&own, Terms::found_places(&args).len());
            let mut ends: Vec<(ListEnd, Option<Vec<u8>>)> = Vec::new();
            for made in made {
                let Some(end) = made.element else { continue };
                let known = ends.iter().position(|(other, _)| *other == end);
                let known = known.unwrap_or_else(|| {
                    let element = named.at(end.0).and_then(|list| {
                        let place = (database, list, end.1);
                        let count = taken.iter().position(|(other, _)| *other == place);
                        let count = count.unwrap_or_else(|| {
                            taken.push((place, 0));
                            taken.len() - 1
                        });
                        taken[count].1 += 1;
                        element_at(database, list, end.1, taken[count].1 - 1)
                    });
                    ends.push((end, element));
                    ends.len() - 1
                });
                let element = ends[known].1.as_ref();
                keys.extend(element.and_then(|element| named.make(made, element)));
            }
        }
        keys.sort_unstable();
        keys.dedup();
        keys
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringfort_protocol::OwnedArgs;

    const SHA: Sha = [b'a'; 40];

    fn call(job: &str) -> OwnedArgs {
        OwnedArgs::new(["RF.EVAL", "body", "2", "q:wait", job, "q:", "7", "9 found0"])
    }

    /// Simulates a run in which the script missed these keys.
    fn run(patterns: &mut KeyPredictor, job: &str, keys: &[&str]) {
        let args = call(job);
        let args = args.as_args();
        let keys: Vec<Vec<u8>> = keys.iter().map(|key| key.as_bytes().to_vec()).collect();
        missed(
            &SHA,
            &args.part(0, args.len() - 1).unwrap(),
            0,
            &keys.into(),
        );
        patterns.learn(take_key_samples());
    }

    fn guess(patterns: &mut KeyPredictor, job: &str) -> Vec<String> {
        let with = patterns.with_usual_keys(&SHA, &call(job).as_args());
        let Some(with) = with else {
            return Vec::new();
        };
        let places = Terms::found_places(&with.as_args());
        places
            .map(|at| String::from_utf8_lossy(with.as_args().at(at)).into_owned())
            .collect()
    }

    #[test]
    fn keys_that_two_calls_have_made_alike_are_guessed() {
        let mut patterns = KeyPredictor::default();
        run(
            &mut patterns,
            "q:1",
            &["q:1:lock", "q:31", "q:meta", "fixed"],
        );
        assert!(guess(&mut patterns, "q:2").is_empty(), "it may be chance");
        run(
            &mut patterns,
            "q:2",
            &["q:2:lock", "q:32", "q:meta", "fixed"],
        );
        let expected = ["fixed", "q:3:lock", "q:meta"];
        assert_eq!(guess(&mut patterns, "q:3"), expected);
        // Keys that the call already has are not added again.
        assert_eq!(guess(&mut patterns, "q:meta"), ["fixed", "q:meta:lock"]);
    }

    #[test]
    fn habits_are_bounded_and_learned_anew_now_and_then() {
        let mut patterns = KeyPredictor::default();
        for _ in 0..2 {
            let many: Vec<String> = (0..2 * KEYS_MAX).map(|at| format!("key{at}")).collect();
            let many: Vec<&str> = many.iter().map(String::as_str).collect();
            run(&mut patterns, "q:1", &many);
        }
        assert_eq!(guess(&mut patterns, "q:1").len(), KEYS_MAX);
        (0..CALLS_MAX).for_each(|_| drop(guess(&mut patterns, "q:1")));
        assert!(guess(&mut patterns, "q:1").is_empty());
        for script in 0..=SCRIPTS_MAX {
            let sha = format!("{script:040x}").into_bytes().try_into().unwrap();
            took_long(&sha);
            patterns.learn(take_key_samples());
            assert!(patterns.takes_long(&sha) && patterns.scripts.len() <= SCRIPTS_MAX);
        }
    }
}
