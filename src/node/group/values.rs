//! The values of locked keys, on their way to the coordinator: encoded for another node, and as
//! they are within a process.

use ringfort_commands::steps::LockMode;
use std::ops::Range;

use super::wanted::{read_bare, Bounds, WantedParts, MARK};
use crate::reply::io::Gathered;
use ringfort_cluster::Index;
use ringfort_commands::internal::two_phase::{put_words, PreparedStep};
use ringfort_commands::transactions::guards::Guard;
use ringfort_commands::Call;
use ringfort_protocol::replies::{integer, ReplyReader};
use ringfort_protocol::Reply;
use ringfort_store::rdb::{put_access, put_record, KeyRecords};
use ringfort_store::{
    AccessHistory, Databases, DetachedValue, Hash, KeyMarks, StrRef, Stream, StreamLog, StringForm,
    Timestamp, Value, ValueRef,
};

/// The index of the first key of an RF.LOCK.
const KEYS_AT: usize = 4;
/// The offset of the forms, after the clock and their count.
const FORMS_AT: usize = 12;
/// The form of a bare stream: its last node, then a string with the entry counts of the others.
const BARE: u8 = b's';
/// The form of a value that is left out. Its record has an empty string.
const PLACEHOLDER: u8 = b'e';

/// Larger values are not sent to a coordinator that has a replica.
const SENT_BYTES_MAX: usize = 2 << 10;

/// What may follow the mode of an RF.LOCK: a colon, `r` if the
/// coordinator's node has a replica or else `-`, and the guards of WATCH. The reply then has stamps.
pub struct LockOptions<'a> {
    has_replica: bool,
    /// The database, key and state of each guard.
    guards: PreparedStep<'a>,
}

impl<'a> LockOptions<'a> {
    pub fn encode(has_replica: bool, guards: &[Guard]) -> Vec<u8> {
        let mut suffix = vec![b':', if has_replica { b'r' } else { b'-' }];
        for guard in guards {
            let words = [&guard.database.to_le_bytes()[..], guard.key, guard.state];
            put_words(words.into_iter(), &mut suffix);
        }
        suffix
    }

    pub fn read(word: &'a [u8]) -> Option<Self> {
        let ([_, replica], guards) = LockMode::split(word).1.split_first_chunk()?;
        Some(Self {
            has_replica: *replica == b'r',
            guards: PreparedStep::new(guards),
        })
    }

    pub fn guards_hold(&self, data: &Databases, now: Timestamp) -> bool {
        let words = self.guards.words();
        (0..words.len() / 3).all(|number| {
            let [database, key, state] = [0, 1, 2].map(|at| words.at(3 * number + at));
            let database = database.try_into().map_or(u16::MAX, u16::from_le_bytes);
            let guard = Guard {
                database,
                key,
                state,
            };
            guard.holds(data, now)
        })
    }

    /// Whether the coordinator should take the values from its own replica.
    pub fn omits_values(&self, data: &Databases, call: &Call) -> bool {
        self.has_replica && data.has_versions() && value_bytes(data, call) > SENT_BYTES_MAX
    }
}

/// The size of the values that an RF.LOCK asks for.
fn value_bytes(data: &Databases, call: &Call) -> usize {
    let mut bytes = 0;
    for_each_found(data, call, KEYS_AT..first_without_value(call), |it| {
        bytes += data
            .keyspace(it.database)
            .key_bytes(it.key, call.now)
            .unwrap_or(0);
    });
    bytes
}

/// Whether the values exceed the limit that the RF.LOCK states.
pub fn are_too_large(data: &Databases, call: &Call) -> bool {
    let bytes_max = Bounds::split(call.arg(3)).0.bytes_max;
    bytes_max > 0 && value_bytes(data, call) > bytes_max
}

/// The state in which a group has found the keys of an RF.LOCK.
#[derive(Clone, Copy)]
pub struct Stamps<'a> {
    /// The group's time.
    pub now: Timestamp,
    /// The last applied entry.
    pub index: Index,
    /// The [stamp](Databases::key_stamp) of each key, in eight bytes.
    pub keys: &'a [u8],
}

impl<'a> Stamps<'a> {
    pub fn encode(data: &Databases, call: &Call, index: Index) -> Vec<u8> {
        let database = Bounds::split(call.arg(3)).0.stamped;
        let stamps = call
            .args
            .from(KEYS_AT)
            .map(|key| data.key_stamp(database, key, call.now));
        let numbers = [call.now.0, index.0].into_iter().chain(stamps);
        numbers.flat_map(u64::to_le_bytes).collect()
    }

    pub fn read(bytes: &'a [u8]) -> Option<Self> {
        let (now, rest) = bytes.split_first_chunk()?;
        let (index, keys) = rest.split_first_chunk()?;
        Some(Self {
            now: Timestamp(u64::from_le_bytes(*now)),
            index: Index(u64::from_le_bytes(*index)),
            keys,
        })
    }
}

/// The reply to an RF.LOCK: the encoded values, and after [`LockOptions`] also the [`Stamps`].
pub struct LockReply<'a> {
    /// Empty if they are omitted.
    pub values: &'a [u8],
    pub stamps: &'a [u8],
    /// The group's fence, which may have risen while the step waited. Omitted if it is 0, or if the coordinator may be too old to read it.
    pub fence: Option<u64>,
}

impl<'a> LockReply<'a> {
    pub fn write(&self, reply: &mut Reply) {
        if self.stamps.is_empty() && self.fence.is_none() {
            return reply.bulk(self.values);
        }
        reply.array(2 + usize::from(self.fence.is_some()));
        reply.bulk(self.values);
        reply.bulk(self.stamps);
        if let Some(fence) = self.fence {
            reply.int(fence as i64);
        }
    }

    pub fn read(reply: &'a [u8]) -> Option<Self> {
        let mut reader = ReplyReader::new(reply);
        let has_stamps = reply.starts_with(b"*") && reader.array()? >= 2;
        let values = reader.bulk()?;
        let stamps = if has_stamps { reader.bulk()? } else { &[] };
        let fence = reader.value().and_then(integer).map(|it| it as u64);
        Some(Self {
            values,
            stamps,
            fence,
        })
    }

    pub fn omits_values(&self) -> bool {
        self.values.is_empty()
    }

    pub fn key_stamps(&self) -> impl Iterator<Item = &'a [u8]> {
        let keys = Stamps::read(self.stamps).map_or(&[][..], |it| it.keys);
        keys.chunks_exact(8)
    }
}

/// A key of an RF.LOCK that exists.
struct Found<'a> {
    database: u16,
    key: &'a [u8],
    needs_value: bool,
    /// See [`Gathered::access`].
    access: Option<AccessHistory>,
}

/// The database argument of an RF.LOCK, which may ask for parts of values.
fn wanted_of<'a>(call: &Call<'a>) -> &'a [u8] {
    Bounds::split(call.arg(3)).1
}

/// The index of the first key whose value is not wanted.
fn first_without_value(call: &Call) -> usize {
    call.len()
        .saturating_sub(Bounds::split(call.arg(3)).0.without_values)
        .max(KEYS_AT)
}

/// Visits the keys at these indexes, in each of the requested databases that has them.
fn for_each_found<'a>(
    data: &Databases,
    call: &Call<'a>,
    places: Range<usize>,
    mut visit: impl FnMut(Found<'a>),
) {
    let all = 0..data.in_use().len() as u16;
    let word = read_bare(wanted_of(call)).unwrap_or(wanted_of(call));
    let number = WantedParts::read(word).map(|wanted| i64::from(wanted.database));
    let databases = match number.or_else(|| ringfort_store::canonical_int(word)) {
        Some(number) if all.contains(&(number as u16)) => number as u16..number as u16 + 1,
        _ if word == b"*" => all,
        // A blind write needs no values.
        _ => 0..0,
    };
    let keyspace = |number: u16| &data.in_use()[usize::from(number)];
    // Most databases are never used.
    let databases: Vec<u16> = databases.filter(|it| !keyspace(*it).is_empty()).collect();
    let first_without_value = first_without_value(call);
    for at in places {
        let (key, needs_value) = (call.arg(at), at < first_without_value);
        for &database in &databases {
            if keyspace(database).contains(key, call.now) {
                visit(Found {
                    database,
                    key,
                    needs_value,
                    access: None,
                });
            }
        }
    }
}

/// The keys of an RF.LOCK that exist. Those whose values are read count as accessed, unless it asks for their history instead.
fn found<'a>(data: &Databases, call: &Call<'a>) -> Vec<Found<'a>> {
    let (mut found, is_untouched) = (Vec::new(), Bounds::split(call.arg(3)).0.is_untouched);
    for_each_found(data, call, KEYS_AT..call.len(), |mut it| {
        let keyspace = data.keyspace(it.database);
        if it.needs_value && is_untouched {
            let access = keyspace.access_of(it.key, call.now);
            it.access = access.map(|it| it.on_other_clock(call.now, data.wall_at(call.now)));
        } else if it.needs_value {
            keyspace.mark_used(it.key, call.now);
        }
        found.push(it);
    });
    found
}

fn placeholder() -> Value {
    Value::Stream(StreamLog::placeholder().into())
}

/// The last node of a large stream, and the entry counts of the others.
fn end(value: ValueRef) -> Option<(Stream, Vec<u32>)> {
    match value {
        ValueRef::Stream(stream) if stream.node_count() > 1 => {
            let (end, counts) = stream.end();
            Some((end.into(), counts))
        }
        _ => None,
    }
}

/// Encodes the reply to an RF.LOCK: the leader's wall clock, the number of values, one byte for the
/// form of each, and their records. Expiry times use the wall clock, because group times may
/// differ.
pub fn values(data: &Databases, call: &Call) -> Vec<u8> {
    let wanted = WantedParts::read(wanted_of(call));
    let is_bare = read_bare(wanted_of(call)).is_some();
    let found = found(data, call);
    let mut forms = match is_bare || wanted.is_some() {
        true => vec![MARK],
        false => Vec::new(),
    };
    let records_at = FORMS_AT + forms.len() + found.len();
    let mut out = vec![0; records_at];
    for Found {
        database,
        key,
        needs_value,
        access,
    } in found
    {
        let keyspace = data.keyspace(database);
        let mut hash = Hash::new();
        let value = match needs_value {
            true => keyspace.peek(key, call.now),
            false => Some(ValueRef::Str(StrRef::Bytes(b""))),
        };
        let value = value.and_then(|value| match &wanted {
            Some(wanted) => wanted.of(value, &mut hash, data.limits(), data.wall_at(call.now)),
            None => Some(value),
        });
        let Some(value) = value else {
            continue;
        };
        let bare = Some(value).filter(|_| is_bare).and_then(end);
        forms.push(match keyspace.string_form(key, call.now) {
            _ if !needs_value => PLACEHOLDER,
            _ if bare.is_some() => BARE,
            Some(StringForm::Bytes) => b'b',
            Some(StringForm::Raw) => b'r',
            _ => b'n',
        });
        let marks = keyspace.marks(key, call.now);
        let marks = KeyMarks {
            deadline: marks.deadline.map(|at| data.wall_at(at)),
            version: 0,
            ..marks
        };
        put_access(access, &mut out);
        let Some((end, counts)) = bare else {
            put_record(database, key, marks, value, &mut out);
            continue;
        };
        put_record(database, key, marks, ValueRef::Stream(&end), &mut out);
        let counts: Vec<u8> = counts
            .iter()
            .flat_map(|count| count.to_le_bytes())
            .collect();
        let counts = ValueRef::Str(StrRef::Bytes(&counts));
        put_record(database, key, KeyMarks::default(), counts, &mut out);
    }
    out[..8].copy_from_slice(&data.wall_at(call.now).0.to_le_bytes());
    out[8..FORMS_AT].copy_from_slice(&(forms.len() as u32).to_le_bytes());
    out[FORMS_AT..][..forms.len()].copy_from_slice(&forms);
    // Keys without a wanted part have no form.
    out.drain(FORMS_AT + forms.len()..records_at);
    out
}

/// As [`values`], for a local coordinator: the values go to `into`, and the reply holds only the
/// clock. Partial values are encoded as for a remote one.
pub fn hand_over(data: &mut Databases, call: &Call, into: &mut Vec<Gathered>) -> Vec<u8> {
    if WantedParts::read(wanted_of(call)).is_some() {
        return values(data, call);
    }
    let is_bare = read_bare(wanted_of(call)).is_some();
    for Found {
        database,
        key,
        needs_value,
        access,
    } in found(data, call)
    {
        let keyspace = data.keyspace_mut(database);
        let abridged = match needs_value {
            false => Some(placeholder()),
            true => (keyspace
                .peek(key, call.now)
                .filter(|_| is_bare)
                .and_then(end))
            .map(|(mut stream, counts)| {
                stream.be_bare(counts.into_iter());
                Value::Stream(stream)
            }),
        };
        let held = match abridged {
            Some(value) => {
                let marks = keyspace.marks(key, call.now);
                Some(DetachedValue {
                    value,
                    form: StringForm::Natural,
                    deadline: marks.deadline,
                    item_flags: marks.item_flags,
                })
            }
            None => keyspace.lend(key, call.now),
        };
        if let Some(mut held) = held {
            held.deadline = held.deadline.map(|at| data.wall_at(at));
            into.push(Gathered {
                database,
                key: key.to_vec(),
                held,
                access,
            });
        }
    }
    let mut out = data.wall_at(call.now).0.to_le_bytes().to_vec();
    out.extend(u32::from(is_bare).to_le_bytes());
    out.extend(is_bare.then_some(MARK));
    out
}

/// Decodes the result of [`values`]. None if it is malformed.
pub fn read(values: &[u8]) -> Option<(Timestamp, Vec<Gathered>)> {
    let (clock, rest) = values.split_first_chunk()?;
    let (count, rest) = rest.split_first_chunk()?;
    let (forms, records) = rest.split_at_checked(u32::from_le_bytes(*count) as usize)?;
    let mut records = KeyRecords::new(records);
    let mut gathered = Vec::new();
    for form in forms.strip_prefix(&[MARK]).unwrap_or(forms) {
        let mut record = records.next()?.ok()?;
        if let (&BARE, Value::Stream(stream)) = (form, &mut record.value) {
            let Value::Str(counts) = records.next()?.ok()?.value else {
                return None;
            };
            let counts = counts.chunks_exact(4).map(|count| count.try_into());
            stream.be_bare(counts.flatten().map(u32::from_le_bytes));
        } else if *form == PLACEHOLDER {
            record.value = placeholder();
        }
        gathered.push(Gathered {
            database: record.database,
            key: record.key,
            access: record.access,
            held: DetachedValue {
                value: record.value,
                form: match form {
                    b'b' => StringForm::Bytes,
                    b'r' => StringForm::Raw,
                    _ => StringForm::Natural,
                },
                deadline: record.deadline,
                item_flags: record.item_flags,
            },
        });
    }
    Some((Timestamp(u64::from_le_bytes(*clock)), gathered))
}
