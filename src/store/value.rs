//! The types a key can hold, owned ([`Value`]) and borrowed ([`ValueRef`]).

use std::borrow::Cow;
use std::ops::Range;
use std::sync::Arc;

use super::compressed::{Compressed, CompressedRef};
use super::container::Container;
use super::entry::split::SplitRef;
use super::json::Json;
use super::memory::allocation_bytes;
use super::{Array, Bloom, Hash, List, Set, Stream, VectorSet, ZSet, ZeroCopyString};

/// An owned value.
#[derive(Clone, Debug)]
pub enum Value {
    /// A string of any bytes; see [`Value::int_or_bytes`] for its compact form.
    Str(Vec<u8>),
    Array(Array),
    List(List),
    Hash(Hash),
    Set(Set),
    ZSet(ZSet),
    Stream(Stream),
    VectorSet(VectorSet),
    Json(Json),
    Bloom(Bloom),
    /// A value that a cross-group command also references. It is copied on write ([`Value::own`]).
    Shared(Arc<Value>),
    /// A long string that has not been edited. Boxed, because every container pays for this enum's size.
    ZeroCopy(Box<ZeroCopyString>),
    /// A string that stays compressed until a command edits it.
    Compressed(Compressed),
}

/// Every container takes this much memory in addition to its own.
const _: () = assert!(std::mem::size_of::<Value>() <= 32);

/// A borrowed value.
#[derive(Clone, Copy)]
pub enum ValueRef<'a> {
    Str(StrRef<'a>),
    Array(&'a Array),
    List(&'a List),
    Hash(&'a Hash),
    Set(&'a Set),
    ZSet(&'a ZSet),
    Stream(&'a Stream),
    VectorSet(&'a VectorSet),
    Json(&'a Json),
    Bloom(&'a Bloom),
}

/// A string in one of its stored forms.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StrRef<'a> {
    Int(i64),
    Bytes(&'a [u8]),
    Split(SplitRef<'a>),
    Compressed(CompressedRef<'a>),
}

impl<'a> StrRef<'a> {
    /// Calls `f` with the string's bytes; an integer is written into a buffer on the stack, a
    /// split string is copied, and a compressed one is decoded.
    #[inline]
    pub fn with_bytes<R>(&self, f: impl FnOnce(&[u8]) -> R) -> R {
        match self {
            StrRef::Bytes(bytes) => f(bytes),
            StrRef::Int(value) => f(itoa::Buffer::new().format(*value).as_bytes()),
            StrRef::Split(_) | StrRef::Compressed(_) => f(&self.to_vec()),
        }
    }

    pub fn to_vec(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(self.len());
        self.append_to(0..self.len(), &mut bytes);
        bytes
    }

    /// The string's bytes, borrowed if they are stored as they are.
    pub fn to_bytes(self) -> Cow<'a, [u8]> {
        match self {
            StrRef::Bytes(bytes) => Cow::Borrowed(bytes),
            other => Cow::Owned(other.to_vec()),
        }
    }

    /// Appends `range`, which must be within the string, to `out`. For a compressed string, only the blocks in that
    /// range are decoded.
    #[inline]
    pub fn append_to(&self, range: Range<usize>, out: &mut Vec<u8>) {
        match self {
            StrRef::Compressed(string) => string.append_to(range, out),
            StrRef::Split(string) => {
                (string.pieces(range)).for_each(|(_, piece)| out.extend_from_slice(piece));
            }
            StrRef::Bytes(bytes) => ringfort_copy::append(out, &bytes[range]),
            StrRef::Int(value) => {
                out.extend_from_slice(&itoa::Buffer::new().format(*value).as_bytes()[range]);
            }
        }
    }

    /// Calls `find` with consecutive pieces of `range`, which must be within the string, and their offsets, until it
    /// returns something. The pieces of a compressed string come from a cache of decoded blocks.
    #[inline]
    pub fn find_in_pieces<T>(
        &self,
        range: Range<usize>,
        mut find: impl FnMut(usize, &[u8]) -> Option<T>,
    ) -> Option<T> {
        match self {
            StrRef::Compressed(string) => string.find_in_pieces(range, find),
            StrRef::Split(string) => string.pieces(range).find_map(|it| find(it.0, it.1)),
            other => other.with_bytes(|bytes| find(range.start, &bytes[range])),
        }
    }

    /// Like [`StrRef::find_in_pieces`], for all pieces.
    #[inline]
    pub fn for_each_piece(&self, range: Range<usize>, mut visit: impl FnMut(usize, &[u8])) {
        self.find_in_pieces(range, |start, piece| {
            visit(start, piece);
            None::<()>
        });
    }

    #[inline]
    pub fn len(&self) -> usize {
        match self {
            StrRef::Bytes(bytes) => bytes.len(),
            StrRef::Int(value) => itoa::Buffer::new().format(*value).len(),
            StrRef::Split(string) => string.len(),
            StrRef::Compressed(string) => string.original_len(),
        }
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The form in which SET would store it: bytes that parse as a canonical integer become one.
    #[must_use]
    pub fn natural(self) -> Self {
        match self {
            StrRef::Bytes(bytes) => canonical_int(bytes).map_or(self, StrRef::Int),
            StrRef::Int(_) | StrRef::Split(_) | StrRef::Compressed(_) => self,
        }
    }

    /// The name that OBJECT ENCODING returns. `is_raw` means that its bytes were edited in place.
    pub fn encoding(self, is_raw: bool) -> &'static str {
        /// The longest string that Redis embeds in its object header.
        const EMBSTR_MAX: usize = 44;
        match self {
            StrRef::Int(_) => "int",
            StrRef::Bytes(bytes) if bytes.len() <= EMBSTR_MAX && !is_raw => "embstr",
            StrRef::Bytes(_) | StrRef::Split(_) | StrRef::Compressed(_) => "raw",
        }
    }
}

/// Copies a string with spare capacity. One that is copied on write often grows next, which must not copy it again.
fn copy_with_room(bytes: &[u8]) -> Value {
    let mut copy = Vec::with_capacity(bytes.len() + ROOM_BYTES.min(bytes.len() / 8));
    copy.extend_from_slice(bytes);
    Value::Str(copy)
}

impl Value {
    #[inline]
    pub fn as_value_ref(&self) -> ValueRef<'_> {
        match self {
            Value::Str(bytes) => ValueRef::Str(StrRef::Bytes(bytes)),
            Value::Array(array) => ValueRef::Array(array),
            Value::List(list) => ValueRef::List(list),
            Value::Hash(hash) => ValueRef::Hash(hash),
            Value::Set(set) => ValueRef::Set(set),
            Value::ZSet(zset) => ValueRef::ZSet(zset),
            Value::Stream(stream) => ValueRef::Stream(stream),
            Value::VectorSet(set) => ValueRef::VectorSet(set),
            Value::Json(document) => ValueRef::Json(document),
            Value::Bloom(filter) => ValueRef::Bloom(filter),
            Value::Shared(value) => value.as_value_ref(),
            Value::ZeroCopy(bytes) => ValueRef::Str(StrRef::Bytes(bytes)),
            Value::Compressed(string) => {
                ValueRef::Str(StrRef::Compressed(string.as_compressed_ref()))
            }
        }
    }

    /// Mutable access to the value, which is copied first if it is shared.
    pub fn own(&mut self) -> &mut Value {
        if matches!(self, Value::Shared(_) | Value::ZeroCopy(_)) {
            self.take_over();
        }
        self
    }

    #[cold]
    fn take_over(&mut self) {
        let value = match std::mem::replace(self, Value::Str(Vec::new())) {
            Value::Shared(shared) => Arc::try_unwrap(shared),
            value => Ok(value),
        };
        *self = match value {
            Ok(Value::ZeroCopy(bytes)) if bytes.len() > COPIED_AGAIN_BYTES_MAX => {
                copy_with_room(&bytes)
            }
            Ok(Value::ZeroCopy(bytes)) => Value::Str(bytes.into_vec()),
            Err(shared) => match shared.as_value_ref() {
                ValueRef::Str(StrRef::Bytes(bytes)) => copy_with_room(bytes),
                other => other.to_value(),
            },
            Ok(value) => value,
        };
    }

    /// Makes the value shared, so that a clone is only another reference, usable on any thread.
    pub fn share(&mut self) {
        if !matches!(self, Value::Shared(_)) {
            let value = std::mem::replace(self, Value::Str(Vec::new()));
            *self = Value::Shared(Arc::new(value));
        }
    }

    /// Bytes of the box and of all that the value owns.
    pub fn total_bytes(&self) -> usize {
        if let Value::Shared(value) = self {
            return value.total_bytes();
        }
        let owned = of_container!(Value, self, container => container.heap_bytes(),
            Value::Str(bytes) => allocation_bytes(bytes.capacity()),
            Value::ZeroCopy(bytes) => bytes.total_bytes(),
            Value::Compressed(string) => allocation_bytes(string.as_compressed_ref().as_bytes().len()),
            Value::Shared(_) => 0,
        );
        allocation_bytes(std::mem::size_of::<Value>()) + owned
    }
}

/// Copying a string of this size again when it grows takes about a millisecond.
const COPIED_AGAIN_BYTES_MAX: usize = 2 << 20;
/// The maximum spare capacity of a large string that was copied on write.
const ROOM_BYTES: usize = 1 << 20;
/// A longer string is shared rather than copied.
const LARGE_STRING_BYTES: usize = 256 << 10;

impl Value {
    /// Whether it is slow to traverse, but cheap to clone, because a clone shares nearly all of its memory.
    pub fn is_large(&self) -> bool {
        of_container!(Value, self, container => container.is_large(),
            Value::Str(_) | Value::ZeroCopy(_) | Value::Compressed(_) => false,
            Value::Shared(value) => value.is_large(),
        )
    }

    /// See [`super::Container::reach`].
    #[inline]
    pub(super) fn reach(&self, step: usize) -> bool {
        of_container!(Value, self, container => container.reach(step),
            Value::Str(_) | Value::ZeroCopy(_) | Value::Compressed(_) | Value::Shared(_) => false,
        )
    }

    /// A cheap clone of a value that is slow to traverse; `None` for any other value.
    pub fn copy_of_large(&mut self) -> Option<Value> {
        if matches!(self, Value::Str(bytes) if bytes.len() > LARGE_STRING_BYTES) {
            self.share();
        }
        let is_string = matches!(self.as_value_ref(), ValueRef::Str(_));
        let is_copied_at_once = match is_string {
            true => match &*self {
                Value::ZeroCopy(bytes) => bytes.len() > LARGE_STRING_BYTES,
                other => matches!(other, Value::Shared(_)),
            },
            false => self.is_large(),
        };
        is_copied_at_once.then(|| self.clone())
    }

    /// The approximate number of its allocations, which determines how long it takes to free.
    pub fn allocations(&self) -> usize {
        of_container!(Value, self, container => container.allocations(),
            Value::Str(_) | Value::ZeroCopy(_) | Value::Compressed(_) => 1,
            Value::Shared(value) => value.allocations(),
        )
    }

    /// Whether a key may hold it. Most types are removed with their last element.
    pub fn keeps_its_key(&self) -> bool {
        of_container!(Value, self, container => container.keeps_its_key(),
            Value::Str(_) | Value::ZeroCopy(_) | Value::Compressed(_) => true,
            Value::Shared(value) => value.keeps_its_key(),
        )
    }
}

impl ValueRef<'_> {
    /// Whether it is a stream from which most entries have been left out
    /// ([`StreamLog::be_bare`](super::StreamLog::be_bare)).
    pub fn is_bare(&self) -> bool {
        matches!(self, ValueRef::Stream(stream) if stream.is_bare)
    }

    /// Whether it is a [placeholder](super::StreamLog::placeholder) for a value that was not copied.
    pub fn is_placeholder(&self) -> bool {
        matches!(self, ValueRef::Stream(stream) if stream.is_bare && stream.node_count() == 0)
    }

    /// See [`Container::SEMANTICS`].
    pub fn semantics(&self) -> u16 {
        fn of<T: Container>(_: &T) -> u16 {
            T::SEMANTICS
        }
        of_container!(ValueRef, *self, container => of(container),
            ValueRef::Str(_) => 1,
        )
    }

    /// The name that TYPE returns.
    pub fn type_name(&self) -> &'static str {
        of_container!(ValueRef, self, container => container.type_name(),
            ValueRef::Str(_) => "string",
        )
    }

    /// The name that OBJECT ENCODING returns. `is_raw` means that the bytes of a string were edited in place.
    pub fn encoding(&self, is_raw: bool) -> &'static str {
        of_container!(ValueRef, self, container => container.encoding(),
            ValueRef::Str(string) => string.encoding(is_raw),
        )
    }

    /// How many members, fields or elements it has; a string is one.
    pub fn elements(&self) -> usize {
        of_container!(ValueRef, self, container => container.len(),
            ValueRef::Str(_) => 1,
        )
    }

    /// About how many bytes it takes; a compressed string counts with its original length.
    pub fn bytes(&self) -> usize {
        of_container!(ValueRef, self, container => container.heap_bytes(),
            ValueRef::Str(string) => string.len(),
        )
    }

    /// An owned copy. For a large container, it shares the parts that neither side changes.
    pub fn to_value(&self) -> Value {
        of_container!(ValueRef, *self, container => container.clone().into_value(),
            ValueRef::Str(StrRef::Compressed(string)) => Value::Compressed(string.into()),
            ValueRef::Str(string) => Value::Str(string.to_vec()),
        )
    }
}

/// `text` as an integer if it is the canonical decimal form of one (no sign but `-`, no leading zero).
#[inline]
pub fn canonical_int(text: &[u8]) -> Option<i64> {
    if text.is_empty() || text.len() > 20 {
        return None;
    }
    let (negative, digits) = match text {
        [b'-', digits @ ..] => (true, digits),
        digits => (false, digits),
    };
    match digits {
        [b'0'] if !negative => return Some(0),
        [] | [b'0', ..] => return None,
        _ => {}
    }
    let mut value: u64 = 0;
    for &digit in digits {
        if !digit.is_ascii_digit() {
            return None;
        }
        value = value
            .checked_mul(10)?
            .checked_add(u64::from(digit - b'0'))?;
    }
    match (negative, value) {
        (false, _) => i64::try_from(value).ok(),
        (true, v) if v <= i64::MIN.unsigned_abs() => Some((v as i64).wrapping_neg()),
        _ => None,
    }
}
