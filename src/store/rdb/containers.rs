//! Maps type bytes to container types. Declares the RDB encoding of each type in one place.

use super::array::{put_array, read_array};
use super::bloom::{self, put_bloom, read_bloom};
use super::decode::{read_hash, read_list, read_set, read_zset, Decoding};
use super::encode::{put_hash, put_list, put_set, put_zset, Form};
use super::json::{self, put_json, read_json};
use super::kind;
use super::module::{read_id, ModuleId};
use super::output::Output;
use super::stream::{kind_of, put_stream, read_stream};
use super::timed_hash::{put_timed_hash, read_timed_hash};
use super::vectors::{self, put_vectors, read_vectors};
use super::wire::{BadFormat, Reader};
use crate::json::Json;
use crate::{Array, Bloom, Container, Hash, List, Set, Stream, Value, VectorSet, ZSet};

/// How the values of a type are written and read.
pub trait StoredContainer: Container {
    /// The type bytes that identify this type, unless it is a module's.
    const KINDS: &'static [u8] = &[];
    /// The module IDs of this type, for [`kind::MODULE`], which several types share.
    const MODULES: &'static [ModuleId] = &[];

    /// Appends type byte and body.
    fn put(&self, form: Form, out: &mut Output);

    /// Reads the body that follows one of [`StoredContainer::KINDS`].
    fn read(_kind: u8, _: &mut Reader<'_>, _: Decoding<'_>) -> Result<Self, BadFormat> {
        Err(BadFormat)
    }

    /// Reads the body that follows one of its [`StoredContainer::MODULES`].
    fn read_module(_: ModuleId, _: &mut Reader<'_>) -> Result<Self, BadFormat> {
        Err(BadFormat)
    }
}

/// Reads the container that follows a type byte.
pub fn read_container(
    kind: u8,
    reader: &mut Reader<'_>,
    decoding: Decoding<'_>,
) -> Result<Value, BadFormat> {
    let mut read = Err(BadFormat);
    if kind == kind::MODULE {
        let id = read_id(reader)?;
        each_container!(T => if T::MODULES.contains(&id) {
            read = T::read_module(id, reader).map(T::into_value);
        });
    } else {
        each_container!(T => if T::KINDS.contains(&kind) {
            read = T::read(kind, reader, decoding).map(T::into_value);
        });
    }
    read
}

/// Whether values with this id can be read.
pub fn reads_module(id: ModuleId) -> bool {
    let mut is_known = false;
    each_container!(T => is_known |= T::MODULES.contains(&id));
    is_known
}

impl StoredContainer for Bloom {
    const MODULES: &'static [ModuleId] = bloom::MODULES;

    fn put(&self, _: Form, out: &mut Output) {
        put_bloom(self, out);
    }

    fn read_module(id: ModuleId, reader: &mut Reader<'_>) -> Result<Self, BadFormat> {
        read_bloom(id, reader)
    }
}

impl StoredContainer for Json {
    const MODULES: &'static [ModuleId] = json::MODULES;

    fn put(&self, _: Form, out: &mut Output) {
        put_json(self, out);
    }

    fn read_module(id: ModuleId, reader: &mut Reader<'_>) -> Result<Self, BadFormat> {
        read_json(id, reader)
    }
}

impl StoredContainer for Array {
    const KINDS: &'static [u8] = &[kind::ARRAY];

    fn put(&self, _: Form, out: &mut Output) {
        put_array(self, out);
    }

    fn read(_: u8, reader: &mut Reader<'_>, _: Decoding<'_>) -> Result<Self, BadFormat> {
        read_array(reader)
    }
}

impl StoredContainer for List {
    const KINDS: &'static [u8] = &[
        kind::LIST,
        kind::LIST_ZIPLIST,
        kind::LIST_QUICKLIST,
        kind::LIST_QUICKLIST_2,
        kind::LIST_LISTPACK,
    ];

    fn put(&self, form: Form, out: &mut Output) {
        put_list(self, form, out);
    }

    fn read(kind: u8, reader: &mut Reader<'_>, decoding: Decoding<'_>) -> Result<Self, BadFormat> {
        read_list(kind, reader, decoding)
    }
}

impl StoredContainer for Hash {
    const KINDS: &'static [u8] = &[
        kind::HASH,
        kind::HASH_ZIPMAP,
        kind::HASH_ZIPLIST,
        kind::HASH_LISTPACK,
        kind::HASH_TIMED,
        kind::HASH_LISTPACK_TIMED,
    ];

    fn put(&self, form: Form, out: &mut Output) {
        match self.next_deadline() {
            Some(_) => put_timed_hash(self, form, out),
            None => put_hash(self, out),
        }
    }

    fn read(kind: u8, reader: &mut Reader<'_>, decoding: Decoding<'_>) -> Result<Self, BadFormat> {
        match kind {
            kind::HASH_TIMED | kind::HASH_LISTPACK_TIMED => read_timed_hash(kind, reader, decoding),
            _ => read_hash(kind, reader, decoding),
        }
    }
}

impl StoredContainer for Set {
    const KINDS: &'static [u8] = &[kind::SET, kind::SET_INTSET, kind::SET_LISTPACK];

    fn put(&self, _: Form, out: &mut Output) {
        put_set(self, out);
    }

    fn read(kind: u8, reader: &mut Reader<'_>, decoding: Decoding<'_>) -> Result<Self, BadFormat> {
        read_set(kind, reader, decoding)
    }
}

impl StoredContainer for Stream {
    const KINDS: &'static [u8] = &[
        kind::STREAM,
        kind::STREAM_2,
        kind::STREAM_3,
        kind::STREAM_4,
        kind::STREAM_5,
    ];

    fn put(&self, form: Form, out: &mut Output) {
        put_stream(self, kind_of(self), form, out);
    }

    fn read(kind: u8, reader: &mut Reader<'_>, decoding: Decoding<'_>) -> Result<Self, BadFormat> {
        read_stream(kind, reader, decoding)
    }
}

impl StoredContainer for VectorSet {
    const MODULES: &'static [ModuleId] = &[vectors::MODULE];

    fn put(&self, form: Form, out: &mut Output) {
        put_vectors(self, form, out);
    }

    fn read_module(_: ModuleId, reader: &mut Reader<'_>) -> Result<Self, BadFormat> {
        read_vectors(reader)
    }
}

impl StoredContainer for ZSet {
    const KINDS: &'static [u8] = &[
        kind::ZSET,
        kind::ZSET_2,
        kind::ZSET_ZIPLIST,
        kind::ZSET_LISTPACK,
    ];

    fn put(&self, _: Form, out: &mut Output) {
        put_zset(self, out);
    }

    fn read(kind: u8, reader: &mut Reader<'_>, decoding: Decoding<'_>) -> Result<Self, BadFormat> {
        read_zset(kind, reader, decoding)
    }
}
