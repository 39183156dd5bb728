//! The form in which a cursor keeps a row. A key and a few values take about a fifth of the memory of their [`Row`].

use bincode::config::standard;
use ringfort_store::memory::allocation_bytes;

use crate::rows::Row;

pub(super) struct PackedRow(Box<[u8]>);

impl PackedRow {
    pub fn new(row: Row) -> Self {
        let bytes = bincode::encode_to_vec(row, standard());
        Self(bytes.expect("encoding into memory cannot fail").into())
    }

    pub fn unpacked(&self) -> Row {
        let decoded = bincode::decode_from_slice(&self.0, standard());
        decoded.expect("this process has encoded it").0
    }

    pub fn bytes(&self) -> usize {
        size_of::<Self>() + allocation_bytes(self.0.len())
    }
}
