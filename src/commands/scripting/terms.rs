//! A script's terms: the parameters of its execution. All replicas must reach the same result, so whatever varies
//! between calls is stored in the log entry, as the last argument of RF.EVAL and its variants.

use crate::state::script_callers::ScriptClient;
use ringfort_cluster::Old;
use std::ops::Range;

use super::wanted_keys::WantedKeys;
use crate::tally::ScriptReader;
use crate::{Call, CommandError};
use ringfort_protocol::{Args, OwnedArgs};

/// The default of `script-instructions-max`, the number of Lua instructions that a script may run. A command call
/// counts as 100, so this allows 50 million calls.
pub const INSTRUCTIONS_DEFAULT: i64 = 5_000_000_000;

/// The maximum number of undeclared keys that a script may use.
pub const FOUND_KEYS_MAX: u32 = 2_000_000;
/// The same within MULTI, and while some node cannot leave values out. Beyond it, the size of the values is limited.
pub const FOUND_VALUES_MAX: u32 = 50_000;
/// The maximum number of reruns. A script is run again with the keys that it was found to use, and those may lead it to
/// more keys.
pub const FOUND_RUNS_MAX: u32 = 1_000;

/// The instruction limit under the first semantics version.
const INSTRUCTIONS_ONCE: i64 = 100_000_000;

/// Room for terms with a caller, which every writing script has in a cluster with one group.
const USUAL_BYTES: usize = 128;

/// The prefix of the caller field.
const BY: &[u8] = b" by:";
/// The separator before the caller's permissions.
const AS: &[u8] = b" as ";
/// The prefix of the field with the full databases.
const OVER: &[u8] = b" over:";
/// The prefix of the slots field.
const SLOTS: &[u8] = b" slots:";
/// The prefix of the renamed commands field.
const CALLS: &[u8] = b" calls:";

/// The prefix of the reader field.
const READER: &[u8] = b" reader:";

/// The prefix of the port field.
const PORT: &[u8] = b" port:";

/// The cluster port by which a script has come. The script may run on another node, which answers in the place of that one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClusterPort {
    /// The id of its node.
    pub node: u128,
    pub is_replica_port: bool,
    pub is_tls: bool,
}

impl ClusterPort {
    fn encode(self) -> Vec<u8> {
        let flags = u8::from(self.is_replica_port) | u8::from(self.is_tls) << 1;
        format!("{:x},{flags}", self.node).into_bytes()
    }

    fn decode(word: &[u8]) -> Option<Self> {
        let (node, flags) = std::str::from_utf8(word).ok()?.split_once(',')?;
        let flags: u8 = flags.parse().ok()?;
        Some(Self {
            node: u128::from_str_radix(node, 16).ok()?,
            is_replica_port: flags & 1 != 0,
            is_tls: flags & 2 != 0,
        })
    }
}

/// The execution parameters of one script call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Terms<'a> {
    pub instructions_max: i64,
    /// An encoded [`ScriptCaller`]. Present if the script has `rights`, or can flush because the
    /// cluster has one group.
    pub caller: Option<&'a [u8]>,
    /// Set if the keys that it reads must be reported to its caller's node.
    pub reader: Option<ScriptReader>,
    /// The slots whose keys it may use, as a [`SlotList`](crate::cluster::SlotList), if it came by the cluster port.
    pub slots: Option<&'a [u8]>,
    /// Set if it came by the cluster port, and may ask about its node.
    pub port: Option<ClusterPort>,
    /// It came by a port at which the node is listed as a replica.
    pub is_on_replica: bool,
    /// Memory was full when it was submitted. Commands that may allocate are refused, unless it has already written.
    pub is_full: bool,
    /// The same for commands that add to these databases, which were at their quotas: their numbers, separated by commas.
    pub full_databases: Option<&'a [u8]>,
    /// If it runs long before its first write, it is stopped and deferred to a background thread; see
    /// [`super::speculative_run`].
    pub may_be_put_off: bool,
    /// It works on copies of its keys' values, which are invisible until it ends, so it can be deferred or killed even
    /// after it has written. Such terms never appear in a log entry.
    pub on_copies: bool,
    /// Garbage is collected while it runs.
    pub collects: bool,
    /// Set if it may access undeclared keys, in which case its run is discarded and repeated with those keys. Holds the
    /// number found so far; they follow the declared keys. Such terms never appear in a log entry either.
    pub found_keys: Option<u32>,
    /// How many of these, the last ones, need not be fetched with their values.
    pub without_values: u32,
    /// How many times it has been run again for that reason.
    pub runs: u32,
    /// The caller's permissions, if they are restricted ([`User::rights`](crate::acl::User::rights)). Only these are
    /// checked, even if the user has changed since, because all replicas must reach the same result.
    pub rights: Option<&'a [u8]>,
    /// The renamed commands of the node that received the call, if any
    /// ([`CommandNames::text`](crate::CommandNames::text)).
    pub names: Option<&'a [u8]>,
}

impl<'a> Terms<'a> {
    /// The default terms, for an entry that has none.
    pub fn of(semantics: u16) -> Self {
        Self {
            instructions_max: match !Old::ScriptsAreShort.is_in(semantics) {
                true => INSTRUCTIONS_DEFAULT,
                false => INSTRUCTIONS_ONCE,
            },
            caller: None,
            reader: None,
            slots: None,
            port: None,
            is_on_replica: false,
            is_full: false,
            full_databases: None,
            may_be_put_off: false,
            on_copies: false,
            collects: !Old::ScriptsAreShort.is_in(semantics),
            found_keys: None,
            without_values: 0,
            runs: 0,
            rights: None,
            names: None,
        }
    }

    /// The value of [`Terms::full_databases`].
    pub fn list_of<'d>(databases: impl IntoIterator<Item = &'d u16>) -> Vec<u8> {
        let numbers = Vec::from_iter(databases.into_iter().map(u16::to_string));
        numbers.join(",").into_bytes()
    }

    /// The inverse of [`Terms::list_of`].
    pub(super) fn databases_in(list: &[u8]) -> Vec<u16> {
        let number = |digits| u16::try_from(ringfort_store::canonical_int(digits)?).ok();
        list.split(|it| *it == b',').filter_map(number).collect()
    }

    pub fn encode(self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(USUAL_BYTES);
        let mut put = |name: &[u8], value: &[u8]| {
            bytes.extend_from_slice(name);
            bytes.extend_from_slice(value);
        };
        let mut digits = itoa::Buffer::new();
        put(b"", digits.format(self.instructions_max).as_bytes());
        for (name, is_set) in [
            (" full", self.is_full),
            (" first", self.may_be_put_off),
            (" copies", self.on_copies),
            (" replica", self.is_on_replica),
        ] {
            if is_set {
                put(name.as_bytes(), b"");
            }
        }
        for (name, count) in [
            (" found", self.found_keys),
            (" names", Some(self.without_values).filter(|it| *it > 0)),
            (" runs", Some(self.runs).filter(|it| *it > 0)),
        ] {
            if let Some(count) = count {
                put(name.as_bytes(), digits.format(count).as_bytes());
            }
        }
        let reader = self.reader.map(encode_reader);
        let port = self.port.map(ClusterPort::encode);
        for (name, value) in [
            (READER, reader.as_deref()),
            (PORT, port.as_deref()),
            (OVER, self.full_databases),
            (SLOTS, self.slots),
            (BY, self.caller),
            (CALLS, self.names),
            (AS, self.rights),
        ] {
            if let Some(value) = value {
                put(name, value);
            }
        }
        bytes
    }

    fn decode(bytes: &'a [u8]) -> Option<Self> {
        // Splits off the first word. The rest keeps its leading space.
        let split =
            |bytes: &'a [u8]| bytes.split_at(memchr::memchr(b' ', bytes).unwrap_or(bytes.len()));
        let (instructions_max, mut rest) = split(bytes);
        let mut terms = Self {
            instructions_max: ringfort_store::canonical_int(instructions_max)?,
            ..Self::of(crate::Call::SEMANTICS_NEWEST)
        };
        while !rest.is_empty() {
            // The permissions come last, because they contain spaces.
            terms.rights = rest.strip_prefix(AS);
            if terms.rights.is_some() {
                break;
            }
            let word;
            (word, rest) = split(&rest[1..]);
            match word {
                b"full" => terms.is_full = true,
                word if word.starts_with(&BY[1..]) => terms.caller = Some(&word[BY.len() - 1..]),
                word if word.starts_with(&READER[1..]) => {
                    terms.reader = Some(decode_reader(&word[READER.len() - 1..])?)
                }
                word if word.starts_with(&PORT[1..]) => {
                    terms.port = Some(ClusterPort::decode(&word[PORT.len() - 1..])?)
                }
                word if word.starts_with(&SLOTS[1..]) => {
                    terms.slots = Some(&word[SLOTS.len() - 1..])
                }
                word if word.starts_with(&OVER[1..]) => {
                    terms.full_databases = Some(&word[OVER.len() - 1..])
                }
                b"replica" => terms.is_on_replica = true,
                b"first" => terms.may_be_put_off = true,
                b"copies" => terms.on_copies = true,
                word if word.starts_with(&CALLS[1..]) => {
                    terms.names = Some(&word[CALLS.len() - 1..])
                }
                word => {
                    let number = |name: &str| {
                        let digits = word.strip_prefix(name.as_bytes())?;
                        u32::try_from(ringfort_store::canonical_int(digits)?).ok()
                    };
                    match (number("runs"), number("names")) {
                        (Some(runs), _) => terms.runs = runs,
                        (_, Some(count)) => terms.without_values = count,
                        _ => terms.found_keys = Some(number("found")?),
                    }
                }
            }
        }
        Some(terms)
    }

    /// The terms of a call, if it works on copies.
    pub fn on_copies(args: &Args<'a>) -> Option<Self> {
        Self::of_call(args).filter(|terms| terms.on_copies)
    }

    /// None for a command that has no terms.
    pub fn of_call(args: &Args<'a>) -> Option<Self> {
        let names: [&[u8]; 4] = [b"RF.EVAL", b"RF.EVAL_RO", b"RF.FCALL", b"RF.FCALL_RO"];
        if !names.contains(&args.at(0)) {
            return None;
        }
        Self::decode(args.at(args.len() - 1))
    }

    /// The arguments of a call with `change` applied to its terms. Malformed terms are left unchanged.
    pub fn changed(args: &Args<'a>, change: impl FnOnce(&mut Self)) -> OwnedArgs {
        let last = args.len() - 1;
        let Some(mut terms) = Self::decode(args.at(last)) else {
            return OwnedArgs::copy_of(args);
        };
        change(&mut terms);
        let terms = terms.encode();
        OwnedArgs::new(args.from(0).take(last).chain([&terms[..]]))
    }

    /// The arguments of a call with newly discovered keys added. `None` if that exceeds the limit on keys or on runs.
    pub fn with_keys(args: &Args<'a>, keys: &WantedKeys) -> Option<OwnedArgs> {
        let last = args.len() - 1;
        let terms = Self::decode(args.at(last))?;
        let (count, found) = (
            ringfort_store::canonical_int(args.at(2))?,
            terms.found_keys?,
        );
        let found = found + keys.len() as u32;
        if found > FOUND_KEYS_MAX || terms.runs >= FOUND_RUNS_MAX {
            return None;
        }
        let behind = 3 + count as usize;
        let names_at = behind
            .checked_sub(terms.without_values as usize)
            .filter(|at| *at >= 3)?;
        let terms = Self {
            found_keys: Some(found),
            without_values: terms.without_values + keys.without_values.len() as u32,
            runs: terms.runs + 1,
            ..terms
        };
        let (count, terms) = (count + keys.len() as i64, terms.encode());
        let count = count.to_string().into_bytes();
        let words = [args.at(0), args.at(1), &count].into_iter();
        let words = words.chain(args.from(3).take(names_at - 3));
        let words = words.chain(keys.with_values.iter().map(Vec::as_slice));
        let words = words.chain(args.from(names_at).take(behind - names_at));
        let words = words.chain(keys.without_values.iter().map(Vec::as_slice));
        let words = words.chain(args.from(behind).take(last - behind));
        // The text of a script may be long.
        let bytes =
            args.payload_bytes() + keys.iter().map(<[u8]>::len).sum::<usize>() + terms.len();
        let mut whole = OwnedArgs::with_capacity(args.len() + keys.len(), bytes + count.len());
        whole.extend(words.chain([&terms[..]]));
        Some(whole)
    }

    /// The argument indexes of the discovered keys; empty if there are none.
    pub fn found_places(args: &Args<'a>) -> Range<usize> {
        let terms = args.get(args.len() - 1).and_then(Self::decode);
        let found = terms.and_then(|terms| terms.found_keys).unwrap_or(0) as usize;
        let count = args.get(2).and_then(ringfort_store::canonical_int);
        let end = 3 + count.unwrap_or(0) as usize;
        end.saturating_sub(found)..end.min(args.len())
    }

    /// The argument indexes of those discovered keys that need no values.
    pub fn places_without_values(args: &Args<'a>) -> Range<usize> {
        let Some(terms) = Self::of_call(args) else {
            return 0..0;
        };
        let found = Self::found_places(args);
        found.end - found.len().min(terms.without_values as usize)..found.end
    }

    /// Splits the terms off the end of a call's arguments.
    ///
    /// # Errors
    /// If the call has no valid terms.
    pub fn take(call: &Call<'a>) -> Result<(Call<'a>, Self), CommandError> {
        let last = call.len() - 1;
        let terms = Self::decode(call.arg(last));
        let terms = terms.ok_or(CommandError::new("ERR the terms of the script are missing"))?;
        let args = call.args.part(0, last).expect("it is shorter");
        Ok((Call { args, ..*call }, terms))
    }
}

fn encode_reader(ScriptReader { client, since }: ScriptReader) -> Vec<u8> {
    format!("{:x},{:x},{since:x}", client.node, client.id).into_bytes()
}

fn decode_reader(word: &[u8]) -> Option<ScriptReader> {
    let mut fields = std::str::from_utf8(word).ok()?.split(',');
    let mut hex = || u128::from_str_radix(fields.next()?, 16).ok();
    let (node, id, since) = (hex()?, hex()?.try_into().ok()?, hex()?.try_into().ok()?);
    let client = ScriptClient { node, id };
    Some(ScriptReader { client, since })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::script_callers::ScriptCaller;
    use crate::Session;

    #[test]
    fn the_caller_is_one_word_that_decodes_to_its_session() {
        let session = Session::new(1 << 52, "/a b\n:0".into(), String::new(), true);
        let word = ScriptCaller::encode(u128::MAX, &session);
        assert!(!word.contains(&b' '));
        let caller = ScriptCaller::decode(&word).unwrap();
        assert_eq!((caller.client.node, caller.client.id), (u128::MAX, 1 << 52));
        assert_eq!(caller.address, b"/a_b_:0");
        assert_eq!(caller.user, b"default");
        assert_eq!(ScriptCaller::decode(b"1\n2\naddress"), None);
    }

    #[test]
    fn logged_terms_keep_their_bytes() {
        let logged: &[u8] = b"7 full first copies replica found0 names2 runs1 reader:a,9,1f port:b,3 over:1,15 slots:00000fff \
            by:a\n9\n[::1]:5\nu calls:61:GET as u\non ~a as b*";
        assert_eq!(Terms::decode(logged).unwrap().encode(), logged);
    }

    #[test]
    fn terms_are_read_as_they_were_written() {
        for bits in 0..64 {
            let terms = Terms {
                instructions_max: 7,
                caller: (bits % 3 == 0).then_some(b"[::1]:5\nas"),
                reader: (bits % 5 == 0).then_some(ScriptReader {
                    client: ScriptClient {
                        node: u128::MAX,
                        id: 9,
                    },
                    since: 31,
                }),
                slots: (bits % 7 < 2).then_some(&b"00000fff"[..bits as usize % 7 % 2 * 8]),
                port: (bits % 13 < 4).then_some(ClusterPort {
                    node: u128::MAX,
                    is_replica_port: bits & 1 > 0,
                    is_tls: bits & 2 > 0,
                }),
                is_on_replica: bits % 7 == 3,
                is_full: bits & 1 > 0,
                full_databases: (bits % 11 < 3).then_some(b"1,15"),
                may_be_put_off: bits & 2 > 0,
                on_copies: bits & 4 > 0,
                collects: true,
                found_keys: (bits & 8 > 0).then_some(12),
                runs: bits / 8 % 2,
                without_values: bits / 8 % 2 * 5,
                rights: (bits & 16 > 0).then_some(b"u\non ~a as b*"),
                names: (bits & 32 > 0).then_some(b"61:GET,62:"),
            };
            assert_eq!(Terms::decode(&terms.encode()), Some(terms));
        }
        for senseless in [
            &b""[..],
            b"x",
            b"7 ",
            b"7 as",
            b"7 so",
            b"7 found",
            b"7 found-1",
        ] {
            assert_eq!(Terms::decode(senseless), None);
        }
    }
}
