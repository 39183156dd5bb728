//! Encodes binary data as Base64 for JSON, and as escaped text for display.

use base64::engine::general_purpose::STANDARD;
use base64::Engine;
use ringfort_settings::sanitize::is_harmful;
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Binary data, serialized as Base64.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Packed(pub Vec<u8>);

/// Formats bytes on one line for display, escaping binary data as `\xff`, and control characters
/// and bidirectional formatting as `\u{202e}`.
pub fn shown(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            match is_harmful(c) {
                true => text.extend(c.escape_default()),
                false => text.push(c),
            }
        }
        let rest = chunk.invalid().escape_ascii();
        text.extend(rest.map(char::from));
    }
    text
}

impl Serialize for Packed {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&STANDARD.encode(&self.0))
    }
}

impl<'de> Deserialize<'de> for Packed {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        STANDARD.decode(text).map(Self).map_err(D::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_bytes_come_back() {
        let bytes = Packed((0..=255).collect());
        let text = serde_json::to_string(&bytes).unwrap();
        assert_eq!(serde_json::from_str::<Packed>(&text).unwrap(), bytes);
        assert!(serde_json::from_str::<Packed>("\"*\"").is_err());
    }

    #[test]
    fn text_stays_and_all_else_is_written_out() {
        assert_eq!(shown("clé <b>".as_bytes()), "clé <b>");
        assert_eq!(shown(b"a\r\n\xff\x00"), "a\\r\\n\\xff\\u{0}");
        let reversing = "a\u{202e}b\u{2067}\u{61c}";
        assert_eq!(shown(reversing.as_bytes()), r"a\u{202e}b\u{2067}\u{61c}");
    }
}
