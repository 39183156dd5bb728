//! Collects the keys that a script reads for a client that caches its result (CLIENT TRACKING).

use std::collections::BTreeSet;

use ringfort_protocol::Args;
use ringfort_store::canonical_int;

use crate::tally::{self, ScriptReader, ScriptReads};
use crate::{for_each_key, Flags, Registered};

/// Beyond this size, the client is told to drop its whole cache instead.
const BYTES_MAX: usize = 8 << 20;
/// What a key takes in addition to its name.
const KEY_OVERHEAD_BYTES: usize = 32;

pub struct ReadKeys {
    reader: ScriptReader,
    keys: BTreeSet<Box<[u8]>>,
    bytes: usize,
}

impl ReadKeys {
    pub fn new(reader: ScriptReader) -> Box<Self> {
        Box::new(Self {
            reader,
            keys: BTreeSet::new(),
            bytes: 0,
        })
    }

    /// Notes a command that the script calls. As in Redis, only those count that cannot write.
    #[cold]
    pub fn note(&mut self, command: &Registered, args: &Args) {
        if !command.command.flags.has(Flags::READONLY) {
            return;
        }
        for_each_key(command.command, args, |at, _| {
            let key = args.at(at);
            if self.bytes <= BYTES_MAX && self.keys.insert(key.into()) {
                self.bytes += key.len() + KEY_OVERHEAD_BYTES;
            }
        });
    }

    /// Reports those that the caller of the script has not declared. The last `found` keys in `call` were added by the node.
    #[cold]
    pub fn report(mut self, call: &Args, found: Option<u32>) {
        let keys = canonical_int(call.at(2)).unwrap_or(0) as usize;
        let declared = keys.saturating_sub(found.unwrap_or(0) as usize);
        (call.from(3).take(declared)).for_each(|key| _ = self.keys.remove(key));
        let are_too_many = self.bytes > BYTES_MAX;
        if are_too_many || !self.keys.is_empty() {
            tally::read_by_script(ScriptReads {
                reader: self.reader,
                keys: self.keys.into_iter().filter(|_| !are_too_many).collect(),
                are_too_many,
            });
        }
    }
}
