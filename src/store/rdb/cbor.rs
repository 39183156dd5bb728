//! Converts the CBOR (RFC 8949) in which Redis 8.8 stores JSON documents to JSON text. Arrays of
//! numbers may be typed arrays (RFC 8746).

use ciborium_ll::{simple, Decoder, Header};
use half::{bf16, f16};

use super::wire::{BadFormat, Reader};
use crate::json::{escape, FloatType, BYTES_MAX, DEPTH_MAX};

// The tags of little-endian typed arrays.
const U8: u64 = 64;
const U16: u64 = 69;
const U32: u64 = 70;
const U64: u64 = 71;
const I8: u64 = 72;
const I16: u64 = 77;
const I32: u64 = 78;
const I64: u64 = 79;
const F16: u64 = 84;
const F32: u64 = 85;
const F64: u64 = 86;
/// Redis' own tag: RFC 8746 has none for bfloat16.
const BF16: u64 = 0x1_0000;

/// The text is not validated: it may hold invalid UTF-8, or keys that are not strings.
pub(super) fn to_json_text(cbor: &[u8]) -> Result<Vec<u8>, BadFormat> {
    let (mut reader, mut out) = (Reader::new(cbor), Vec::with_capacity(cbor.len()));
    put_value(&mut reader, 0, &mut out)?;
    reader.is_at_end().then_some(out).ok_or(BadFormat)
}

fn header(reader: &mut Reader<'_>) -> Result<Header, BadFormat> {
    let mut decoder = Decoder::from(reader.rest());
    let header = decoder.pull().map_err(|_| BadFormat)?;
    reader.take(decoder.offset())?;
    Ok(header)
}

fn put_value(reader: &mut Reader<'_>, level: usize, out: &mut Vec<u8>) -> Result<(), BadFormat> {
    match header(reader)? {
        _ if out.len() > BYTES_MAX => return Err(BadFormat),
        Header::Simple(simple::NULL) => out.extend(b"null"),
        Header::Simple(simple::TRUE) => out.extend(b"true"),
        Header::Simple(simple::FALSE) => out.extend(b"false"),
        Header::Positive(number) => put_integer(number.into(), out),
        Header::Negative(number) => put_integer(-1 - i128::from(number), out),
        Header::Float(number) => put_float(FloatType::Fp64, number, out)?,
        Header::Text(Some(len)) => {
            out.push(b'"');
            out.extend_from_slice(&escape(reader.take(len)?));
            out.push(b'"');
        }
        Header::Array(Some(len)) if level < DEPTH_MAX => {
            put_list(b"[]", 0..len, out, |_, out| {
                put_value(reader, level + 1, out)
            })?;
        }
        Header::Map(Some(len)) if level < DEPTH_MAX => put_list(b"{}", 0..len, out, |_, out| {
            put_value(reader, level + 1, out)?;
            out.push(b':');
            put_value(reader, level + 1, out)
        })?,
        Header::Tag(tag) => match header(reader)? {
            Header::Bytes(Some(len)) => put_typed_array(tag, reader.take(len)?, out)?,
            _ => return Err(BadFormat),
        },
        _ => return Err(BadFormat),
    }
    Ok(())
}

fn put_typed_array(tag: u64, bytes: &[u8], out: &mut Vec<u8>) -> Result<(), BadFormat> {
    let width = match tag {
        U8 | I8 => 1,
        U16 | I16 | F16 | BF16 => 2,
        U32 | I32 | F32 => 4,
        U64 | I64 | F64 => 8,
        _ => return Err(BadFormat),
    };
    if !bytes.len().is_multiple_of(width) {
        return Err(BadFormat);
    }
    put_list(b"[]", bytes.chunks_exact(width), out, |element, out| {
        let mut padded = [0; 8];
        padded[..width].copy_from_slice(element);
        let (bits, padding) = (u64::from_le_bytes(padded), 64 - 8 * width);
        let (kind, float) = match tag {
            _ if out.len() > BYTES_MAX => return Err(BadFormat),
            BF16 => (FloatType::Bf16, bf16::from_bits(bits as u16).to_f64_const()),
            F16 => (FloatType::Fp16, f16::from_bits(bits as u16).to_f64_const()),
            F32 => (FloatType::Fp32, f32::from_bits(bits as u32).into()),
            F64 => (FloatType::Fp64, f64::from_bits(bits)),
            I8 | I16 | I32 | I64 => {
                put_integer(((bits << padding) as i64 >> padding).into(), out);
                return Ok(());
            }
            _ => {
                put_integer(bits.into(), out);
                return Ok(());
            }
        };
        put_float(kind, float, out)
    })
}

fn put_list<T>(
    brackets: &[u8; 2],
    items: impl Iterator<Item = T>,
    out: &mut Vec<u8>,
    mut put: impl FnMut(T, &mut Vec<u8>) -> Result<(), BadFormat>,
) -> Result<(), BadFormat> {
    out.push(brackets[0]);
    for (index, item) in items.enumerate() {
        out.extend((index > 0).then_some(b','));
        put(item, out)?;
    }
    out.push(brackets[1]);
    Ok(())
}

fn put_integer(number: i128, out: &mut Vec<u8>) {
    out.extend(itoa::Buffer::new().format(number).bytes());
}

fn put_float(kind: FloatType, number: f64, out: &mut Vec<u8>) -> Result<(), BadFormat> {
    let number = kind.round(number).ok_or(BadFormat)?;
    out.extend(ryu::Buffer::new().format_finite(number).bytes());
    Ok(())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn text(hex: &str) -> Option<String> {
        let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
        let cbor: Vec<u8> = (0..hex.len()).step_by(2).map(byte).collect();
        String::from_utf8(to_json_text(&cbor).ok()?).ok()
    }

    #[test]
    fn scalars_containers_and_typed_arrays_become_text() {
        for (hex, expected) in [
            ("83f4f5f6", "[false,true,null]"),
            ("1bffffffffffffffff", "18446744073709551615"),
            ("3903e7", "-1000"),
            ("82f93e00fb3ff199999999999a", "[1.5,1.1]"),
            ("a2616101612280", r#"{"a":1,"\"":[]}"#),
            ("d84042ff01", "[255,1]"),
            ("d84842ff01", "[-1,1]"),
            ("d84d4418fc0200", "[-1000,2]"),
            ("d84748ffffffffffffffff", "[18446744073709551615]"),
            ("d85444662e003c", "[0.1,1.0]"),
            ("da0001000042cd3d", "[0.1]"),
            ("d85544cdcccc3d", "[0.1]"),
        ] {
            assert_eq!(text(hex).unwrap_or_default(), expected, "{hex}");
        }
    }

    #[test]
    fn what_json_cannot_hold_is_refused() {
        let too_deep = format!("{}00", "81".repeat(DEPTH_MAX + 1));
        let huge = "9bffffffffffffffff";
        for hex in ["", "f97c00", "4100", "d8554100", "c000", huge, &too_deep] {
            assert_eq!(text(hex), None, "{hex}");
        }
    }

    proptest! {
        #[test]
        fn random_bytes_give_text_of_bounded_size_or_an_error(cbor: Vec<u8>) {
            let len = to_json_text(&cbor).map_or(0, |text| text.len());
            prop_assert!(len <= 16 * cbor.len());
        }
    }
}
