//! JSON documents as RedisJSON and valkey-json write them. Version 3 is the text, and version 4
//! (Redis 8.8) is CBOR. Version 2 adds the names of a search index to the text, and version 0 is a
//! tree of typed fields.

use super::cbor;
use super::module::{self, double, number, string, ModuleId};
use super::wire::{BadFormat, Reader};
use crate::json::{escape, Json, BYTES_MAX, DEPTH_MAX};

const CURRENT: ModuleId = ModuleId::new(b"ReJSON-RL", 3);
pub(super) const MODULES: &[ModuleId] = &[
    CURRENT,
    ModuleId::new(b"ReJSON-RL", 2),
    ModuleId::new(b"ReJSON-RL", 0),
    ModuleId::new(b"ReJSON-RL", 4),
];

const NULL: usize = 0x01;
const STRING: usize = 0x02;
const FLOAT: usize = 0x04;
const INTEGER: usize = 0x08;
const BOOLEAN: usize = 0x10;
const OBJECT: usize = 0x20;
const ARRAY: usize = 0x40;
const MEMBER: usize = 0x80;

pub(super) fn put_json(document: &Json, out: &mut Vec<u8>) {
    module::put_start(out, CURRENT);
    module::put_bytes_start(out, document.root().text_len());
    out.reserve(document.root().text_len() + 1);
    document.root().write(out);
    module::put_end(out);
}

pub(super) fn read_json(id: ModuleId, reader: &mut Reader<'_>) -> Result<Json, BadFormat> {
    let version = id.version();
    let text = match version {
        0 => {
            let mut text = Vec::new();
            read_tree(reader, 0, &mut text)?;
            text.into()
        }
        4 => cbor::to_json_text(&string(reader)?)?.into(),
        _ => string(reader)?,
    };
    if version == 2 && number(reader)? > 0 {
        string(reader)?;
        string(reader)?;
    }
    module::end(reader)?;
    Ok(Json::parse_and_free(text).map_err(|_| BadFormat)?.value)
}

/// Appends a value of version 0 as text.
fn read_tree(reader: &mut Reader<'_>, level: usize, out: &mut Vec<u8>) -> Result<(), BadFormat> {
    let quoted = |text: &[u8]| [b"\"", &*escape(text), b"\""].concat();
    match number(reader)? {
        _ if out.len() > BYTES_MAX => return Err(BadFormat),
        NULL => out.extend(b"null"),
        STRING => out.extend(quoted(&string(reader)?)),
        FLOAT => out.extend(ryu::Buffer::new().format(double(reader)?).bytes()),
        INTEGER => out.extend((number(reader)? as i64).to_string().bytes()),
        BOOLEAN => out.extend(string(reader)?.starts_with(b"1").to_string().bytes()),
        kind @ (OBJECT | ARRAY) if level < DEPTH_MAX => {
            let [open, close] = *if kind == OBJECT { b"{}" } else { b"[]" };
            out.push(open);
            for index in 0..number(reader)? {
                out.extend((index > 0).then_some(b','));
                if kind == OBJECT {
                    (number(reader)? == MEMBER).then_some(()).ok_or(BadFormat)?;
                    out.extend(quoted(&string(reader)?));
                    out.push(b':');
                }
                read_tree(reader, level + 1, out)?;
            }
            out.push(close);
        }
        _ => return Err(BadFormat),
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_versions_are_read() {
        for (id, fields) in MODULES.iter().zip([
            &b""[..],
            b"\x02\x01\x05\x01i\x05\x01k",
            b"\x02\x20\x02\x01\x02\x40\x80\x05\x01a\x02\x40\x40\x02\x02\x02\x08\x02\x07\x02\x01",
            b"\x05\x06\xa1\x61a\x82\x07\xf6",
        ]) {
            let mut body = Vec::new();
            module::put_start(&mut body, *id);
            if matches!(id.version(), 2 | 3) {
                module::put_bytes(&mut body, br#"{"a": [7, null]}"#);
            }
            body.extend(fields);
            module::put_end(&mut body);
            let read = read_json(*id, &mut Reader::new(&body[10..])).unwrap();
            assert_eq!(&*read.root().to_text(), br#"{"a":[7,null]}"#);
            assert!(read_json(*id, &mut Reader::new(&body[10..body.len() - 2])).is_err());
        }
    }
}
