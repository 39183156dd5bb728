//! Converts the template hashes of Redis 8.10 to ordinary hashes. A file lists each template's field names once, before
//! the keys, and a hash has only the template's id and its values.

use std::collections::HashMap;
use std::io::Read;
use std::ops::Range;

use ringfort_store::rdb::{decode_template_hash, encode_value, kind, template_id, Form};
use ringfort_store::Limits;

use super::shape::{length, text, ValueBytes};
use super::RdbProblem;
use crate::source::ByteSource;

/// The templates of a file.
#[derive(Default)]
pub struct Templates {
    /// Each template's count and field names, as in the file.
    fields: ValueBytes,
    /// The range in `fields` and the count, by id.
    places: HashMap<u64, (Range<usize>, u64)>,
}

impl Templates {
    /// Reads one template: its id, the number of its fields, and their names.
    pub fn add<R: Read>(&mut self, from: &mut ByteSource<R>) -> Result<(), RdbProblem> {
        let id = length(from, &mut ValueBytes::default())?;
        let start = self.fields.len();
        let count = length(from, &mut self.fields)?;
        (0..count).try_for_each(|_| text(from, &mut self.fields))?;
        let end = self.fields.get().ok_or(RdbProblem::NameTooLong)?.len();
        match self.places.insert(id, (start..end, count)) {
            None if count > 0 => Ok(()),
            _ => Err(RdbProblem::Template),
        }
    }

    /// Reads a hash of one of the two types that refer to a template, and appends it as an ordinary hash.
    pub fn read_hash<R: Read>(
        &self,
        from: &mut ByteSource<R>,
        kind: u8,
        out: &mut ValueBytes,
    ) -> Result<(), RdbProblem> {
        let mut values = ValueBytes::default();
        let place = |id: Option<u64>| self.places.get(&id?);
        let (kind, place) = if kind == kind::HASH_TEMPLATE_LISTPACK_REF {
            text(from, &mut values)?;
            let id = values.get().and_then(template_id);
            (kind::HASH_TEMPLATE_LISTPACK, place(id))
        } else {
            let place = place(Some(length(from, &mut ValueBytes::default())?));
            (0..place.map_or(0, |it| it.1)).try_for_each(|_| text(from, &mut values))?;
            (kind::HASH_TEMPLATE_ARRAY, place)
        };
        let (Some(fields), Some(values)) = (self.fields.get(), values.get()) else {
            out.give_up();
            return Ok(());
        };
        let fields = &fields[place.ok_or(RdbProblem::Template)?.0.clone()];
        let mut bytes = [&[kind, 1], fields, values].concat();
        let hash = decode_template_hash(&bytes, &Limits::default());
        let hash = hash.map_err(|_| RdbProblem::Template)?;
        bytes.clear();
        encode_value(hash.as_value_ref(), Form::Dump, &mut bytes);
        out.extend(&bytes);
        Ok(())
    }
}
