//! The container types, and what the server needs to know about each apart from its commands. Each is declared once,
//! here. Strings are not containers: they are stored in their entry, and are read and written as bytes.

use super::json::Json;
use super::value::Value;
use super::{Array, Bloom, Hash, List, Set, SetView, Stream, Timestamp, VectorSet, ZSet, ZSetView};

/// A value with more allocations than this is traversed on another thread, because that takes a good part of a
/// millisecond.
const LARGE_ALLOCATIONS: usize = 16 * 1024;
/// The same limit for lists, whose nodes are 8 KiB each.
const LARGE_LIST_NODES: usize = 128;
/// For types whose cost follows their bytes, not their elements.
const LARGE_BYTES: usize = 1 << 20;

/// A container type that a key can hold. Its serialization is declared in [`super::rdb`].
pub trait Container: Default + Clone {
    /// The name that TYPE returns.
    const TYPE_NAME: &'static str;
    /// Whether a key remains when its last element is removed.
    const MAY_BE_EMPTY: bool;
    /// The first semantics version whose nodes can hold it. RESTORE refuses it before.
    const SEMANTICS: u16 = 1;

    fn of(value: &Value) -> Option<&Self>;
    /// Mutable access to the container, which is copied first if it is shared.
    fn of_mut(value: &mut Value) -> Option<&mut Self>;
    fn into_value(self) -> Value;

    /// How many members, fields or elements it has.
    fn len(&self) -> usize;
    /// Bytes of all that it owns.
    fn heap_bytes(&self) -> usize;
    /// About how many allocations it holds.
    fn allocations(&self) -> usize;
    /// The name that OBJECT ENCODING returns.
    fn encoding(&self) -> &'static str;

    fn type_name(&self) -> &'static str {
        Self::TYPE_NAME
    }

    fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Whether a key may hold it as it is.
    fn keeps_its_key(&self) -> bool {
        Self::MAY_BE_EMPTY || !self.is_empty()
    }

    /// See [`Value::is_large`].
    fn is_large(&self) -> bool {
        self.allocations() > LARGE_ALLOCATIONS
    }

    /// Prefetches the memory that is `step` pointers away from the container, on the path to where commands start. The
    /// earlier steps must have been taken. Returns false if there is no further step.
    #[inline]
    fn reach(&self, _step: usize) -> bool {
        false
    }

    /// A wall-clock time before which no element expires; `None` if no element has an expiry time.
    #[inline]
    fn deadline_bound(&self) -> Option<Timestamp> {
        None
    }
}

/// The list of all container types, from which the macros below are expanded.
macro_rules! containers {
    ($then:ident! $($rest:tt)*) => {
        $then!(@[Array List Hash Set ZSet Stream VectorSet Bloom Json] $($rest)*)
    };
}

/// Evaluates the same expression for a container of any type. The arms for the enum's other variants follow it.
macro_rules! of_container {
    (@[$($type:ident)*] $enum:ident, $value:expr, $container:ident => $same:expr, $($other:pat => $done:expr,)*) => {
        match $value {
            $($enum::$type($container) => $same,)*
            $($other => $done,)*
        }
    };
    ($($rest:tt)*) => {
        containers!(of_container! $($rest)*)
    };
}

/// Evaluates the same expression for every container type, with `$type` bound to each in turn.
macro_rules! each_container {
    (@[$($each:ident)*] $type:ident => $same:expr) => {
        $({
            type $type = $each;
            $same
        })*
    };
    ($($rest:tt)*) => {
        containers!(each_container! $($rest)*)
    };
}

/// Implements a type's conversions to and from [`Value`], and the methods that all types have under the same names.
macro_rules! in_value {
    ($type:ident) => {
        fn of(value: &Value) -> Option<&Self> {
            match value {
                Value::$type(inner) => Some(inner),
                Value::Shared(value) => Self::of(value),
                _ => None,
            }
        }

        fn of_mut(value: &mut Value) -> Option<&mut Self> {
            // Check the type first, so that a command that fails causes no copy.
            Self::of(value)?;
            match value.own() {
                Value::$type(inner) => Some(inner),
                _ => None,
            }
        }

        fn into_value(self) -> Value {
            Value::$type(self)
        }

        #[inline]
        fn len(&self) -> usize {
            $type::len(self)
        }

        #[inline]
        fn heap_bytes(&self) -> usize {
            $type::heap_bytes(self)
        }

        fn encoding(&self) -> &'static str {
            $type::encoding(self)
        }
    };
}

impl Container for Array {
    const TYPE_NAME: &'static str = "array";
    const MAY_BE_EMPTY: bool = false;
    const SEMANTICS: u16 = 8;
    in_value!(Array);

    fn allocations(&self) -> usize {
        Array::allocations(self)
    }

    fn is_large(&self) -> bool {
        self.len() > LARGE_ALLOCATIONS || self.heap_bytes() > LARGE_BYTES
    }
}

impl Container for List {
    const TYPE_NAME: &'static str = "list";
    const MAY_BE_EMPTY: bool = false;
    in_value!(List);

    fn allocations(&self) -> usize {
        self.node_count()
    }

    fn is_large(&self) -> bool {
        self.node_count() > LARGE_LIST_NODES
    }

    #[inline]
    fn reach(&self, step: usize) -> bool {
        self.as_listpack().is_some_and(|pack| pack.reach(step))
    }
}

impl Container for Bloom {
    const TYPE_NAME: &'static str = "MBbloom--";
    const MAY_BE_EMPTY: bool = true;
    const SEMANTICS: u16 = 8;
    in_value!(Bloom);

    fn allocations(&self) -> usize {
        // The cost of freeing large blocks grows with their size in kilobytes.
        self.heap_bytes().div_ceil(1024)
    }

    fn is_large(&self) -> bool {
        self.heap_bytes() > LARGE_BYTES
    }
}

impl Container for Json {
    const TYPE_NAME: &'static str = "ReJSON-RL";
    const MAY_BE_EMPTY: bool = true;
    const SEMANTICS: u16 = 8;
    in_value!(Json);

    fn allocations(&self) -> usize {
        Json::allocations(self)
    }

    fn is_large(&self) -> bool {
        self.heap_bytes() > LARGE_BYTES
    }
}

impl Container for Hash {
    const TYPE_NAME: &'static str = "hash";
    const MAY_BE_EMPTY: bool = false;
    in_value!(Hash);

    fn allocations(&self) -> usize {
        match self.as_listpack() {
            Some(_) => 1,
            None => 2 * self.len(),
        }
    }

    #[inline]
    fn deadline_bound(&self) -> Option<Timestamp> {
        Hash::deadline_bound(self)
    }

    #[inline]
    fn reach(&self, step: usize) -> bool {
        self.as_listpack().is_some_and(|pack| pack.reach(step))
    }
}

impl Container for Set {
    const TYPE_NAME: &'static str = "set";
    const MAY_BE_EMPTY: bool = false;
    in_value!(Set);

    fn allocations(&self) -> usize {
        match self.view() {
            SetView::Table => self.len(),
            SetView::IntSet(_) | SetView::Listpack(_) => 1,
        }
    }

    #[inline]
    fn reach(&self, step: usize) -> bool {
        matches!(self.view(), SetView::Listpack(pack) if pack.reach(step))
    }
}

impl Container for Stream {
    const TYPE_NAME: &'static str = "stream";
    const MAY_BE_EMPTY: bool = true;
    const SEMANTICS: u16 = 3;
    in_value!(Stream);

    fn allocations(&self) -> usize {
        (**self).allocations()
    }

    #[inline]
    fn reach(&self, step: usize) -> bool {
        (**self).reach(step)
    }
}

impl Container for VectorSet {
    const TYPE_NAME: &'static str = "vectorset";
    const MAY_BE_EMPTY: bool = false;
    const SEMANTICS: u16 = 3;
    in_value!(VectorSet);

    fn allocations(&self) -> usize {
        VectorSet::allocations(self)
    }

    fn is_large(&self) -> bool {
        self.heap_bytes() > LARGE_BYTES
    }
}

impl Container for ZSet {
    const TYPE_NAME: &'static str = "zset";
    const MAY_BE_EMPTY: bool = false;
    in_value!(ZSet);

    fn allocations(&self) -> usize {
        match self.view() {
            ZSetView::Table(_) => self.len(),
            ZSetView::Listpack(_) => 1,
        }
    }

    #[inline]
    fn reach(&self, step: usize) -> bool {
        matches!(self.view(), ZSetView::Listpack(pack) if pack.reach(step))
    }
}
