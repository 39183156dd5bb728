//! TIME and LOLWUT: the server's time and version.

use ringfort_protocol::Reply;

use super::super::report::REDIS_VERSION;
use super::super::{Call, CommandResult, Host};

pub fn time(host: &dyn Host, _: &Call, reply: &mut Reply) -> CommandResult {
    let now_us = host.now_us();
    reply.array(2);
    reply.bulk((now_us / 1_000_000).to_string().as_bytes());
    reply.bulk((now_us % 1_000_000).to_string().as_bytes());
    Ok(())
}

pub fn lolwut(_: &dyn Host, call: &Call, reply: &mut Reply) -> CommandResult {
    if call.len() > 2 && call.is_word(1, "VERSION") {
        call.int(2)?;
    }
    let text = format!("{RING}Redis ver. {REDIS_VERSION}\n");
    reply.verbatim("txt", text.as_bytes());
    Ok(())
}

/// A ring fort from above: bank, ditch, three houses, one entrance.
const RING: &str = "
        . - ~ ~ - .
     .'  _ - - _   '.
   .'  .'   o   '.   '.
  /   /  o      o \\   \\
  |   |           |   |
  \\   \\           /   /
   '.  '._     _.'  .'
     '.   |   |   .'
        '-'   '-'

";
