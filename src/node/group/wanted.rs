//! Requests for partial values, which replace the database argument of an RF.LOCK.
//!
//! ```text
//! 0$>4:name>3:age     database 0: strings, and these hash fields (each after its length)
//! ~0                  whole values, but large streams without their entries; ~* for all databases
//! ?7,900,0,~0         the same, but no values for the last 7 keys, at most 900 bytes for the others, and
//!                     stamps of database 0 only; * for those of all databases
//! !~0                 the copies do not count as uses of the keys, and come with their access history
//! ```

use ringfort_commands::Further;
use ringfort_store::{Hash, Limits, Timestamp, ValueRef};

/// Precedes the forms in a reply with partial values.
pub const MARK: u8 = b'p';

/// Precedes the database in a request for bare streams.
const BARE: &[u8] = b"~";

/// Precedes a request with [`Bounds::is_untouched`].
const UNTOUCHED: &[u8] = b"!";

pub struct WantedParts<'a> {
    pub database: u16,
    strings: bool,
    fields: Vec<&'a [u8]>,
}

/// What a step asks for. It precedes the rest of the request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Bounds {
    /// For this many keys, the last ones, placeholders are returned.
    pub without_values: usize,
    /// The step fails if the other values are larger. 0 is no limit.
    pub bytes_max: usize,
    /// The database that the stamps of the keys cover. `None` stands for all.
    pub stamped: Option<u16>,
    /// The keys are not marked as used. The coordinator reports those that the command reads.
    pub is_untouched: bool,
}

impl Bounds {
    pub fn encode(self, rest: &[u8]) -> Vec<u8> {
        if self.is_untouched {
            let others = Self {
                is_untouched: false,
                ..self
            };
            return [UNTOUCHED, &others.encode(rest)].concat();
        } else if self == Self::default() {
            return rest.to_vec();
        }
        let stamped = self.stamped.map_or("*".into(), |it| it.to_string());
        let own = format!("?{},{},{stamped},", self.without_values, self.bytes_max);
        [own.as_bytes(), rest].concat()
    }

    /// The bounds of a request, and the rest of it.
    pub fn split(word: &[u8]) -> (Self, &[u8]) {
        let rest = word.strip_prefix(UNTOUCHED);
        let (is_untouched, word) = (rest.is_some(), rest.unwrap_or(word));
        let read = || {
            let mut fields = word.strip_prefix(b"?")?.splitn(4, |byte| *byte == b',');
            let (without_values, bytes_max) = (number(fields.next()?)?, number(fields.next()?)?);
            Some((
                Self {
                    without_values,
                    bytes_max,
                    stamped: number(fields.next()?),
                    is_untouched,
                },
                fields.next()?,
            ))
        };
        read().unwrap_or((
            Self {
                is_untouched,
                ..Self::default()
            },
            word,
        ))
    }
}

/// Encodes a request for the parts that a command needs of its extra keys.
pub fn word(database: u16, further: &Further) -> Vec<u8> {
    let mut word = database.to_string().into_bytes();
    if further.strings {
        word.push(b'$');
    }
    for field in &further.fields {
        word.extend(format!(">{}:", field.len()).bytes());
        word.extend(field);
    }
    word
}

/// Encodes a request for large streams without their entries.
pub fn bare(database: &str) -> Vec<u8> {
    [BARE, database.as_bytes()].concat()
}

/// The database of a request for bare streams.
pub fn read_bare(word: &[u8]) -> Option<&[u8]> {
    word.strip_prefix(BARE)
}

impl<'a> WantedParts<'a> {
    /// None if whole values or no values are wanted.
    pub fn read(word: &'a [u8]) -> Option<Self> {
        let end = word.iter().position(|byte| !byte.is_ascii_digit())?;
        let (database, mut rest) = word.split_at(end);
        let strings = rest.first() == Some(&b'$');
        rest = &rest[usize::from(strings)..];
        let mut fields = Vec::new();
        while let Some(field) = rest.strip_prefix(b">") {
            let colon = memchr::memchr(b':', field)?;
            let len: usize = number(&field[..colon])?;
            let (field, after) = field[colon + 1..].split_at_checked(len)?;
            fields.push(field);
            rest = after;
        }
        rest.is_empty().then_some(Self {
            database: number(database)?,
            strings,
            fields,
        })
    }

    /// The wanted part of a value. Fields that are live at wall clock `now` go into the empty
    /// `hash`.
    pub fn of<'v>(
        &self,
        value: ValueRef<'v>,
        hash: &'v mut Hash,
        limits: &Limits,
        now: Timestamp,
    ) -> Option<ValueRef<'v>> {
        match value {
            ValueRef::Str(_) => self.strings.then_some(value),
            ValueRef::Hash(all) => {
                for field in &self.fields {
                    if let Some(value) = all.get_live(field, now) {
                        hash.set(field, &value.to_vec(), limits);
                    }
                }
                (!hash.is_empty()).then_some(ValueRef::Hash(hash))
            }
            _ => None,
        }
    }
}

fn number<T: std::str::FromStr>(digits: &[u8]) -> Option<T> {
    std::str::from_utf8(digits).ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_survives_a_round_trip() {
        for fields in [&[][..], &["name"], &["a>1:b", "", "$"]] {
            for strings in [true, false] {
                let fields: Vec<Vec<u8>> = fields.iter().map(|field| (*field).into()).collect();
                let further = Further {
                    keys: Vec::new(),
                    strings,
                    fields,
                };
                let word = word(7, &further);
                let Some(wanted) = WantedParts::read(&word) else {
                    assert!(!strings && further.fields.is_empty(), "{further:?}");
                    continue;
                };
                assert_eq!((wanted.database, wanted.strings), (7, strings));
                assert_eq!(wanted.fields, further.fields);
            }
        }
        for other in [
            "",
            "-",
            "*",
            "0",
            "15",
            "0$>5:name",
            "0>x:a",
            "0$x",
            "~0",
            "~*",
        ] {
            assert!(WantedParts::read(other.as_bytes()).is_none(), "{other}");
        }
        for (without_values, bytes_max, stamped) in [
            (0, 0, None),
            (7, 0, None),
            (0, 900, Some(12)),
            (0, 0, Some(0)),
        ] {
            let bounds = Bounds {
                without_values,
                bytes_max,
                stamped,
                is_untouched: bytes_max == 0 && without_values == 0,
            };
            assert_eq!(Bounds::split(&bounds.encode(b"~*")), (bounds, &b"~*"[..]));
        }
    }
}
