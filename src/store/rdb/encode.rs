//! Encodes values in the RDB format.

use super::containers::StoredContainer;
use super::output::{Output, PIECE_BYTES};
use super::wire::{put_blob, put_int, put_len, put_string};
use super::{kind, node};
use crate::list::NodeRef;
use crate::listpack::Element;
use crate::{Hash, List, Set, SetView, StrRef, ValueRef, ZSet, ZSetView};

/// The intended reader of an encoded value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    /// Any Redis server.
    Dump,
    /// Ringfort itself. Distinguishes encodings that Redis' format does not.
    Exact,
}

/// Appends type byte and body of `value`. Elements keep their order, containers their layout.
pub fn encode_value(value: ValueRef<'_>, form: Form, out: &mut Vec<u8>) {
    put_value(value, form, &mut Output::whole(out));
}

#[inline]
pub(super) fn put_value(value: ValueRef<'_>, form: Form, out: &mut Output) {
    of_container!(ValueRef, value, container => container.put(form, out),
        ValueRef::Str(string) => put_str(string, form, out),
    )
}

#[inline]
fn put_str(string: StrRef<'_>, form: Form, out: &mut Output) {
    if let (Form::Exact, StrRef::Compressed(string)) = (form, string) {
        out.push(kind::STRING_COMPRESSED);
        return out.put_long(string.as_bytes());
    }
    out.push(kind::STRING);
    match string {
        StrRef::Int(value) => put_int(out, value),
        other => other.with_bytes(|bytes| match bytes.len() < PIECE_BYTES {
            true => put_string(out, bytes),
            false => out.put_long(bytes),
        }),
    }
}

pub(super) fn put_list(list: &List, form: Form, out: &mut Output) {
    if let (Form::Exact, Some(listpack)) = (form, list.as_listpack()) {
        out.push(kind::LIST_LISTPACK);
        return put_blob(out, listpack.as_bytes());
    }
    out.push(kind::LIST_QUICKLIST_2);
    put_len(out, list.nodes().count());
    for node in list.nodes() {
        let (container, bytes) = match node {
            NodeRef::Packed(listpack) => (node::PACKED, listpack.as_bytes()),
            NodeRef::Plain(bytes) => (node::PLAIN, bytes),
        };
        put_len(out, container);
        out.put_long(bytes);
    }
}

pub(super) fn put_hash(hash: &Hash, out: &mut Output) {
    if let Some(listpack) = hash.as_listpack() {
        out.push(kind::HASH_LISTPACK);
        return put_blob(out, listpack.as_bytes());
    }
    out.push(kind::HASH);
    put_len(out, hash.len());
    for (field, value) in hash.iter() {
        put_element(out, field);
        put_element(out, value);
        out.flush_if_full();
    }
}

pub(super) fn put_set(set: &Set, out: &mut Output) {
    match set.view() {
        SetView::IntSet(intset) => {
            out.push(kind::SET_INTSET);
            put_blob(out, intset.as_bytes());
        }
        SetView::Listpack(listpack) => {
            out.push(kind::SET_LISTPACK);
            put_blob(out, listpack.as_bytes());
        }
        SetView::Table => {
            out.push(kind::SET);
            put_len(out, set.len());
            for member in set.iter() {
                put_element(out, member);
                out.flush_if_full();
            }
        }
    }
}

pub(super) fn put_zset(zset: &ZSet, out: &mut Output) {
    match zset.view() {
        ZSetView::Listpack(listpack) => {
            out.push(kind::ZSET_LISTPACK);
            put_blob(out, listpack.as_bytes());
        }
        ZSetView::Table(members) => {
            out.push(kind::ZSET_2);
            put_len(out, members.len());
            for (member, score) in members {
                put_string(out, member);
                out.extend_from_slice(&score.to_le_bytes());
                out.flush_if_full();
            }
        }
    }
}

pub(super) fn put_element(out: &mut Vec<u8>, element: Element<'_>) {
    match element {
        Element::Int(value) => put_int(out, value),
        Element::Bytes(bytes) => put_string(out, bytes),
    }
}
