//! Binary packets: whole, in pieces and malformed. proptest prints the seed of a failing case.

use proptest::prelude::*;

use super::*;

const VALUE_BYTES_MAX: usize = 100;

fn packet(opcode: u8, cas: u64, body: [&[u8]; 3]) -> Vec<u8> {
    let (mut bytes, opaque) = (Vec::new(), [1, 2, 3, opcode]);
    BinaryHeader { opcode, opaque }.respond(BinaryStatus::Success, cas, body, &mut bytes);
    bytes[0] = REQUEST_MAGIC;
    bytes
}

fn parser() -> ItemParser {
    ItemParser {
        value_bytes_max: VALUE_BYTES_MAX,
        ..ItemParser::default()
    }
}

fn only_request(input: &[u8]) -> ItemRequest<'_> {
    match parser().parse(input) {
        ParsedItem::Binary {
            request, consumed, ..
        } if consumed == input.len() => request,
        other => panic!("{other:?}"),
    }
}

/// Feeds the parser as a connection does, until a request closes it. Returns the requests, and the
/// most bytes that were left in the buffer.
fn feed<'a>(pieces: impl Iterator<Item = &'a [u8]>) -> (Vec<String>, usize) {
    let (mut parser, mut buffer, mut found, mut held) = (parser(), Vec::new(), Vec::new(), 0);
    for piece in pieces {
        buffer.extend_from_slice(piece);
        while !buffer.is_empty() {
            let consumed = match parser.parse(&buffer) {
                ParsedItem::Binary {
                    header,
                    request,
                    consumed,
                } => {
                    found.push(format!("{header:?} {request:?}"));
                    if matches!(request, ItemRequest::Respond { closes: true, .. }) {
                        return (found, held);
                    }
                    consumed
                }
                ParsedItem::Request { request, .. } => {
                    assert_eq!(request, ItemRequest::Quit);
                    found.push("bad magic".into());
                    return (found, held);
                }
                ParsedItem::Skipped { consumed } => consumed,
                ParsedItem::Incomplete => break,
            };
            assert!(consumed > 0);
            buffer.drain(..consumed);
        }
        held = held.max(buffer.len());
    }
    (found, held)
}

/// A packet with a known opcode and the lengths that it requires. Some values are too large.
fn valid_packet() -> impl Strategy<Value = Vec<u8>> {
    let bytes = |len| proptest::collection::vec(any::<u8>(), len);
    (
        0u8..0x26,
        0u64..2,
        bytes(20..21),
        bytes(1..251),
        bytes(0..200),
    )
        .prop_map(|(opcode, cas, extras, key, value)| {
            let opcode = if matches!(opcode, 0x07 | 0x17) {
                0x01
            } else {
                opcode
            };
            let (command, _) = BinaryHeader {
                opcode,
                opaque: [0; 4],
            }
            .command();
            let shapes = [(key.len(), value.len()), (key.len(), 0), (0, 0)].into_iter();
            let mut shapes = shapes.flat_map(|(key, value)| [20, 8, 4, 0].map(|e| (e, key, value)));
            let (e, k, v) = shapes.find(|&(e, k, v)| command.accepts(e, k, v)).unwrap();
            packet(opcode, cas, [&extras[..e], &key[..k], &value[..v]])
        })
}

proptest! {
    #[test]
    fn valid_packets_give_the_same_requests_in_any_pieces(
        packets in proptest::collection::vec(valid_packet(), 1..6),
        piece in 1usize..80,
    ) {
        let input = packets.concat();
        let (whole, left) = feed([&input[..]].into_iter());
        prop_assert_eq!((whole.len(), left), (packets.len(), 0));
        prop_assert_eq!(feed(input.chunks(piece)).0, whole);
    }

    /// Corrupts headers in particular, which gives lengths of up to 4 GiB.
    #[test]
    fn corrupt_packets_cause_no_panic_and_no_unbounded_buffer(
        first in valid_packet(),
        changes in proptest::collection::vec((1..HEADER_BYTES, any::<u8>()), 0..4),
        garbage in proptest::collection::vec(any::<u8>(), 0..1000),
        piece in 1usize..80,
    ) {
        let mut input = [first, garbage].concat();
        changes.into_iter().for_each(|(at, byte)| input[at] = byte);
        let (in_pieces, held) = feed(input.chunks(piece));
        prop_assert_eq!(in_pieces, feed([&input[..]].into_iter()).0);
        prop_assert!(held < HEADER_BYTES + 255 + ITEM_KEY_BYTES_MAX + VALUE_BYTES_MAX);
    }
}

#[test]
fn a_set_has_flags_expiration_and_cas() {
    let input = packet(0x01, 9, [&[0, 0, 1, 0, 0, 0, 0, 60], b"a key", b"\r\n"]);
    let expected = StoreRequest {
        mode: StoreMode::Set,
        key: b"a key",
        value: b"\r\n",
        flags: 256,
        exptime: 60,
        version: Some(9),
        is_quiet: false,
    };
    assert_eq!(only_request(&input), ItemRequest::Store(expected));
}

#[test]
fn a_value_of_four_gibibytes_is_refused_before_it_arrives() {
    let mut input = packet(0x01, 0, [&[0; 8], b"k", b""]);
    input[8..12].fill(0xff);
    let expected = ItemRequest::TooLarge {
        stale_key: Some(b"k"),
        is_quiet: false,
    };
    assert_eq!(only_request(&input), expected);
}

#[test]
fn sasl_plain_names_one_user() {
    let login = ItemRequest::Login {
        user: b"ann",
        password: b"pw",
    };
    let refused = BinaryStatus::AuthError.response(false);
    for (mechanism, message, expected) in [
        ("PLAIN", "\0ann\0pw", login),
        ("PLAIN", "ann\0ann\0pw", login),
        ("PLAIN", "", BinaryStatus::AuthContinue.response(false)),
        ("PLAIN", "root\0ann\0pw", refused),
        ("PLAIN", "ann\0pw", refused),
        ("CRAM-MD5", "\0ann\0pw", refused),
    ] {
        let input = packet(0x21, 0, [b"", mechanism.as_bytes(), message.as_bytes()]);
        assert_eq!(only_request(&input), expected, "{message:?}");
    }
}
