//! Decompresses LZF, which Redis uses for strings in DUMP payloads. Ringfort writes them uncompressed.
//!
//! A control byte below 32 is followed by that many literal bytes plus one. Otherwise its top three bits are a match
//! length (7 means that another byte is added to it), and its other five bits and the next byte are a distance back
//! into the output.

/// The maximum output per byte of input: a match of 264 bytes is encoded in three.
pub const EXPANSION_MAX: usize = 88;

/// Decompresses to exactly `len` bytes; `None` if `packed` is invalid or has another length.
pub fn decompress(packed: &[u8], len: usize) -> Option<Vec<u8>> {
    // Check that the declared length is possible before allocating.
    if len > packed.len().checked_mul(EXPANSION_MAX)? {
        return None;
    }
    let mut out = Vec::with_capacity(len);
    let mut rest = packed;
    while let Some((&control, tail)) = rest.split_first() {
        rest = tail;
        if control < 32 {
            let (literal, tail) = rest.split_at_checked(usize::from(control) + 1)?;
            if out.len() + literal.len() > len {
                return None;
            }
            out.extend_from_slice(literal);
            rest = tail;
            continue;
        }
        let mut run = usize::from(control >> 5) + 2;
        if run == 9 {
            run += usize::from(take_byte(&mut rest)?);
        }
        let distance = (usize::from(control & 31) << 8 | usize::from(take_byte(&mut rest)?)) + 1;
        let start = out.len().checked_sub(distance)?;
        if out.len() + run > len {
            return None;
        }
        // A match may overlap its own output.
        for at in start..start + run {
            out.push(out[at]);
        }
    }
    (out.len() == len).then_some(out)
}

fn take_byte(rest: &mut &[u8]) -> Option<u8> {
    let (&byte, tail) = rest.split_first()?;
    *rest = tail;
    Some(byte)
}
