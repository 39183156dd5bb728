//! The JSON.* commands. A write first selects and validates on the unchanged document, and then
//! applies a list of changes that cannot fail.

mod arithmetic;
mod owned_path;
mod path;
mod read;
mod select;
mod table;
#[cfg(test)]
mod tests;
mod update;
mod write;

use ringfort_cluster::Old;
use ringfort_protocol::Reply;
use ringfort_store::json::{FloatType, Json, Parsed};

use crate::large_work::expect_encoded;
use crate::{Call, CommandError};
pub use owned_path::JsonPath;
use path::Path;
pub use table::COMMANDS;

const NO_KEY: CommandError =
    CommandError::Fixed(&"ERR could not perform this operation on a key that doesn't exist");

/// The path in an argument; the legacy root if the call has no such argument.
fn path_at<'a>(call: &Call<'a>, index: usize) -> Result<Path<'a>, CommandError> {
    Path::parse(
        call.args.get(index).unwrap_or(b"."),
        !call.has(Old::JsonPathsTakeAnyBlank),
    )
}

fn parse_value(text: &[u8], reply: &Reply) -> Result<Parsed, CommandError> {
    parse_rounded(text, None, reply)
}

fn parse_rounded(
    text: &[u8],
    floats: Option<FloatType>,
    reply: &Reply,
) -> Result<Parsed, CommandError> {
    /// Rounding makes parsing up to this many times slower.
    const ROUNDING_COST: usize = 16;
    expect_encoded(reply, text.len() * floats.map_or(1, |_| ROUNDING_COST))?;
    let parsed = match floats {
        Some(floats) => Json::parse_rounded(text, floats),
        None => Json::parse(text),
    };
    parsed.map_err(|error| CommandError::new(format!("ERR {error}")))
}
