//! Writes the code of a function library or a script to a group's log once; later calls refer to it by digest.
//! The leader tracks which code the group will have once the entries in flight are applied.

use std::collections::{BTreeSet, VecDeque};

use ringfort_cluster::Index;

use super::GroupReplica;
use crate::request::target::ReplyTo;
use ringfort_commands::scripting::{code_args, CalledCode, Sha};
use ringfort_commands::transactions::confined::confined;
use ringfort_commands::{registry, CommandError, Registered};
use ringfort_protocol::{Args, OwnedArgs};
use ringfort_store::{Databases, WriteId};

/// Bytes of code that a group stores. Beyond this it drops all of it.
const CODE_BYTES_MAX: usize = 2 << 20;
/// The same for the number of libraries and scripts.
const CODES_MAX: usize = 4096;
/// A script is stored when it is called again within this many others. Some clients generate a new one for each call.
const SEEN_MAX: usize = 64;

#[derive(Default)]
pub struct Codes {
    /// The code that the group will have, if that differs from what it has now.
    expected: Option<Box<Expected>>,
    /// The last scripts that were logged with their text.
    seen: VecDeque<Sha>,
}

struct Expected {
    digests: BTreeSet<Vec<u8>>,
    bytes: usize,
    /// The last entry that changes it; None while that entry is being built.
    until: Option<Index>,
}

impl Codes {
    /// The turn's entry was proposed at this index.
    #[inline]
    pub fn proposed(&mut self, index: Index) {
        if let Some(expected) = &mut self.expected {
            expected.until.get_or_insert(index);
        }
    }

    /// A write will not reach the log. Assume no code until `last`, the last entry in flight, is
    /// applied; sending code twice is harmless. None stands for the entry being built.
    pub fn invalidate(&mut self, last: Option<Index>) {
        if let Some(expected) = &mut self.expected {
            **expected = Expected {
                digests: BTreeSet::new(),
                bytes: usize::MAX,
                until: last,
            };
        }
    }

    fn knows(&mut self, digest: &[u8], databases: &Databases, applied: Index) -> bool {
        let is_past =
            |expected: &mut Box<Expected>| expected.until.is_some_and(|until| applied >= until);
        self.expected.take_if(is_past);
        match &self.expected {
            Some(expected) => expected.digests.contains(digest),
            None => databases.code(digest).is_some(),
        }
    }

    /// Records the call of a script that the group lacks. Returns whether it is the first in a while.
    fn is_first_call(&mut self, digest: Sha) -> bool {
        let is_first = !self.seen.contains(&digest);
        if is_first {
            self.seen.truncate(SEEN_MAX - 1);
            self.seen.push_front(digest);
        }
        is_first
    }

    /// Records code that is about to be sent. Returns whether the group must drop all other code.
    fn add(&mut self, callee: &CalledCode, databases: &Databases) -> bool {
        let expected = self.expected.get_or_insert_with(|| {
            let (digests, bytes) = databases.codes();
            Box::new(Expected {
                digests: digests.into_iter().collect(),
                bytes,
                until: None,
            })
        });
        let bytes = expected.bytes.saturating_add(callee.code.len());
        let must_clear = bytes > CODE_BYTES_MAX || expected.digests.len() >= CODES_MAX;
        if must_clear {
            expected.digests.clear();
        }
        expected.bytes = if must_clear { callee.code.len() } else { bytes };
        expected.digests.insert(callee.digest.to_vec());
        expected.until = None;
        must_clear
    }
}

impl GroupReplica {
    /// As [`GroupReplica::queue_write_once`], for a call of a script or a function, or an RF.EXECCONFINED.
    #[inline(never)]
    pub fn queue_script(
        &mut self,
        id: Option<WriteId>,
        database: u16,
        args: &Args,
        command: &'static Registered,
        target: ReplyTo,
    ) -> Result<usize, CommandError> {
        let mut bytes = 0;
        let call = match command.is_writing_script {
            true => self.store_code(args, &mut bytes)?,
            // A script whose code cannot be stored keeps it.
            false => Some(confined(args, |it| self.store_code(it, &mut bytes).ok()?)),
        };
        let args = call.as_ref().map_or(*args, OwnedArgs::as_args);
        Ok(bytes + self.queue_write_once(id, database, &args, command, None, target)?)
    }

    /// Returns the call without its code, if the group will have that. Adds what it has queued for this to `bytes`.
    fn store_code(
        &mut self,
        args: &Args,
        bytes: &mut usize,
    ) -> Result<Option<OwnedArgs>, CommandError> {
        let Some(callee) = CalledCode::of(args) else {
            return Ok(None);
        };
        if !self
            .codes
            .knows(&callee.digest, &self.databases, self.applied.0)
        {
            if callee.is_script() && self.codes.is_first_call(callee.digest) {
                return Ok(None);
            }
            let must_clear = self.codes.add(&callee, &self.databases);
            let code = code_args(&callee, must_clear);
            let command = registry().find(b"RF.CODE").expect("it is declared");
            let added = self.queue_write(0, &code.as_args(), command, None, ReplyTo::NOBODY);
            *bytes += added.inspect_err(|_| self.codes.invalidate(None))?;
        }
        Ok(Some(callee.omit_from(args)))
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::Lone;
    use super::*;

    /// A library whose function increments a key, padded to `bytes` with a comment.
    fn library(name: &str, bytes: usize) -> String {
        let code = format!("#!lua name={name}\nredis.register_function('f', function(keys) return redis.call('incr', keys[1]) end) --");
        let rest = bytes.saturating_sub(code.len());
        code + &"x".repeat(rest)
    }

    fn call(lone: &mut Lone, code: &str) {
        let digest = format!("{:0>40}", &code[11..12]);
        let callee = format!("f\n{digest}{code}");
        let args = OwnedArgs::new(["FCALL", &callee, "1", "k"]);
        let command = registry().find(b"FCALL").unwrap();
        let asked = lone
            .group
            .queue_script(None, 0, &args.as_args(), command, ReplyTo::NOBODY);
        assert!(asked.is_ok());
    }

    /// The replies since the last call, and how often code was written to the log.
    fn outcome(lone: &mut Lone) -> (Vec<String>, usize) {
        lone.persist();
        let entries = std::mem::take(&mut lone.entries);
        let bytes: Vec<u8> = entries
            .iter()
            .flat_map(|entry| entry.data.to_vec())
            .collect();
        let mut replies = std::mem::take(&mut lone.recorded.0);
        replies.retain(|reply| reply != "+OK\r\n");
        let replies = replies.iter().map(|reply| reply.trim_end().to_string());
        (
            replies.collect(),
            memchr::memmem::find_iter(&bytes, b"#!lua").count(),
        )
    }

    #[test]
    fn code_is_logged_once() {
        let mut lone = Lone::new();
        let code = library("a", 0);
        call(&mut lone, &code);
        call(&mut lone, &code);
        lone.end_turn();
        // The first entry is not applied yet.
        call(&mut lone, &code);
        lone.end_turn();
        let expected = [":1", ":2", ":3"].map(String::from).to_vec();
        assert_eq!(outcome(&mut lone), (expected, 1));
        call(&mut lone, &code);
        lone.end_turn();
        assert_eq!(outcome(&mut lone), (vec![":4".into()], 0));
    }

    #[test]
    fn a_script_is_stored_at_its_second_call() {
        let text = format!("#!lua\nreturn redis.call('incr', KEYS[1]) --{:200}", "");
        let args = OwnedArgs::new(["EVAL", &text, "1", "k"]);
        let command = registry().find(b"EVAL").unwrap();
        let mut lone = Lone::new();
        for (count, texts) in (1..).zip([1, 1, 0, 0]) {
            let group = &mut lone.group;
            assert_eq!(group.databases.codes().0.len(), 1 - texts);
            group
                .queue_script(None, 0, &args.as_args(), command, ReplyTo::NOBODY)
                .unwrap();
            lone.end_turn();
            assert_eq!(outcome(&mut lone), (vec![format!(":{count}")], texts));
        }
    }

    #[test]
    fn code_of_a_refused_turn_is_logged_again() {
        let mut lone = Lone::new();
        let code = library("a", 0);
        call(&mut lone, &code);
        lone.group.refuse(b"-MISCONF\r\n", &mut lone.recorded);
        lone.recorded.0.clear();
        call(&mut lone, &code);
        lone.end_turn();
        assert_eq!(outcome(&mut lone), (vec![":1".into()], 1));
    }

    #[test]
    fn group_drops_excess_code_but_never_code_that_is_called() {
        let mut lone = Lone::new();
        let all = ["a", "b", "c"].map(|name| library(name, CODE_BYTES_MAX / 5 * 2));
        for round in 0..3 {
            for code in &all {
                call(&mut lone, code);
            }
            if round == 1 {
                lone.group.refuse(b"-MISCONF\r\n", &mut lone.recorded);
                lone.recorded.0.clear();
                call(&mut lone, &all[0]);
            }
            lone.end_turn();
            call(&mut lone, &all[2]);
            lone.end_turn();
        }
        let (replies, _) = outcome(&mut lone);
        let expected: Vec<String> = (1..=10).map(|count| format!(":{count}")).collect();
        assert_eq!(replies, expected);
        assert!(lone.group.databases.codes().1 <= CODE_BYTES_MAX);
        assert_eq!(lone.group.databases.keyspace(0).len(), 1);
    }
}
