//! Vector sets, as module values of Redis 8.

use std::borrow::Cow;

use super::encode::Form;
use super::module::{end, number, put_bytes, put_end, put_number, put_start, string, ModuleId};
use super::output::Output;
use super::wire::{BadFormat, Reader};
use crate::vectors::{Quantisation, StoredVector, VectorForm, VectorsReader, VECTOR_DIMENSION_MAX};
use crate::VectorSet;

pub(super) const MODULE: ModuleId = ModuleId::new(b"vectorset", 0);

const HAS_MATRIX: usize = 1;
const HAS_ATTRIBUTES: usize = 2;

/// A projection matrix with more components is omitted, although Redis cannot load the set without it.
const MATRIX_MAX: usize = 1 << 24;
/// The memory budget for link lists while decoding: an allowance per input byte, plus a fixed one.
const LINK_BYTES_FOR_EACH: usize = 64;
const LINK_BYTES_ALWAYS: usize = 64 << 20;

/// Packs two floats into one integer.
fn joined(low: f32, high: f32) -> usize {
    (u64::from(high.to_bits()) << 32 | u64::from(low.to_bits())) as usize
}

pub(super) fn put_vectors(set: &VectorSet, form: Form, out: &mut Output) {
    put_start(out, MODULE);
    let VectorForm {
        dimension,
        reduced_from,
        quantisation,
        links,
    } = set.form();
    put_number(out, dimension);
    put_number(out, set.len());
    put_number(out, links << 8 | quantisation as usize);
    let has_attributes = set.with_attributes() > 0;
    let flag = |is_set, flag| if is_set { flag } else { 0 };
    put_number(
        out,
        flag(reduced_from.is_some(), HAS_MATRIX) | flag(has_attributes, HAS_ATTRIBUTES),
    );
    if let Some(given) = reduced_from {
        put_number(out, given);
        let matrix = match form == Form::Dump && given * dimension <= MATRIX_MAX {
            true => VectorForm::matrix(given, dimension).collect(),
            false => Vec::new(),
        };
        put_bytes(out, &matrix);
    }
    // IDs descend, so that the largest one comes first.
    let id = |index: usize| set.added() as usize - index;
    for index in 0..set.len() {
        put_bytes(out, set.element(index));
        if has_attributes {
            put_bytes(out, set.attributes(index).unwrap_or_default());
        }
        let vector = set.raw_vector(index);
        put_bytes(out, &vector.bytes);
        let levels = set.neighbours(index);
        let numbers: usize = levels.iter().map(|level| 2 + level.len()).sum();
        put_number(out, 3 + numbers);
        put_number(out, id(index));
        put_number(out, levels.len() - 1);
        for (level, neighbours) in levels.iter().enumerate() {
            put_number(out, neighbours.len());
            put_number(out, if level == 0 { 2 * links } else { links });
            for neighbour in *neighbours {
                put_number(out, id(*neighbour as usize));
            }
        }
        put_number(out, joined(vector.length, vector.range.unwrap_or_default()));
        out.flush_if_full();
    }
    put_end(out);
}

fn within(number: usize, bounds: std::ops::RangeInclusive<usize>) -> Result<usize, BadFormat> {
    match bounds.contains(&number) {
        true => Ok(number),
        false => Err(BadFormat),
    }
}

pub(super) fn read_vectors(reader: &mut Reader<'_>) -> Result<VectorSet, BadFormat> {
    let dimension = within(number(reader)?, 1..=VECTOR_DIMENSION_MAX)?;
    let count = within(number(reader)?, 1..=usize::MAX)?;
    let settled = number(reader)?;
    let quantisation = match settled & 0xFF {
        0 => Quantisation::Floats,
        1 => Quantisation::Bytes,
        2 => Quantisation::Bits,
        _ => return Err(BadFormat),
    };
    // Early versions did not write the number of links.
    let links = match settled >> 8 & 0xFFFF {
        0 => VectorForm::LINKS,
        links => within(links, VectorForm::LINKS_MIN..=VectorForm::LINKS_MAX)?,
    };
    let flags = number(reader)?;
    let reduced_from = match flags & HAS_MATRIX {
        0 => None,
        _ => Some(read_matrix(reader, dimension)?),
    };
    let form = VectorForm {
        dimension,
        reduced_from,
        quantisation,
        links,
    };
    let mut link_bytes = LINK_BYTES_ALWAYS + reader.left() * LINK_BYTES_FOR_EACH;
    let mut set = VectorsReader::new(form);
    for _ in 0..count {
        let element = string(reader)?;
        let attributes = match flags & HAS_ATTRIBUTES {
            0 => Cow::Borrowed(&[][..]),
            _ => string(reader)?,
        };
        let bytes = string(reader)?;
        let (id, levels, [length, range]) = read_links(reader)?;
        let taken = form.link_bytes(levels.len());
        link_bytes = link_bytes.checked_sub(taken).ok_or(BadFormat)?;
        let stored = StoredVector {
            id,
            element: &element,
            attributes: &attributes,
            bytes: &bytes,
            length,
            range,
            links: levels,
        };
        set.push(stored).ok_or(BadFormat)?;
    }
    end(reader)?;
    set.finish().ok_or(BadFormat)
}

/// Returns the input dimension. The matrix must be the standard one that all sets use, or empty, because Ringfort does
/// not always write it.
fn read_matrix(reader: &mut Reader<'_>, dimension: usize) -> Result<usize, BadFormat> {
    let given = within(number(reader)?, dimension..=VECTOR_DIMENSION_MAX)?;
    let matrix = string(reader)?;
    let is_right = matrix.is_empty()
        || (matrix.len() == given * dimension * size_of::<f32>()
            && VectorForm::matrix(given, dimension).eq(matrix.iter().copied()));
    is_right.then_some(given).ok_or(BadFormat)
}

type Levels = Vec<Vec<u64>>;

/// Reads an element's ID, the IDs of its neighbours on each level, and its vector's norm and range.
fn read_links(reader: &mut Reader<'_>) -> Result<(u64, Levels, [f32; 2]), BadFormat> {
    /// Since this version, the links of each level are followed by one more number.
    const WITH_WORST: usize = 1;
    let mut left = number(reader)?;
    let mut next = |reader: &mut Reader<'_>| {
        left = left.checked_sub(1).ok_or(BadFormat)?;
        number(reader)
    };
    let id = next(reader)? as u64;
    let settled = next(reader)?;
    let (level, version) = (settled & 0xFF, settled >> 24 & 0xFF);
    let mut levels = Vec::new();
    for _ in 0..=level {
        let count = next(reader)?;
        next(reader)?;
        // Each ID takes at least two bytes.
        let mut ids = Vec::with_capacity(within(count, 0..=reader.left() / 2)?);
        for _ in 0..count {
            ids.push(next(reader)? as u64);
        }
        if version >= WITH_WORST {
            next(reader)?;
        }
        levels.push(ids);
    }
    let floats = next(reader)? as u64;
    match left {
        0 => Ok((
            id,
            levels,
            [floats as u32, (floats >> 32) as u32].map(f32::from_bits),
        )),
        _ => Err(BadFormat),
    }
}
