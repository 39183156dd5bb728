//! Decodes text files as editors and shells save them: with a byte order mark, in UTF-16, or with
//! any line ending.

use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::path::Path;

/// Larger than any ACL file or CA bundle. Bounds memory when the path names a device or a dump by mistake.
const TEXT_BYTES_MAX: u64 = 64 << 20;

const SECRET_BYTES_MAX: usize = 64 << 10;

const BOM: &str = "\u{feff}";

/// The contents of a text file as UTF-8, without byte order marks, with lines that end in LF or CRLF. Bytes that are not valid UTF-8 are kept, because
/// a password may contain them.
///
/// # Errors
/// The file cannot be read, is too large, or is damaged UTF-16.
pub fn read_text(path: &Path) -> io::Result<Vec<u8>> {
    read_text_from(File::open(path)?, TEXT_BYTES_MAX)
}

/// As [`read_text`], without the indentation and trailing spaces that a PEM block picks up when it is copied from YAML or a web page.
///
/// # Errors
/// As for [`read_text`].
pub fn read_pem(path: &Path) -> io::Result<Vec<u8>> {
    let text = read_text(path)?;
    let lines = text.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii);
    let lines = lines.filter(|line| !line.is_empty());
    Ok(lines.flat_map(|line| [line, b"\n"].concat()).collect())
}

pub(super) fn read_text_from(source: impl Read, bytes_max: u64) -> io::Result<Vec<u8>> {
    Ok(normalize_lines(&to_utf8(&read_bounded(
        source, bytes_max,
    )?)?))
}

/// The first line of a file that holds a password or another secret.
pub struct SecretLine {
    /// Without byte order mark and line ending. Spaces are part of it.
    pub secret: Vec<u8>,
}

impl SecretLine {
    /// # Errors
    /// As for [`read_text`], or the first line is empty or too long.
    pub fn read(path: &Path) -> io::Result<Self> {
        Self::parse(&read_bounded(File::open(path)?, TEXT_BYTES_MAX)?)
    }

    fn parse(saved: &[u8]) -> io::Result<Self> {
        let text = to_utf8(saved)?;
        let text = without_bom(&text);
        // In a file that has LFs, a CR inside the line may be part of a generated secret.
        let line_end = if text.contains(&b'\n') { b'\n' } else { b'\r' };
        let line = text.split(|byte| *byte == line_end).next();
        let secret = without_trailing_crs(line.unwrap_or_default()).to_vec();
        if secret.is_empty() {
            return Err(invalid("the first line is empty; it should be the secret"));
        }
        if secret.len() > SECRET_BYTES_MAX {
            return Err(invalid(&format!(
                "the first line is longer than {SECRET_BYTES_MAX} bytes"
            )));
        }
        Ok(Self { secret })
    }
}

/// Describes what is easy to overlook in a secret, to follow the name of its source in a warning. Never quotes the secret.
pub fn secret_warning(secret: &[u8]) -> Option<&'static str> {
    let text = String::from_utf8_lossy(secret);
    let is_invisible =
        |c: char| c.is_control() || matches!(c, '\u{a0}' | '\u{200b}'..='\u{200f}' | '\u{feff}');
    if text != text.trim() {
        return Some("begins or ends with whitespace, which is part of the secret");
    }
    text.contains(is_invisible)
        .then_some("contains an invisible character, which is part of the secret")
}

/// A secret with and without the byte order mark and the trailing CR of its file. Release 0.6.0 and OpenSSL treat both as part of the secret, so a
/// peer may use any of these, and a key may be encrypted with any.
pub fn secret_spellings(secret: &str) -> [String; 4] {
    let bare = secret.trim_start_matches(BOM).trim_end_matches('\r');
    [("", ""), (BOM, ""), ("", "\r"), (BOM, "\r")]
        .map(|(before, after)| format!("{before}{bare}{after}"))
}

fn read_bounded(source: impl Read, bytes_max: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    source.take(bytes_max + 1).read_to_end(&mut bytes)?;
    match bytes.len() as u64 > bytes_max {
        true => Err(invalid(&format!("longer than {bytes_max} bytes"))),
        false => Ok(bytes),
    }
}

/// Windows tools write UTF-16 with or without a byte order mark. Without one, the zero byte of the first ASCII character gives the byte order.
fn to_utf8(bytes: &[u8]) -> io::Result<Vec<u8>> {
    let unit: fn([u8; 2]) -> u16 = match bytes {
        [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] | [1..=0xff, 0, 0, 0, ..] => {
            return Err(invalid("it looks like UTF-32: save the file in UTF-8"))
        }
        [0xff, 0xfe, ..] | [1..=0xff, 0, ..] => u16::from_le_bytes,
        [0xfe, 0xff, ..] | [0, 1..=0xff, ..] => u16::from_be_bytes,
        _ => return Ok(bytes.to_vec()),
    };
    let units = bytes.chunks_exact(2).map(|pair| unit([pair[0], pair[1]]));
    match char::decode_utf16(units).collect::<Result<String, _>>() {
        Ok(text) if bytes.len().is_multiple_of(2) => Ok(text.into_bytes()),
        _ => Err(invalid(
            "it looks like UTF-16 and is damaged: save the file in UTF-8",
        )),
    }
}

/// Turns bare CRs into LFs. Removes byte order marks from every line: concatenated files have them in the middle.
fn normalize_lines(text: &[u8]) -> Vec<u8> {
    let mut normalized = Vec::with_capacity(text.len());
    for line in text.split_inclusive(|byte| *byte == b'\n') {
        let (body, ending): (&[u8], &[u8]) = match line {
            [body @ .., b'\r', b'\n'] => (without_trailing_crs(body), b"\r\n"),
            line => (line, b""),
        };
        let parts: Vec<&[u8]> = body.split(|byte| *byte == b'\r').map(without_bom).collect();
        normalized.extend(parts.join(&b'\n'));
        normalized.extend(ending);
    }
    normalized
}

fn without_bom(mut text: &[u8]) -> &[u8] {
    while let Some(rest) = text.strip_prefix(BOM.as_bytes()) {
        text = rest;
    }
    text
}

fn without_trailing_crs(mut line: &[u8]) -> &[u8] {
    while let [rest @ .., b'\r'] = line {
        line = rest;
    }
    line
}

fn invalid(reason: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, reason)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(saved: &[u8]) -> Result<Vec<u8>, String> {
        read_text_from(saved, 100).map_err(|error| error.to_string())
    }

    /// The text in UTF-8 and both byte orders of UTF-16, each with and without a byte order mark.
    fn encodings(text: &str) -> Vec<Vec<u8>> {
        let encode = |text: String| {
            let little = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
            let big = text.encode_utf16().flat_map(u16::to_be_bytes).collect();
            [little, big, text.into_bytes()]
        };
        let texts = [text.to_string(), format!("{BOM}{text}")];
        texts.into_iter().flat_map(encode).collect()
    }

    /// A redis.conf with bare CRs was read as one comment, so the node asked for no password.
    #[test]
    fn every_encoding_and_line_ending_gives_the_same_lines() {
        for ending in ["\n", "\r\n", "\r", "\r\r\n"] {
            for saved in encodings(&format!("# \u{fc}\u{1f600}{ending}port 7{ending}")) {
                let read = String::from_utf8(text(&saved).unwrap()).unwrap();
                let lines: Vec<&str> = read.lines().collect();
                assert_eq!(lines, ["# \u{fc}\u{1f600}", "port 7"], "{saved:?}");
            }
        }
        let mixed = format!("a\rb\r\n{BOM}c\n");
        assert_eq!(text(mixed.as_bytes()).unwrap(), b"a\nb\r\nc\n");
        assert_eq!(text(b">gr\xfcn").unwrap(), b">gr\xfcn");
        assert_eq!(text(b"").unwrap(), b"");
    }

    #[test]
    fn unreadable_text_is_refused_with_the_reason() {
        for (saved, reason) in [
            (&b"\xff\xfea"[..], "UTF-16"),
            (b"\xff\xfe\x00\xd8", "UTF-16"),
            (b"\xff\xfe\0\0a\0\0\0", "UTF-32"),
            (&[b'a'; 101], "longer than 100 bytes"),
        ] {
            assert!(text(saved).unwrap_err().contains(reason), "{saved:?}");
        }
    }

    #[test]
    fn a_secret_is_the_first_line_however_it_was_saved() {
        for rest in ["", "\n", "\r\n", "\r", "\r\r\n", "\rnote\r", "\nnote"] {
            for saved in encodings(&format!("correct horse{rest}")) {
                let line = SecretLine::parse(&saved).unwrap();
                assert_eq!(line.secret, b"correct horse", "{saved:?}");
                assert_eq!(secret_warning(&line.secret), None);
            }
        }
        for empty in ["", "\nhush", "\u{feff}\r\n"] {
            assert!(SecretLine::parse(empty.as_bytes()).is_err(), "{empty:?}");
        }
    }

    #[test]
    fn whitespace_and_invisible_characters_stay_in_a_secret_with_a_warning() {
        for (secret, warning) in [
            ("hush ", "whitespace"),
            ("\thush", "whitespace"),
            ("hu\rsh", "invisible"),
            ("hush\u{200b}", "invisible"),
        ] {
            let line = SecretLine::parse(format!("{secret}\n").as_bytes()).unwrap();
            assert_eq!(line.secret, secret.as_bytes());
            assert!(secret_warning(&line.secret).unwrap().contains(warning));
        }
    }

    #[test]
    fn pem_loses_its_indentation() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("ca.crt");
        std::fs::write(&path, "\u{feff}  -----BEGIN X----- \r\n\r\n\tAAAA\r").unwrap();
        assert_eq!(read_pem(&path).unwrap(), b"-----BEGIN X-----\nAAAA\n");
    }
}
