//! Tells which keys a logged command may change, without running it.

use ringfort_commands::framework::registry::ASSEMBLE;
use ringfort_commands::internal::sessions::is_session_command;
use ringfort_commands::internal::uploads::{DISCARD, UPLOAD};
use ringfort_commands::scripting::{is_confined_to_its_keys, script_digest, with_script};
use ringfort_commands::transactions::items::{Item, Items, PUBLISH};
use ringfort_commands::{for_each_key, Registered, Run, Spread};
use ringfort_protocol::Args;
use ringfort_store::Databases;

const SCRIPTS: usize = 32;

#[derive(Default)]
pub(super) struct WrittenKeys {
    /// The hashes of recent scripts, and whether each is confined to its keys.
    scripts: [(u64, bool); SCRIPTS],
}

impl WrittenKeys {
    /// Returns false if the command may change any key, or has more than `args_max` arguments. It must not be a step of a transaction.
    #[inline]
    pub fn visit(
        &mut self,
        command: &Registered,
        args: &Args,
        args_max: usize,
        databases: &Databases,
        write: &mut impl FnMut(&[u8]),
    ) -> bool {
        let (spec, is_small) = (command.command, args.len() <= args_max);
        let is_plain = matches!(spec.run, Run::Write(_));
        match (command.single_key, spec.name) {
            (Some(at), _) if is_plain && is_small => write(args.at(at)),
            (Some(at), ASSEMBLE) => write(args.at(at)),
            (_, UPLOAD | DISCARD | PUBLISH) => {}
            (_, name) if is_plain && is_small && names_its_keys(spec.spread, name) => {
                for_each_key(spec, args, |at, _| write(args.at(at)));
            }
            (_, "EVAL" | "RF.EVAL") if is_small && self.is_confined(args, databases) => {
                for_each_key(spec, args, |at, _| write(args.at(at)));
            }
            (_, "RF.EXEC" | "RF.EXECFREE") if is_small => {
                return Items::new(*args).all(|item| match item.command() {
                    Some((_, within, args)) => {
                        matches!(within.command.run, Run::Read(_))
                            || self.visit(within, &args, args_max, databases, write)
                    }
                    None => !matches!(item, Item::Command { .. }),
                });
            }
            _ => return is_session_command(command),
        }
        true
    }

    /// Whether a script can change only its declared keys. Reading its text takes longer than running it.
    fn is_confined(&mut self, call: &Args, databases: &Databases) -> bool {
        // Its text is in an entry that is not applied yet.
        if script_digest(call).is_some_and(|it| databases.code(it).is_none()) {
            return false;
        }
        let text = databases.keyspace(0).hash(call.get(1).unwrap_or_default());
        let known = &mut self.scripts[text as usize % SCRIPTS];
        if known.0 != text {
            let whole = with_script(call, databases);
            *known = (
                text,
                is_confined_to_its_keys(&whole.as_ref().map_or(*call, |it| it.as_args())),
            );
        }
        known.1
    }
}

/// Whether a write of several keys changes only the keys among its arguments, whatever its options.
fn names_its_keys(spread: Spread, name: &str) -> bool {
    const FIXED_KEYS: [&str; 20] = [
        "RF.EVICT",
        "RENAME",
        "RENAMENX",
        "COPY",
        "MSETNX",
        "SMOVE",
        "LMOVE",
        "LMOVEM",
        "BLMOVE",
        "RPOPLPUSH",
        "BRPOPLPUSH",
        "BLPOP",
        "BRPOP",
        "BZPOPMIN",
        "BZPOPMAX",
        "SUNIONSTORE",
        "SINTERSTORE",
        "SDIFFSTORE",
        "ZRANGESTORE",
        "PFMERGE",
    ];
    matches!(spread, Spread::ByKey(_)) || FIXED_KEYS.contains(&name)
}
