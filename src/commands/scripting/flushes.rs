//! Tells the client's node which databases a script has flushed, so that it drops their search indexes before it replies.
//!
//! The reply of such a script is an array of a *note* and the script's own reply. It is valid RESP, so transactions and sessions
//! pass it on like any other, and it counts as an [outline](crate::held_reads), so the server sees it before the client does.
//!
//! ```text
//! *2
//! @RF.FLUSHED 0 3     databases, or `*` for all
//! +OK
//! ```

use std::collections::BTreeSet;

use ringfort_protocol::replies::elements;
use ringfort_protocol::{OwnedArgs, Reply};

use crate::transactions::{Aside, AsideTask};
use crate::{Call, Registered};

/// The first semantics version whose nodes understand notes.
const NOTES_SINCE: u16 = 12;
const START: &str = "*2\r\n@RF.FLUSHED";

/// The databases that a running script has flushed. `None` stands for all.
#[derive(Default)]
pub(super) struct Flushed(BTreeSet<Option<u16>>);

impl Flushed {
    /// Call it after a command on all keys has succeeded.
    pub fn add(&mut self, command: &Registered, call: &Call) {
        match command.command.name {
            _ if call.semantics < NOTES_SINCE => {}
            "FLUSHALL" => _ = self.0.insert(None),
            "FLUSHDB" => _ = self.0.insert(Some(call.database)),
            _ => {}
        }
    }

    /// Puts the note in front of the script's reply, which begins at `mark`.
    pub fn write(&self, reply: &mut Reply, mark: usize) {
        if self.0.is_empty() || reply.is_too_large() {
            return;
        }
        let word = |it: &Option<u16>| it.map_or(" *".into(), |it| format!(" {it}"));
        let words: String = self.0.iter().map(word).collect();
        let own = reply.since(mark).to_vec();
        reply.rewind(mark);
        reply.raw(format!("{START}{words}\r\n").as_bytes());
        reply.raw(&own);
    }
}

/// Removes the notes from the reply of a script, or from that of a transaction with scripts. Returns their flushes, each with the
/// place of its script in the transaction.
pub fn take_notes(reply: &mut Vec<u8>) -> Vec<Aside> {
    let mut flushes = Vec::new();
    if reply.starts_with(START.as_bytes()) {
        *reply = read_note(reply, 0, &mut flushes).to_vec();
    } else if memchr::memmem::find(reply, START.as_bytes()).is_some() {
        let all = elements(reply).unwrap_or_default();
        let mut plain = format!("*{}\r\n", all.len()).into_bytes();
        for (place, element) in all.into_iter().enumerate() {
            plain.extend_from_slice(read_note(element, place, &mut flushes));
        }
        if !flushes.is_empty() {
            *reply = plain;
        }
    }
    flushes
}

/// Returns the reply without its note, if it has one.
fn read_note<'a>(reply: &'a [u8], place: usize, flushes: &mut Vec<Aside>) -> &'a [u8] {
    let rest = reply.strip_prefix(START.as_bytes());
    let Some((rest, end)) = rest.and_then(|it| Some((it, memchr::memchr(b'\n', it)?))) else {
        return reply;
    };
    for word in String::from_utf8_lossy(&rest[..end]).split_ascii_whitespace() {
        let database = word.parse().ok();
        flushes.push(Aside {
            place,
            database: database.unwrap_or(0),
            args: OwnedArgs::new([database.map_or("FLUSHALL", |_| "FLUSHDB")]),
            task: AsideTask::DropIndexes,
        });
    }
    &rest[end + 1..]
}

#[cfg(test)]
mod tests {
    use ringfort_protocol::Proto;

    use super::*;
    use crate::held_reads::{is_outline, references};

    #[test]
    fn notes_are_found_only_where_a_script_has_put_them() {
        let mut noted = b"+OK\r\n".to_vec();
        Flushed([None, Some(3)].into()).write(&mut Reply::new(&mut noted, Proto::Resp2), 0);
        let noted = String::from_utf8(noted).unwrap();
        assert!(is_outline(noted.as_bytes()) && references(noted.as_bytes()).next().is_none());
        let value = format!("${}\r\n{noted}\r\n", noted.len());
        let taken = |reply: &str| {
            let mut reply = reply.as_bytes().to_vec();
            let flushes = take_notes(&mut reply).into_iter();
            let flushes = flushes.map(|it| (it.place, it.args.as_args().at(0).len(), it.database));
            (Vec::from_iter(flushes), String::from_utf8(reply).unwrap())
        };
        let (all, one) = ("FLUSHALL".len(), "FLUSHDB".len());
        let flushes = |place| vec![(place, all, 0), (place, one, 3)];
        assert_eq!(taken(&noted), (flushes(0), "+OK\r\n".into()));
        assert_eq!(
            taken(&format!("*2\r\n{value}{noted}")),
            (flushes(1), format!("*2\r\n{value}+OK\r\n"))
        );
        for reply in [value.clone(), format!("*1\r\n{value}")] {
            assert!(!is_outline(reply.as_bytes()));
            assert_eq!(taken(&reply), (Vec::new(), reply));
        }
    }
}
