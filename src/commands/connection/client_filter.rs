//! The connection filters of CLIENT LIST and CLIENT KILL. Both take all of Valkey's. Where Redis has a filter, its errors apply.

use std::mem::discriminant;

use super::super::{Call, CommandError, Host};
use super::client_line::flags;
use crate::framework::host::ClientReport;

/// The flag letters that Valkey accepts in a filter. Some never match here.
const FLAG_LETTERS: &[u8] = b"OSMPxbtRBdcuAUreTIiEN";

/// A connection type, as CLIENT names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Normal,
    Pubsub,
    Replica,
    /// `master`: matches nothing, because no client connection is a link to a master.
    Nobody,
}

enum Condition<'a> {
    Ids(Vec<u64>),
    Kind(Kind),
    Address(&'a [u8]),
    LocalAddress(&'a [u8]),
    Ip(&'a [u8]),
    AgeSecondsMin(u64),
    IdleSecondsMin(u64),
    User(&'a [u8]),
    Name(&'a [u8]),
    LibName(&'a [u8]),
    LibVersion(&'a [u8]),
    Database(u16),
    Flags(&'a [u8]),
    /// The only capability is `r`, for `redirect`.
    Capabilities(&'a [u8]),
}

/// Conditions that a connection must all meet.
#[derive(Default)]
pub struct Filter<'a> {
    /// Each with whether it is negated.
    conditions: Vec<(Condition<'a>, bool)>,
    skips_self: bool,
}

impl<'a> Filter<'a> {
    /// Parses the arguments of CLIENT LIST or CLIENT KILL. Of a repeated filter the last applies, but IDs add
    /// up as in Valkey, except for KILL's ID, which Redis has too.
    pub fn parse(call: &Call<'a>, host: &dyn Host) -> Result<Self, CommandError> {
        let (mut filter, is_kill) = (Self::default(), call.is_word(1, "KILL"));
        if is_kill && call.len() == 3 {
            (filter.conditions).push((Condition::Address(call.arg(2)), false));
            return Ok(filter);
        }
        filter.skips_self = is_kill;
        let (mut at, mut is_after_ids) = (2, false);
        while at < call.len() {
            let condition = match () {
                () if at + 1 == call.len() => None,
                () if call.is_word(at, "SKIPME") => {
                    filter.skips_self = call.is_word(at + 1, "YES");
                    if !filter.skips_self && !call.is_word(at + 1, "NO") {
                        return Err(CommandError::Syntax);
                    }
                    at += 2;
                    continue;
                }
                () => Condition::parse(call, at, host)?,
            };
            let (condition, is_negated) =
                condition.ok_or_else(|| match is_after_ids && !is_kill {
                    true => CommandError::new(INVALID_ID),
                    false => CommandError::Syntax,
                })?;
            is_after_ids = matches!(condition, Condition::Ids(_));
            at += match &condition {
                Condition::Ids(ids) => 1 + ids.len(),
                _ => 2,
            };
            let key = (discriminant(&condition), is_negated);
            let mut earlier = filter.conditions.iter_mut();
            match (
                earlier.find(|it| (discriminant(&it.0), it.1) == key),
                condition,
            ) {
                (Some((Condition::Ids(all), _)), Condition::Ids(ids)) if is_negated || !is_kill => {
                    all.extend(ids);
                }
                (Some(earlier), condition) => earlier.0 = condition,
                (None, condition) => filter.conditions.push((condition, is_negated)),
            }
        }
        Ok(filter)
    }

    /// Whether the calling connection is excluded (SKIPME).
    pub fn skips_self(&self) -> bool {
        self.skips_self
    }

    pub fn lets_through(&self, client: &ClientReport) -> bool {
        let mut conditions = self.conditions.iter();
        conditions.all(|(condition, is_negated)| condition.holds(client) != *is_negated)
    }
}

const INVALID_ID: &str = "ERR Invalid client ID";

impl<'a> Condition<'a> {
    /// The filter that is named at `at`, and whether it is negated. `None` if there is no such filter.
    fn parse(
        call: &Call<'a>,
        at: usize,
        host: &dyn Host,
    ) -> Result<Option<(Self, bool)>, CommandError> {
        let (word, value) = (text(call.arg(at)).to_ascii_uppercase(), call.arg(at + 1));
        let negated = word.strip_prefix("NOT-");
        let error = |text: String| CommandError::new(format!("ERR {text}"));
        let number = |name: &str| {
            let invalid = |_| error(format!("{name} is not an integer or out of range"));
            call.int(at + 1).map_err(invalid)
        };
        let seconds = |name: &str| match number(name)? {
            seconds @ 1.. => Ok(seconds as u64),
            _ => Err(error(format!("{name} should be greater than 0"))),
        };
        let letters = |what: &str, known: &[u8]| {
            if value.iter().all(|letter| known.contains(letter)) {
                return Ok(value);
            }
            let (filter, value) = (negated.map_or("provided", |_| &word), text(value));
            let text = format!("Unknown {what} found in the {filter} filter: {value}");
            Err(error(text))
        };
        let condition = match negated.unwrap_or(&word) {
            "ID" => Self::Ids(parse_ids(call, at + 1)?),
            "TYPE" => Self::Kind(parse_kind(value)?),
            "ADDR" => Self::Address(value),
            "LADDR" => Self::LocalAddress(value),
            "IP" => Self::Ip(value),
            "MAXAGE" if negated.is_none() => Self::AgeSecondsMin(seconds("maxage")?),
            "IDLE" if negated.is_none() => Self::IdleSecondsMin(seconds("idle")?),
            "USER" if host.users().find(value).is_none() => {
                return Err(error(format!("No such user '{}'", text(value))))
            }
            "USER" => Self::User(value),
            "NAME" => Self::Name(value),
            "LIB-NAME" => Self::LibName(value),
            "LIB-VER" => Self::LibVersion(value),
            "DB" => {
                let last = host.settings().startup().databases - 1;
                let number = u32::try_from(number(&word)?).ok().filter(|it| *it <= last);
                let beyond = || error(format!("{word} number should be between 0 and {last}"));
                Self::Database(number.ok_or_else(beyond)? as u16)
            }
            "FLAGS" => Self::Flags(letters("flags", FLAG_LETTERS)?),
            "CAPA" => Self::Capabilities(letters("capa", b"r")?),
            _ => return Ok(None),
        };
        Ok(Some((condition, negated.is_some())))
    }

    fn holds(&self, client: &ClientReport) -> bool {
        match *self {
            Self::Ids(ref ids) => ids.contains(&client.id),
            Self::Kind(kind) if client.is_external_replica => kind == Kind::Replica,
            Self::Kind(kind) if client.subscribed.is_to_channels() => kind == Kind::Pubsub,
            Self::Kind(kind) => kind == Kind::Normal,
            Self::Address(address) => address == client.address.as_bytes(),
            Self::LocalAddress(address) => address == client.local_address.as_bytes(),
            Self::Ip(ip) => (client.address.rsplit_once(':'))
                .is_some_and(|(host, _)| ip == host.trim_matches(['[', ']']).as_bytes()),
            Self::AgeSecondsMin(seconds) => client.age_seconds >= seconds,
            Self::IdleSecondsMin(seconds) => client.idle_seconds >= seconds,
            Self::User(user) => user == client.user,
            Self::Name(name) => name == client.name,
            Self::LibName(name) => name == client.lib_name,
            Self::LibVersion(version) => version == client.lib_version,
            Self::Database(number) => number == client.database,
            Self::Flags(letters) => {
                let set = flags(client);
                letters.iter().all(|it| set.as_bytes().contains(it))
            }
            Self::Capabilities(letters) => letters.is_empty() || client.handles_redirects,
        }
    }
}

/// The argument at `first`, and the integers that follow it.
fn parse_ids(call: &Call, first: usize) -> Result<Vec<u64>, CommandError> {
    let more = (first + 1..call.len()).take_while(|at| call.int(*at).is_ok());
    let id = |at| match call.is_word(1, "KILL") {
        true => call.int_at_least(at, 1, "ERR client-id should be greater than 0"),
        false => call.int_at_least(at, i64::MIN, INVALID_ID),
    };
    let ids = std::iter::once(first).chain(more);
    ids.map(|at| Ok(id(at)? as u64)).collect()
}

fn parse_kind(word: &[u8]) -> Result<Kind, CommandError> {
    match word.to_ascii_lowercase().as_slice() {
        b"normal" => Ok(Kind::Normal),
        b"pubsub" => Ok(Kind::Pubsub),
        b"replica" | b"slave" => Ok(Kind::Replica),
        b"master" | b"primary" => Ok(Kind::Nobody),
        _ => Err(CommandError::new(format!(
            "ERR Unknown client type '{}'",
            text(word)
        ))),
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
