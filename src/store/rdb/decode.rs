//! Decodes values from untrusted bytes.

use std::borrow::Cow;

use super::containers::read_container;
use super::legacy::{ziplist, zipmap};
use super::wire::{BadFormat, Items, Reader};
use super::{kind, listpack, node};
use crate::list::OwnedNode;
use crate::listpack::{Element, Listpack, ELEMENT_OVERHEAD_MAX};
use crate::{CompressedRef, Hash, IntSet, Limits, List, Set, Value, ZSet};

/// How the in-memory encoding of a decoded value is chosen.
#[derive(Clone, Copy, Debug)]
pub enum Decoding<'a> {
    /// Reproduce the encoding it was written in, element for element, because replicas must not differ.
    Exact,
    /// Choose the encoding by size, as RESTORE does.
    Natural(&'a Limits),
}

/// Decodes a value that must span all of `bytes`. Rejects empty values that a key may not hold.
pub fn decode_value(bytes: &[u8], decoding: Decoding<'_>) -> Result<Value, BadFormat> {
    let mut reader = Reader::new(bytes);
    let value = read_value(&mut reader, decoding)?;
    match reader.is_at_end() {
        true => Ok(value),
        false => Err(BadFormat),
    }
}

/// Reads the value at the reader's position.
pub fn read_value(reader: &mut Reader<'_>, decoding: Decoding<'_>) -> Result<Value, BadFormat> {
    match reader.byte()? {
        kind::STRING => Ok(Value::Str(reader.string()?.into_owned())),
        kind => read_elements(kind, reader, decoding),
    }
}

/// Reads the body that follows a type byte other than that of a plain string.
pub(super) fn read_elements(
    kind: u8,
    reader: &mut Reader<'_>,
    decoding: Decoding<'_>,
) -> Result<Value, BadFormat> {
    if let (kind::STRING_COMPRESSED, Decoding::Exact) = (kind, decoding) {
        let bytes = reader.string()?;
        let string = CompressedRef::parse(&bytes).ok_or(BadFormat)?;
        return Ok(Value::Compressed(string.into()));
    }
    if let (kind::STREAM_VERSIONED, Decoding::Exact) = (kind, decoding) {
        return super::stream::read_versioned(reader).map(Value::Stream);
    }
    let value = read_container(kind, reader, decoding)?;
    match value.keeps_its_key() {
        true => Ok(value),
        false => Err(BadFormat),
    }
}

pub(super) fn read_list(
    kind: u8,
    reader: &mut Reader<'_>,
    decoding: Decoding<'_>,
) -> Result<List, BadFormat> {
    let nodes = match kind {
        kind::LIST_LISTPACK => {
            return match decoding {
                Decoding::Exact => Ok(List::from_listpack(listpack(reader)?)),
                Decoding::Natural(_) => Err(BadFormat),
            }
        }
        kind::LIST => return reader.items(1, Reader::string, |it| Ok(list_of(it, decoding))),
        kind::LIST_ZIPLIST => vec![OwnedNode::Packed(ziplist_as_listpack(&reader.string()?)?)],
        kind::LIST_QUICKLIST => {
            let count = reader.count(1)?;
            let nodes = (0..count).map(|_| {
                let node = ziplist_as_listpack(&reader.string()?)?;
                Ok(OwnedNode::Packed(node))
            });
            nodes.collect::<Result<_, BadFormat>>()?
        }
        _ => {
            let count = reader.count(2)?;
            let nodes = (0..count).map(|_| match reader.len()? {
                node::PLAIN => Ok(OwnedNode::Plain(reader.string()?.into())),
                node::PACKED => listpack(reader).map(OwnedNode::Packed),
                _ => Err(BadFormat),
            });
            nodes.collect::<Result<_, BadFormat>>()?
        }
    };
    let mut list = List::from_nodes(nodes);
    if let Decoding::Natural(limits) = decoding {
        list.settle(limits);
    }
    Ok(list)
}

fn list_of(values: impl Iterator<Item = impl AsRef<[u8]>>, decoding: Decoding<'_>) -> List {
    match decoding {
        Decoding::Natural(limits) => List::from_values(values, limits),
        // Ringfort never writes this form, so any encoding counts as exact.
        Decoding::Exact => List::from_values(values, &Limits::default()),
    }
}

pub(super) fn read_set(
    kind: u8,
    reader: &mut Reader<'_>,
    decoding: Decoding<'_>,
) -> Result<Set, BadFormat> {
    match kind {
        kind::SET_INTSET => {
            let intset = IntSet::from_bytes(&reader.string()?).map_err(|_| BadFormat)?;
            let set = Set::from_intset(intset);
            Ok(match decoding {
                Decoding::Natural(limits) if set.len() > limits.set_max_intset_entries as usize => {
                    as_table(&set)
                }
                _ => set,
            })
        }
        kind::SET_LISTPACK => {
            let set = Set::from_listpack(listpack(reader)?).map_err(|_| BadFormat)?;
            Ok(match decoding {
                Decoding::Natural(limits)
                    if set.len() > limits.set_max_listpack_entries as usize =>
                {
                    as_table(&set)
                }
                _ => set,
            })
        }
        _ => reader.items(1, Reader::string, |it| set_of(it, decoding)),
    }
}

fn set_of(members: Items<Cow<[u8]>>, decoding: Decoding<'_>) -> Result<Set, BadFormat> {
    let (count, mut members) = (members.len(), members.peekable());
    let set = match (decoding, members.peek()) {
        (_, None) => return Err(BadFormat),
        (Decoding::Exact, _) => Set::from_members(members),
        (Decoding::Natural(limits), Some(first)) => {
            let mut set = Set::expecting(first, count, limits);
            for member in members {
                set.add(&member, limits);
            }
            set
        }
    };
    // A smaller length means that there were duplicate members.
    match set.len() == count {
        true => Ok(set),
        false => Err(BadFormat),
    }
}

fn as_table(set: &Set) -> Set {
    Set::from_members(set.iter().map(|member| member.to_box()))
}

pub(super) fn read_hash(
    kind: u8,
    reader: &mut Reader<'_>,
    decoding: Decoding<'_>,
) -> Result<Hash, BadFormat> {
    let blob;
    let packed = match kind {
        kind::HASH => return read_plain_hash(reader, decoding),
        kind::HASH_LISTPACK => listpack(reader)?,
        kind::HASH_ZIPLIST => ziplist_as_listpack(&reader.string()?)?,
        _ => {
            blob = reader.string()?;
            pack(zipmap(&blob)?)?
        }
    };
    let hash = Hash::from_listpack(packed).map_err(|_| BadFormat)?;
    match decoding {
        Decoding::Natural(limits) if hash.len() > limits.hash_max_listpack_entries as usize => {
            let pairs = hash.iter().map(|(f, v)| (f.to_box(), v.to_box()));
            Hash::from_pairs_as_hashtable(pairs).map_err(|_| BadFormat)
        }
        _ => Ok(hash),
    }
}

fn read_plain_hash(reader: &mut Reader<'_>, decoding: Decoding<'_>) -> Result<Hash, BadFormat> {
    reader.items(
        2,
        |it| Ok((it.string()?, it.string()?)),
        |pairs| hash_of(pairs, decoding),
    )
}

/// A hash of pairs that were not written as a listpack.
pub(super) fn hash_of<B: AsRef<[u8]>>(
    pairs: impl ExactSizeIterator<Item = (B, B)>,
    decoding: Decoding<'_>,
) -> Result<Hash, BadFormat> {
    let count = pairs.len();
    let hash = match decoding {
        Decoding::Exact => {
            return Hash::from_pairs_as_hashtable(pairs).map_err(|_| BadFormat);
        }
        Decoding::Natural(limits) if count > limits.hash_max_listpack_entries as usize => {
            return Hash::from_pairs_as_hashtable(pairs).map_err(|_| BadFormat);
        }
        Decoding::Natural(limits) => Hash::from_pairs(pairs, limits),
    };
    // A smaller length means that there were duplicate fields.
    match hash.len() == count {
        true => Ok(hash),
        false => Err(BadFormat),
    }
}

pub(super) fn read_zset(
    kind: u8,
    reader: &mut Reader<'_>,
    decoding: Decoding<'_>,
) -> Result<ZSet, BadFormat> {
    let mut zset = match kind {
        kind::ZSET_LISTPACK => {
            let zset = ZSet::from_listpack(listpack(reader)?).map_err(|_| BadFormat)?;
            match decoding {
                Decoding::Natural(limits)
                    if zset.len() > limits.zset_max_listpack_entries as usize =>
                {
                    sorted_set(zset.iter().map(|(member, score)| (member.to_box(), score)))?
                }
                _ => return Ok(zset),
            }
        }
        kind::ZSET_ZIPLIST => {
            let packed = ziplist_as_listpack(&reader.string()?)?;
            ZSet::from_listpack(packed).map_err(|_| BadFormat)?
        }
        _ => {
            let is_text = kind == kind::ZSET;
            reader.items(
                if is_text { 2 } else { 9 },
                move |reader| {
                    let member = reader.string()?;
                    match is_text {
                        true => Ok((member, reader.text_double()?)),
                        false => Ok((member, reader.double()?)),
                    }
                },
                |members| sorted_set(members),
            )?
        }
    };
    if let Decoding::Natural(limits) = decoding {
        zset.compact(limits);
    }
    Ok(zset)
}

fn sorted_set(members: impl Iterator<Item = (impl AsRef<[u8]>, f64)>) -> Result<ZSet, BadFormat> {
    ZSet::from_members(members).map_err(|_| BadFormat)
}

fn ziplist_as_listpack(bytes: &[u8]) -> Result<Listpack, BadFormat> {
    pack(ziplist(bytes)?)
}

fn pack(elements: Vec<Element<'_>>) -> Result<Listpack, BadFormat> {
    let bytes = elements
        .iter()
        .map(|element| element.byte_len() + ELEMENT_OVERHEAD_MAX)
        .sum();
    if !Listpack::new().has_room_for(bytes) {
        return Err(BadFormat);
    }
    let mut packed = Listpack::with_capacity(bytes);
    for element in elements {
        packed.push_element_back(element);
    }
    Ok(packed)
}
