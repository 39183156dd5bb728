//! Parses commands and encodes replies in RESP2 and RESP3, and parses memcached requests. Knows nothing of specific
//! commands.

#![forbid(unsafe_code)]

mod args;
mod float_text;
mod long_double;
pub mod memcached;
mod number;
mod parser;
pub mod replies;
mod reply;

pub use args::{Args, OwnedArgs, Span};
pub use long_double::LongDouble;
pub use number::{format_double, format_significant, parse_f64, parse_f64_loosely, parse_i64};
pub use parser::{split_words, Parsed, ParserLimits, ProtocolError, RequestParser, LINE_BYTES_MAX};
pub use reply::{Proto, Reply, ReplyLimit, ReplyPart, TooLong, GROWN_FROM_BYTES};
