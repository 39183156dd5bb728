//! MONITOR: which commands are shown, and in what format. The node delivers the lines.

use ringfort_protocol::{Args, OwnedArgs, Reply};
use ringfort_settings::find;
use std::ops::Range;

use super::{Call, CommandResult, Host};
use crate::framework::registry::Registered;
use crate::framework::session::{Session, Topic};
use crate::framework::spec::Flags;

/// The maximum bytes of arguments per line. A truncated line says how much was omitted.
const LINE_BYTES_MAX: usize = 1 << 20;

/// The placeholder for a password.
const REDACTED: &[u8] = b"(redacted)";

/// As in Redis, a repeated MONITOR gets no reply.
pub fn monitor(
    session: &mut Session,
    host: &dyn Host,
    _: &Call,
    reply: &mut Reply,
) -> CommandResult {
    if !session.subscribed.is_monitor() {
        session.subscribed.commands = u32::from(host.subscribe(session, Topic::Commands, b""));
        reply.ok();
    }
    Ok(())
}

/// Whether monitors see calls of a command. Admin commands are not shown.
pub fn is_shown(command: &Registered) -> bool {
    let flags = command.command.flags;
    !flags.has(Flags::ADMIN) && (!flags.has(Flags::SKIP_MONITOR) || command.command.is_scripting())
}

/// Writes a line: `+1339518083.107412 [0 127.0.0.1:60866] "keys" "*"`. `by` is the client's address, or `lua`.
pub fn line(now_us: u64, database: u16, by: &str, args: &[u8]) -> Vec<u8> {
    let (seconds, rest) = (now_us / 1_000_000, now_us % 1_000_000);
    let mut line = format!("+{seconds}.{rest:06} [{database} {by}]").into_bytes();
    line.extend_from_slice(args);
    line.extend_from_slice(b"\r\n");
    line
}

/// The argument indexes of passwords and user names.
fn secrets(command: &Registered, args: &Args) -> Vec<usize> {
    match command.full_name.as_str() {
        "auth" => (1..args.len()).collect(),
        "acl|setuser" => (2..args.len()).collect(),
        "config|set" => {
            let setting = |at: usize| find(&String::from_utf8_lossy(args.at(at)));
            let is_secret = |at: &usize| setting(at - 1).is_some_and(|row| row.kind.is_secret());
            (3..args.len()).step_by(2).filter(is_secret).collect()
        }
        "hello" => {
            let (mut at, mut secrets) = (2, Vec::new());
            while at < args.len() {
                let is_word = |word: &[u8]| args.at(at).eq_ignore_ascii_case(word);
                let words = match () {
                    () if is_word(b"AUTH") => 2,
                    () if is_word(b"SETNAME") => 1,
                    () => 0,
                };
                if words == 2 {
                    secrets.extend([at + 1, at + 2]);
                }
                at += 1 + words;
            }
            secrets
        }
        "migrate" => options_of(args).flat_map(|(_, secrets)| secrets).collect(),
        _ => Vec::new(),
    }
}

/// The arguments with passwords redacted, or `None` if they contain none.
pub fn redacted(command: &Registered, args: &Args) -> Option<OwnedArgs> {
    let secrets = secrets(command, args);
    (!secrets.is_empty()).then(|| {
        let is_hidden = |at| secrets.binary_search(&at).is_ok();
        let words = args.from(0).enumerate();
        OwnedArgs::new(words.map(|(at, word)| if is_hidden(at) { REDACTED } else { word }))
    })
}

/// Appends the arguments, each in quotes with a space in front.
pub fn put_args(args: &Args, out: &mut Vec<u8>) {
    let mut left = LINE_BYTES_MAX;
    for (at, arg) in args.from(0).enumerate() {
        if left == 0 {
            let more = args.len() - at;
            out.extend_from_slice(format!(" \"... ({more} more arguments)\"").as_bytes());
            return;
        }
        let (shown, rest) = arg.split_at(arg.len().min(left));
        out.extend_from_slice(b" \"");
        put_escaped(shown, out);
        if !rest.is_empty() {
            out.extend_from_slice(format!("... ({} more bytes)", rest.len()).as_bytes());
        }
        out.push(b'"');
        // Even an empty argument counts against the limit.
        left = left.saturating_sub(shown.len() + 1);
    }
}

fn put_escaped(bytes: &[u8], out: &mut Vec<u8>) {
    for &byte in bytes {
        match byte {
            b'\\' | b'"' => out.extend([b'\\', byte]),
            b'\n' => out.extend(b"\\n"),
            b'\r' => out.extend(b"\\r"),
            b'\t' => out.extend(b"\\t"),
            7 => out.extend(b"\\a"),
            8 => out.extend(b"\\b"),
            b' '..=b'~' => out.push(byte),
            _ => out.extend_from_slice(format!("\\x{byte:02x}").as_bytes()),
        }
    }
}

/// For each option before KEYS, its index and the range of its credentials. The range may extend past the last
/// argument.
pub(crate) fn options_of<'a>(
    args: &'a Args<'a>,
) -> impl Iterator<Item = (usize, Range<usize>)> + 'a {
    let mut next = 6;
    std::iter::from_fn(move || {
        let option = args.get(next)?;
        let is = |word: &[u8]| option.eq_ignore_ascii_case(word);
        let secrets = match () {
            () if is(b"KEYS") => return None,
            () if is(b"AUTH") => 1,
            () if is(b"AUTH2") => 2,
            () => 0,
        };
        let at = next;
        next += 1 + secrets;
        Some((at, at + 1..next))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::registry;
    use ringfort_protocol::OwnedArgs;

    fn shown(args: &OwnedArgs) -> String {
        let args = args.as_args();
        let command = registry().called(&args, None).unwrap();
        let (redacted, mut out) = (redacted(command, &args), Vec::new());
        let args = redacted.as_ref().map_or(args, OwnedArgs::as_args);
        put_args(&args, &mut out);
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn a_line_has_the_form_that_tools_read() {
        let args = OwnedArgs::new([&b"SET"[..], b"a b", b"\n\r\t\x07\x08\x00\"\\\xc3~"]);
        let text = shown(&args);
        let line = line(1_339_518_083_000_412, 3, "127.0.0.1:60866", text.as_bytes());
        let expected = "+1339518083.000412 [3 127.0.0.1:60866] \"SET\" \"a b\" \"\\n\\r\\t\\a\\b\\x00\\\"\\\\\\xc3~\"\r\n";
        assert_eq!(String::from_utf8(line).unwrap(), expected);
    }

    #[test]
    fn passwords_are_not_shown() {
        for (call, expected) in [
            ("auth a b", r#" "auth" "(redacted)" "(redacted)""#),
            (
                "ACL SETUSER a >b",
                r#" "ACL" "SETUSER" "(redacted)" "(redacted)""#,
            ),
            (
                "CONFIG SET timeout 5 RequirePass a",
                r#" "CONFIG" "SET" "timeout" "5" "RequirePass" "(redacted)""#,
            ),
            (
                "HELLO 3 SETNAME n auth u p",
                r#" "HELLO" "3" "SETNAME" "n" "auth" "(redacted)" "(redacted)""#,
            ),
            ("hello 2", r#" "hello" "2""#),
            (
                "MIGRATE h 1  0 9 copy AUTH p KEYS auth k",
                r#" "MIGRATE" "h" "1" "" "0" "9" "copy" "AUTH" "(redacted)" "KEYS" "auth" "k""#,
            ),
        ] {
            assert_eq!(shown(&OwnedArgs::new(call.split(' '))), expected);
        }
    }

    #[test]
    fn a_line_is_bounded_whatever_was_sent() {
        let long = vec![b'x'; LINE_BYTES_MAX + 5];
        let text = shown(&OwnedArgs::new([&b"SET"[..], &long, b"EX", b"7"]));
        assert!(text.len() < LINE_BYTES_MAX + 100);
        assert!(text.ends_with("x... (9 more bytes)\" \"... (2 more arguments)\""));
    }
}
