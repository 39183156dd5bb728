//! RESP as a client writes and reads it, and what a reply says about a command.

pub const UNEXPECTED: &str = "unexpected reply";

/// Errors that promise that the command was not applied (`docs/consistency.md`).
const REFUSALS: [&str; 8] = [
    "UNBLOCKED",
    "LOADING",
    "CLUSTERDOWN",
    "TRYAGAIN",
    "BUSY",
    "MISCONF",
    "OOM",
    "EXECABORT",
];

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reply {
    Status(String),
    Error(String),
    Int(i64),
    /// Escaped, unless it is UTF-8.
    Text(String),
    Nil,
    Array(Vec<Reply>),
    /// A type that only RESP3 has: its first byte, and its content. A map has its keys and values in turn.
    Resp3(char, Box<Reply>),
}

#[derive(Clone, Debug)]
pub enum Outcome {
    Answered(Reply),
    /// It has certainly had no effect, and never will.
    Refused,
    Unknown,
}

impl Reply {
    /// Takes the next reply off the front, if it is complete.
    pub fn take(input: &mut &[u8]) -> Option<Self> {
        let end = input.windows(2).position(|it| it == b"\r\n")?;
        let (line, mut rest) = (text_of(&input[..end]), &input[end + 2..]);
        let (kind, body) = line.split_at(1);
        let number = || body.parse::<i64>().expect("a number in RESP");
        let reply = match kind {
            "+" => Self::Status(body.into()),
            "-" => Self::Error(body.into()),
            ":" => Self::Int(number()),
            "_" => Self::Nil,
            "," | "#" | "(" => Self::Text(body.into()),
            "$" | "*" if number() < 0 => Self::Nil,
            "$" | "=" => {
                let (text, after) = rest.split_at_checked(number() as usize)?;
                rest = after.strip_prefix(b"\r\n")?;
                Self::Text(text_of(text))
            }
            "*" | "~" | "%" | ">" => Self::Array(
                (0..number() * if kind == "%" { 2 } else { 1 })
                    .map(|_| Self::take(&mut rest))
                    .collect::<Option<_>>()?,
            ),
            _ => panic!("not RESP: {line:?}"),
        };
        let reply = match kind.chars().find(|it| !"+-:$*".contains(*it)) {
            Some(kind) => Self::Resp3(kind, Box::new(reply)),
            None => reply,
        };
        *input = rest;
        Some(reply)
    }

    /// As [`Reply::take`], for a buffer.
    pub fn take_from(input: &mut Vec<u8>) -> Option<Self> {
        let mut rest = &input[..];
        let reply = Self::take(&mut rest)?;
        input.drain(..input.len() - rest.len());
        Some(reply)
    }

    /// The reply, unless it says that the command has failed or may have.
    pub fn answered(&self) -> Option<&Self> {
        matches!(self.clone().into(), Outcome::Answered(_)).then_some(self)
    }

    /// An integer, or the value of a key as one. A missing key is 0.
    pub fn number(&self) -> Option<i64> {
        match self {
            Self::Int(number) => Some(*number),
            Self::Text(text) => text.parse().ok(),
            Self::Nil => Some(0),
            _ => None,
        }
    }
}

/// Appends a command.
pub fn encode(words: &[impl AsRef<[u8]>], out: &mut Vec<u8>) {
    out.extend(format!("*{}\r\n", words.len()).as_bytes());
    for word in words.iter().map(AsRef::as_ref) {
        out.extend(format!("${}\r\n", word.len()).as_bytes());
        out.extend(word.iter().chain(b"\r\n"));
    }
}

fn text_of(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).unwrap_or_else(|_| bytes.escape_ascii().to_string())
}

impl From<Reply> for Outcome {
    fn from(reply: Reply) -> Self {
        let Reply::Error(text) = &reply else {
            return Self::Answered(reply);
        };
        match text.split(' ').next().unwrap_or_default() {
            "UNKNOWN" => Self::Unknown,
            code if REFUSALS.contains(&code) => Self::Refused,
            // The disk failed to reserve space, so the write was not proposed.
            "ERR" if text.contains(" the WAL ") => Self::Refused,
            _ => Self::Answered(reply),
        }
    }
}

impl Outcome {
    pub fn name(&self) -> &'static str {
        match self {
            Self::Answered(_) => "answered",
            Self::Refused => "refused",
            Self::Unknown => "unknown",
        }
    }
}
