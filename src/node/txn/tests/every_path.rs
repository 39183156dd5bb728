//! Every command on keys gets the same reply and has the same effect on every path, in one group and
//! between two, with and without compression. A command is rewritten and repacked on these paths, which has stored compressed
//! bytes as a plain value, and has aborted the node.
//!
//! The calls are those of the conformance files. The reference is a single node that does not
//! compress, and runs one command at a time.

use std::collections::BTreeSet;
use std::path::Path;

use ringfort_cluster::GroupId;
use ringfort_commands::{for_each_key, registry, CommandFamily, Flags, Registered, Run, Spread};
use ringfort_protocol::replies::ReplyReader;
use ringfort_protocol::OwnedArgs;

use super::worker::start_two_phase;
use crate::multikey::gathered::named_keys;
use crate::request::invocation::{ClientCall, Invocation};
use crate::request::line::CommandLine;
use crate::request::plan::Plan;
use crate::request::rewrite::rewritten;
use crate::testing::{take_replies, Alone, FakeClient};
use crate::txn::batches::tests::finish;
use ringfort_commands::transactions::on_copies::may_read_more;

type Line = CommandLine<OwnedArgs>;

/// Repeatable calls of the commands that depend on time or randomness, or may block. Their calls in
/// the conformance files are left out.
const REPEATABLE: &str = "SETEX s 9000 v; PSETEX t 9000000 v; EXPIRE s 9000; PEXPIRE s 9000000; \
    EXPIREAT s 4000000000; PEXPIREAT t 4000000000000; EXPIRETIME s; PEXPIRETIME t; PERSIST s; TTL s; PTTL s; \
    HSET h f v; HEXPIRE h 9000 FIELDS 1 f; HPEXPIRE h 9000000 FIELDS 1 f; \
    HEXPIREAT h 4000000000 FIELDS 1 f; HPEXPIREAT h 4000000000000 FIELDS 1 f; HEXPIRETIME h FIELDS 1 f; \
    HPEXPIRETIME h FIELDS 1 f; HPERSIST h FIELDS 1 f; HTTL h FIELDS 1 f; HPTTL h FIELDS 1 f; \
    HRANDFIELD h; HSCAN h 0; SADD e m; SRANDMEMBER e; SSCAN e 0; SPOP e; \
    ZADD z 1 a; ZRANDMEMBER z; ZSCAN z 0; ZADD z 2 b 3 c; BZPOPMIN z y 0; BZPOPMAX z 0; \
    BZMPOP 0 2 y z MIN; RPUSH l 1 2 3 4 5; BLPOP m l 0; BRPOP l 0; BLMOVE l m LEFT LEFT 0; \
    BRPOPLPUSH l a 0; BLMPOP 0 2 n l LEFT; VADD w VALUES 2 1 0 a; VRANDMEMBER w; VINFO none; \
    VLINKS none a; DUMP s; XADD x 1-1 f v; XGROUP CREATE x g 0; \
    XREADGROUP GROUP g c STREAMS x >; XPENDING x g; XCLAIM x g d 0 1-1; XAUTOCLAIM x g c 0 0; \
    XINFO GROUPS x; XINFO STREAM none; XINFO CONSUMERS none g; OBJECT ENCODING l; \
    OBJECT FREQ none; OBJECT IDLETIME none; OBJECT REFCOUNT none; MEMORY USAGE none; \
    JSON.DEBUG MEMORY none; RESTORE r 0 damaged; RESTORE-ASKING r 0 damaged";
/// The commands in it that only prepare the data. Their other calls are repeatable too.
const SETUP: &str = "HSET SADD ZADD RPUSH VADD XADD XGROUP XREADGROUP PERSIST";
/// Options that make any call depend on time, or block.
const TIMED_OPTIONS: [&str; 8] = [
    "EX",
    "PX",
    "EXAT",
    "PXAT",
    "*",
    "BLOCK",
    "CLAIM",
    "IDMP-DURATION",
];
/// A deferred pipeline has this many calls.
const PIPELINE_CALLS: usize = 7;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Route {
    Alone,
    /// Alone, but after a write for which it has to wait.
    Deferred,
    /// With the next calls, in one transaction.
    Batched,
    Delegated,
    InMulti,
    InScript,
    /// The script declares no key, so neither does the transaction.
    InScriptInMulti,
}

fn is_on_keys(command: &Registered) -> bool {
    let spec = command.command;
    let is_public = !spec.flags.has(Flags::INTERNAL);
    is_public && command.runs_on_groups && !spec.keys.is_empty() && !spec.is_scripting()
}

fn repeatable_calls() -> Vec<Line> {
    let calls = REPEATABLE
        .split("; ")
        .map(|it| OwnedArgs::new(it.split(' ')));
    calls.map(CommandLine::of).collect()
}

/// The lists of calls, each of which starts on empty databases.
fn scenarios() -> Vec<Vec<Line>> {
    let repeatable = repeatable_calls();
    let names = repeatable.iter().map(|it| it.args.as_args().at(0));
    let is_setup = |name: &&[u8]| SETUP.split(' ').any(|it| it.as_bytes() == *name);
    let left_out: BTreeSet<Vec<u8>> = names.filter(|it| !is_setup(it)).map(Vec::from).collect();
    let parse = |line: &str| {
        let words: Vec<&str> = line.strip_prefix("> ")?.split_whitespace().collect();
        let is_timed = |word: &&str| TIMED_OPTIONS.contains(&&*word.to_uppercase());
        let is_left_out = left_out.contains(words.first()?.to_uppercase().as_bytes());
        let call = CommandLine::resolve(OwnedArgs::new(words.iter().map(|it| unquoted(it))))?;
        let is_known = is_on_keys(call.command);
        (is_known && !is_left_out && !words.iter().any(is_timed)).then_some(call)
    };
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/conformance");
    let entries = |dir: &Path| std::fs::read_dir(dir).into_iter().flatten().flatten();
    let files = entries(&root).flat_map(|family| entries(&family.path()));
    let files: BTreeSet<_> = files.map(|file| file.path()).collect();
    let texts = files.iter().map(|it| std::fs::read_to_string(it).unwrap());
    let calls = texts.map(|text| text.lines().filter_map(parse).collect());
    calls.chain([repeatable_calls()]).collect()
}

fn unquoted(word: &str) -> String {
    word.trim_matches(['"', '\'']).replace("\\\"", "\"")
}

/// Makes the first value of every other call that sets strings long enough to be compressed.
fn lengthen(calls: Vec<Line>) -> Vec<Line> {
    let lengthened = |(number, call): (usize, Line)| {
        let (spec, args, mut first) = (call.command.command, call.args.as_args(), None);
        for_each_key(spec, &args, |at, _| _ = first.get_or_insert(at));
        let sets = spec.family == CommandFamily::String && spec.name.contains("SET");
        let value =
            first.map(|key| key + 1 + usize::from(spec.name.ends_with("SETEX") && key == 1));
        let word = |(at, word): (usize, &[u8])| match sets && Some(at) == value && number % 3 != 2 {
            true => [word, &b"long text ".repeat(20)].concat(),
            false => word.to_vec(),
        };
        CommandLine::of(OwnedArgs::new(args.from(0).enumerate().map(word)))
    };
    calls.into_iter().enumerate().map(lengthened).collect()
}

struct Node {
    alone: Alone,
    client: FakeClient,
    _dir: tempfile::TempDir,
}

impl Node {
    fn start(start: fn(&Path) -> Alone, settings: &[(&str, &str)]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut alone = start(dir.path());
        alone.worker.cx.shared.settings.set(settings).unwrap();
        alone.worker.take_up_changes();
        let client = FakeClient::of(&mut alone.worker);
        Self {
            alone,
            client,
            _dir: dir,
        }
    }

    fn send<'a>(&mut self, words: impl IntoIterator<Item = &'a [u8]>) {
        let text = |word| std::str::from_utf8(word).unwrap();
        let words: Vec<&str> = words.into_iter().map(text).collect();
        self.client.send(&mut self.alone.worker, &words);
        if self.client.has_to_wait() {
            finish(&mut self.alone.worker);
        }
    }

    fn send_text(&mut self, line: &str) {
        self.send(line.split(' ').map(str::as_bytes));
    }

    fn send_in_script(&mut self, call: &Line) {
        let script = [&b"EVAL"[..], b"return redis.pcall(unpack(ARGV))", b"0"];
        self.send(script.into_iter().chain(call.args.as_args().from(0)));
    }

    fn delegate(&mut self, call: &Line) {
        let (worker, client) = (&mut self.alone.worker, &self.client);
        let form = rewritten(&worker.cx.live, &Default::default(), &call.borrowed());
        let mut args = form.as_ref().unwrap_or(call).args.clone();
        args.extend_front(["RF.DELEGATE"]);
        let call = ClientCall::of(&client.session, &client.conn, args.as_args());
        worker.execute(&call, Plan::Group(GroupId(0)));
    }

    /// The replies since the last call.
    fn replies(&mut self) -> Vec<String> {
        finish(&mut self.alone.worker);
        let bytes = take_replies(self.alone.worker.cx.io.outbox(&self.client.conn));
        let mut reader = ReplyReader::new(&bytes);
        let replies = std::iter::from_fn(|| reader.value());
        replies.map(|it| it.escape_ascii().to_string()).collect()
    }

    /// Runs calls, and returns the reply to each.
    fn run(&mut self, route: Route, calls: &[Line]) -> Vec<String> {
        self.send_text("FLUSHALL");
        assert_eq!(self.replies(), ["+OK\\r\\n"]);
        let (mut replies, mut pending) = (Vec::new(), 0);
        for call in calls {
            let (spec, args) = (call.command.command, call.args.as_args());
            // The connection would finish these itself, or run them after all earlier replies.
            let is_special = call.command.may_wait
                || named_keys(&Invocation::internal(args, 0)).is_empty()
                || may_read_more(call.command, &args)
                || spec.spread == Spread::EachStream
                || !matches!(spec.run, Run::Read(_) | Run::Write(_) | Run::Databases(_));
            if pending > 0 && (is_special || pending == PIPELINE_CALLS) {
                replies.extend(self.replies().split_off(1));
                pending = 0;
            }
            match route {
                Route::Deferred | Route::Batched if !is_special => {
                    if pending == 0 {
                        self.send_text("SET earlier write");
                    }
                    self.send(args.from(0));
                    pending += if route == Route::Batched {
                        1
                    } else {
                        PIPELINE_CALLS
                    };
                    continue;
                }
                Route::Delegated if !is_special => self.delegate(call),
                Route::InMulti if !may_read_more(call.command, &args) => {
                    self.send_text("MULTI");
                    self.send(args.from(0));
                    self.send_text("EXEC");
                }
                Route::InScript => self.send_in_script(call),
                Route::InScriptInMulti => {
                    self.send_text("MULTI");
                    self.send_in_script(call);
                    self.send_text("EXEC");
                    let reply = self.replies().concat();
                    let inner = reply.strip_prefix("+OK\\r\\n+QUEUED\\r\\n*1\\r\\n");
                    replies.push(inner.unwrap_or(&reply).into());
                    continue;
                }
                _ => self.send(args.from(0)),
            }
            replies.push(self.replies().concat());
        }
        replies.extend(self.replies().into_iter().skip(1));
        replies
    }
}

/// The elements of large sets and hashes have no defined order. DEBUG OBJECT ends with clock readings.
fn comparable<'a>(call: &Line, reply: &'a str) -> Vec<&'a str> {
    let reply = reply.split_once(" lru:").map_or(reply, |it| it.0);
    let mut lines: Vec<&str> = reply.split("\\r\\n").collect();
    let spec = call.command.command;
    if matches!(spec.family, CommandFamily::Set | CommandFamily::Hash) {
        lines.sort_unstable();
    }
    lines
}

/// One group that counts as replicated.
fn start_one_group(dir: &Path) -> Alone {
    let mut alone = Alone::start(dir, "everysec");
    alone.worker.cx.turn.is_distributed = true;
    (alone.worker.cx.shared.leadership).set_alone(GroupId(0), false);
    alone
}

fn compare_with_a_single_node(route: Route) {
    let mut reference = Node::start(|dir| Alone::start(dir, "none"), &[]);
    let is_deferred = matches!(route, Route::Deferred | Route::Batched);
    let ways = [
        (start_two_phase as fn(&Path) -> Alone, "two groups", "no"),
        (start_two_phase, "two groups", "yes"),
        (start_one_group, "one group", "no"),
        (start_one_group, "one group", "yes"),
    ];
    let mut nodes = ways.map(|(start, _, compression)| {
        let settings = [
            ("value-compression", compression),
            ("value-compression-min-bytes", "64"),
            (
                "pipeline-order",
                if is_deferred { "strict" } else { "default" },
            ),
        ];
        Node::start(start, &settings)
    });
    let reference_route = match route {
        Route::InMulti | Route::InScript => route,
        Route::InScriptInMulti => Route::InScript,
        _ => Route::Alone,
    };
    let (mut differences, mut has_compressed) = (Vec::new(), false);
    for calls in scenarios().into_iter().map(lengthen) {
        let expected = reference.run(reference_route, &calls);
        for ((_, groups, compresses), node) in ways.iter().zip(&mut nodes) {
            let found = node.run(route, &calls);
            let mut all = calls.iter().zip(found.iter().zip(&expected));
            let differing = all.find(|(call, (a, b))| comparable(call, a) != comparable(call, b));
            if let Some((call, (found, expected))) = differing {
                let words = call.args.as_args().from(0).map(String::from_utf8_lossy);
                let call = words.collect::<Vec<_>>().join(" ");
                differences.push(format!(
                    "{groups}, compression {compresses}: {call}: {found}, not {expected}"
                ));
            }
            assert_eq!(found.len(), calls.len(), "{differences:#?}");
        }
        let cx = &nodes[1].alone.worker.cx;
        has_compressed |= (calls.iter()).any(|it| {
            rewritten(&cx.live, &Default::default(), &it.borrowed())
                .is_some_and(|it| it.command.is_write)
        });
    }
    assert!(
        differences.is_empty() && has_compressed,
        "{route:?}: {differences:#?}"
    );
}

#[test]
fn every_command_on_keys_is_called() {
    let called: BTreeSet<usize> = scenarios()
        .iter()
        .flatten()
        .map(|it| it.command.id)
        .collect();
    let all = registry().by_id.iter().filter(|it| is_on_keys(it));
    let missing = all.filter(|it| !called.contains(&it.id));
    let missing: Vec<&str> = missing.map(|it| &*it.full_name).collect();
    assert!(
        missing.is_empty(),
        "add a call of {missing:?} to REPEATABLE"
    );
}

#[test]
#[ignore = "slow"]
fn commands_agree_when_they_run_alone() {
    compare_with_a_single_node(Route::Alone);
}

#[test]
#[ignore = "slow"]
fn commands_agree_when_they_are_deferred() {
    compare_with_a_single_node(Route::Deferred);
}

#[test]
#[ignore = "slow"]
fn commands_agree_in_batches() {
    compare_with_a_single_node(Route::Batched);
}

#[test]
#[ignore = "slow"]
fn commands_agree_when_they_are_delegated() {
    compare_with_a_single_node(Route::Delegated);
}

#[test]
#[ignore = "slow"]
fn commands_agree_in_multi() {
    compare_with_a_single_node(Route::InMulti);
}

#[test]
#[ignore = "slow"]
fn commands_agree_in_scripts() {
    compare_with_a_single_node(Route::InScript);
}

#[test]
#[ignore = "slow"]
fn commands_agree_in_scripts_in_multi() {
    compare_with_a_single_node(Route::InScriptInMulti);
}
