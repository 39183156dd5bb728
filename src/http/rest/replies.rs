//! Converts RESP replies to JSON.

use base64::engine::general_purpose::STANDARD;
use base64::Engine;
use ringfort_protocol::replies::{Frame, ReplyReader};
use serde_json::{json, Value};

/// Maximum nesting depth of arrays.
const DEPTH_MAX: usize = 8;

/// Converts one RESP2 reply. `None` if it is malformed or followed by more data.
pub(super) fn json_of(reply: &[u8]) -> Option<Value> {
    let mut reader = ReplyReader::new(reply);
    let value = next(&mut reader, 0)?;
    reader.rest().is_empty().then_some(value)
}

fn next(reader: &mut ReplyReader, depth: usize) -> Option<Value> {
    match reader.frame().ok()? {
        Frame::Status(text) | Frame::Error(text) | Frame::Bulk(text) => Some(text_of(text)),
        Frame::Int(number) => Some(json!(number)),
        Frame::Null => Some(Value::Null),
        Frame::Array(len) if depth < DEPTH_MAX => {
            let elements = (0..len).map(|_| next(reader, depth + 1));
            elements.collect::<Option<Vec<_>>>().map(Value::Array)
        }
        _ => None,
    }
}

/// A string, or `{"base64": "..."}` for binary data.
pub(super) fn text_of(bytes: &[u8]) -> Value {
    match std::str::from_utf8(bytes) {
        Ok(text) => json!(text),
        Err(_) => json!({ "base64": STANDARD.encode(bytes) }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_are_shown_whole_and_what_is_none_is_not() {
        for (reply, expected) in [
            ("+OK\r\n", Some(json!("OK"))),
            (":-5\r\n", Some(json!(-5))),
            ("$4\r\na\r\nb\r\n", Some(json!("a\r\nb"))),
            ("$3\r\na\r\nb\r\n", None),
            ("$-1\r\n", Some(Value::Null)),
            (
                "*2\r\n*2\r\n:1\r\n$0\r\n\r\n*0\r\n",
                Some(json!([[1, ""], []])),
            ),
            ("*1\r\n", None),
            ("*9999999999\r\n", None),
            ("$9223372036854775807\r\n", None),
            (":1\r\n:2\r\n", None),
            ("", None),
        ] {
            assert_eq!(json_of(reply.as_bytes()), expected, "{reply:?}");
        }
        let bytes = json_of(b"$2\r\n\xff\x00\r\n");
        assert_eq!(bytes, Some(json!({"base64": "/wA="})));
        assert_eq!(json_of("*1\r\n".repeat(100).as_bytes()), None);
    }
}
