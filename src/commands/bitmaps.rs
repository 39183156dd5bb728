//! Declarations of the bitmap commands, which treat strings as bit arrays. Bit 0 is the most significant bit of the
//! first byte. The handlers are in the submodules.

mod bits;
mod combine;
mod count;
mod field;
mod integer;
#[cfg(test)]
mod tests;

use super::CommandError;
use crate::framework::spec::{
    Acl, Arg, Arity, Command, CommandFamily, Flags, KeyFlags, KeySpec, Run,
};
use crate::propagation::STRING_PART;
use ringfort_store::{Keyspace, StrRef};

const KEY: Arg = Arg::key("key");
const UNIT: Arg = Arg::one_of(
    "unit",
    &[Arg::word("byte", "BYTE"), Arg::word("bit", "BIT")],
)
.since("7.0.0")
.optional();
const ENCODING: Arg = Arg::string("encoding");
const OFFSET: Arg = Arg::int("offset");

const BASE: Command = Command {
    family: CommandFamily::Bitmap,
    acl: Acl::BITMAP,
    ..Command::BASE
};

pub static COMMANDS: &[Command] = &[
    Command {
        name: "BITCOUNT",
        since: "2.6.0",
        complexity: "O(N), N: bytes scanned",
        summary: "Counts the set bits in a string.",
        arity: Arity::AtLeast(2),
        keys: &[KeySpec::one(1, KeyFlags::RO_ACCESS)],
        args: &[
            KEY,
            Arg::block("range", &[Arg::int("start"), Arg::int("end"), UNIT]).optional(),
        ],
        flags: Flags::READONLY,
        run: Run::Read(count::bitcount),
        history: &[("7.0.0", "Accepts `BYTE|BIT`.")],
        ..BASE
    },
    Command {
        name: "BITFIELD",
        since: "3.2.0",
        complexity: "O(N), N: operations",
        summary: "Reads and writes integers of chosen widths within a string.",
        arity: Arity::AtLeast(2),
        keys: &[
            KeySpec::one(1, KeyFlags::RW_ACCESS_UPDATE.and(KeyFlags::VARIABLE_FLAGS))
                .noted("GET reads, SET and INCRBY write"),
        ],
        args: &[
            KEY,
            Arg::one_of(
                "operation",
                &[
                    Arg::block("get-block", &[ENCODING, OFFSET]).after("GET"),
                    Arg::block(
                        "write",
                        &[
                            Arg::one_of(
                                "overflow-block",
                                &[
                                    Arg::word("wrap", "WRAP"),
                                    Arg::word("sat", "SAT"),
                                    Arg::word("fail", "FAIL"),
                                ],
                            )
                            .after("OVERFLOW")
                            .optional(),
                            Arg::one_of(
                                "write-operation",
                                &[
                                    Arg::block("set-block", &[ENCODING, OFFSET, Arg::int("value")])
                                        .after("SET"),
                                    Arg::block(
                                        "incrby-block",
                                        &[ENCODING, OFFSET, Arg::int("increment")],
                                    )
                                    .after("INCRBY"),
                                ],
                            ),
                        ],
                    ),
                ],
            )
            .multiple()
            .optional(),
        ],
        flags: Flags::WRITE.and(Flags::DENYOOM),
        run: Run::Write(field::bitfield),
        propagation: STRING_PART,
        ..BASE
    },
    Command {
        name: "BITFIELD_RO",
        since: "6.0.0",
        complexity: "O(N), N: operations",
        summary: "Reads integers of chosen widths within a string.",
        arity: Arity::AtLeast(2),
        keys: &[KeySpec::one(1, KeyFlags::RO_ACCESS)],
        args: &[
            KEY,
            Arg::block("get-block", &[ENCODING, OFFSET])
                .after("GET")
                .multiple_token()
                .optional(),
        ],
        flags: Flags::READONLY.and(Flags::FAST),
        run: Run::Read(field::bitfield_ro),
        ..BASE
    },
    Command {
        name: "BITOP",
        since: "2.6.0",
        complexity: "O(N), N: bytes of all strings",
        summary: "Performs a bitwise operation on strings and stores the result.",
        arity: Arity::AtLeast(4),
        keys: &[
            KeySpec::one(2, KeyFlags::OW_UPDATE),
            KeySpec::range(3, -1, 1, KeyFlags::RO_ACCESS),
        ],
        args: &[
            Arg::one_of(
                "operation",
                &[
                    Arg::word("and", "AND"),
                    Arg::word("or", "OR"),
                    Arg::word("xor", "XOR"),
                    Arg::word("not", "NOT"),
                    Arg::word("diff", "DIFF").since("8.2.0"),
                    Arg::word("diff1", "DIFF1").since("8.2.0"),
                    Arg::word("andor", "ANDOR").since("8.2.0"),
                    Arg::word("one", "ONE").since("8.2.0"),
                ],
            ),
            Arg::key("destkey"),
            Arg::key("key").spec(1).multiple(),
        ],
        flags: Flags::WRITE.and(Flags::DENYOOM),
        run: Run::Write(combine::bitop),
        ..BASE
    },
    Command {
        name: "BITPOS",
        since: "2.8.7",
        complexity: "O(N), N: bytes scanned",
        summary: "Finds the first bit that is 1, or 0.",
        arity: Arity::AtLeast(3),
        keys: &[KeySpec::one(1, KeyFlags::RO_ACCESS)],
        args: &[
            KEY,
            Arg::int("bit"),
            Arg::block(
                "range",
                &[
                    Arg::int("start"),
                    Arg::block("end-unit-block", &[Arg::int("end"), UNIT]).optional(),
                ],
            )
            .optional(),
        ],
        flags: Flags::READONLY,
        run: Run::Read(count::bitpos),
        history: &[("7.0.0", "Accepts `BYTE|BIT`.")],
        ..BASE
    },
    Command {
        name: "GETBIT",
        since: "2.2.0",
        summary: "Reads one bit of a string.",
        arity: Arity::Exact(3),
        keys: &[KeySpec::one(1, KeyFlags::RO_ACCESS)],
        args: &[KEY, OFFSET],
        flags: Flags::READONLY.and(Flags::FAST),
        run: Run::Read(bits::getbit),
        ..BASE
    },
    Command {
        name: "SETBIT",
        since: "2.2.0",
        summary: "Writes one bit of a string, growing it if needed.",
        arity: Arity::Exact(4),
        keys: &[KeySpec::one(1, KeyFlags::RW_ACCESS_UPDATE)],
        args: &[KEY, OFFSET, Arg::int("value")],
        flags: Flags::WRITE.and(Flags::DENYOOM),
        run: Run::Write(bits::setbit),
        propagation: STRING_PART,
        ..BASE
    },
];

/// The `N` bytes of a string from `first` on. Bytes past the end are 0.
fn bytes_at<const N: usize>(string: StrRef<'_>, first: usize) -> [u8; N] {
    let (mut bytes, len) = ([0; N], string.len());
    if first < len {
        string.for_each_piece(first..len.min(first + N), |start, piece| {
            bytes[start - first..][..piece.len()].copy_from_slice(piece);
        });
    }
    bytes
}

/// Parses a bit offset, bounded by the maximum string length. BITFIELD's `#n` form counts integers of `width` bits.
fn bit_offset(keyspace: &Keyspace, text: &[u8], width: Option<u32>) -> Result<u64, CommandError> {
    let parse = ringfort_store::canonical_int;
    let offset = match (text, width) {
        ([b'#', number @ ..], Some(width)) => {
            parse(number).and_then(|number| number.checked_mul(width.into()))
        }
        _ => parse(text),
    };
    offset
        .and_then(|offset| u64::try_from(offset).ok())
        .filter(|offset| offset / 8 < keyspace.limits().bulk_len_max)
        .ok_or(CommandError::new(
            "ERR bit offset is not an integer or out of range",
        ))
}
