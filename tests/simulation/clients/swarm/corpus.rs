//! Sample calls of every command on keys, read from the conformance files. Those must call each
//! command of the table, so a new command is drawn without a change here.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::OnceLock;

use ringfort::commands::testing::TestGroup;
use ringfort::commands::{for_each_key, registry, Flags, Registered, Run};
use ringfort::protocol::{Args, OwnedArgs, Parsed, RequestParser};

/// A call that builds a larger value or reply on an empty database would slow a run down.
const BYTES_MAX: usize = 16 << 10;
/// The commands that pick elements at random return as many as they are asked for.
const RANDOM_COUNT_DIGITS_MAX: usize = 3;

/// Parts of the errors that a valid call gets on an empty database.
const MISSING_DATA: [&str; 4] = ["no such", "exist", "NOGROUP", "not found"];

/// One call. The workload replaces its keys.
#[derive(Clone)]
pub struct Sample {
    pub command: &'static Registered,
    pub words: Vec<String>,
    /// The positions of the keys.
    pub keys: Vec<usize>,
    /// It fails for a reason other than missing data, so it reaches little.
    pub is_invalid: bool,
}

impl Sample {
    fn parse(line: &str) -> Option<Self> {
        let (mut input, mut spans) = (format!("{line}\n").into_bytes(), Vec::new());
        let parsed = RequestParser::default().parse(&mut input, &mut spans);
        if !matches!(parsed, Parsed::Command { .. }) {
            return None;
        }
        let args = Args::new(&input, &spans);
        let command = registry().resolve(&args).ok().filter(|it| is_on_keys(it))?;
        let words = args.from(0).map(|it| String::from_utf8(it.to_vec()).ok());
        let mut sample = Self {
            command,
            words: words.collect::<Option<_>>()?,
            keys: Vec::new(),
            is_invalid: false,
        };
        for_each_key(command.command, &args, |at, _| sample.keys.push(at));
        let is_long = |it: &String| it.parse::<i64>().is_ok() && it.len() > RANDOM_COUNT_DIGITS_MAX;
        let is_many = command.command.name.contains("RAND") && sample.words.iter().any(is_long);
        (!sample.keys.is_empty() && !sample.has_option("DB") && !is_many).then_some(sample)
    }

    /// Runs it on an empty database. `None` if the result is too large.
    fn tried(&self) -> Option<Self> {
        let (mut sample, args) = (self.clone(), OwnedArgs::new(&self.words));
        let mut shard = TestGroup::new();
        let (empty, reply) = (shard.databases.bytes(), shard.raw(&args.as_args()));
        let error = reply.strip_prefix(b"-").map(String::from_utf8_lossy);
        let lacks_data = |error: &str| MISSING_DATA.iter().any(|it| error.contains(it));
        sample.is_invalid = error.is_some_and(|it| !lacks_data(&it));
        (reply.len() + shard.databases.bytes() <= empty + BYTES_MAX).then_some(sample)
    }

    pub fn may_block(&self) -> bool {
        let has_timeout = self.command.command.name.starts_with('B') || self.has_option("BLOCK");
        self.command.may_wait && has_timeout
    }

    pub fn has_option(&self, option: &str) -> bool {
        self.words.iter().any(|it| it.eq_ignore_ascii_case(option))
    }
}

/// The calls of one command.
pub struct Samples {
    pub command: &'static Registered,
    parsed: Vec<Sample>,
    /// Made on demand, because a run draws few commands.
    tried: OnceLock<Vec<Sample>>,
}

impl Samples {
    pub fn get(&self) -> &[Sample] {
        (self.tried).get_or_init(|| self.parsed.iter().filter_map(Sample::tried).collect())
    }
}

fn is_on_keys(command: &Registered) -> bool {
    let spec = command.command;
    matches!(spec.run, Run::Read(_) | Run::Write(_) | Run::Databases(_))
        && !spec.flags.has(Flags::INTERNAL)
        && !spec.keys.is_empty()
        && !spec.is_scripting()
        && !NOT_DRAWN.iter().any(|it| names(it.1, command))
}

/// Whether a list has a command, or the command of which it is a subcommand.
pub fn names(list: &str, command: &Registered) -> bool {
    let parent = command.full_name.split('|').next().unwrap_or_default();
    let is_it = |name: &str| {
        [&command.full_name, parent]
            .iter()
            .any(|it| it.eq_ignore_ascii_case(name))
    };
    list.split(' ').any(is_it)
}

/// The samples of each command, by its name.
pub fn corpus() -> &'static BTreeMap<&'static str, Samples> {
    static CORPUS: OnceLock<BTreeMap<&str, Samples>> = OnceLock::new();
    CORPUS.get_or_init(|| {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/conformance");
        let entries = |dir: &Path| std::fs::read_dir(dir).into_iter().flatten().flatten();
        let files = entries(&root).flat_map(|family| entries(&family.path()));
        let texts = files.map(|it| std::fs::read_to_string(it.path()).expect("a conformance file"));
        let texts: Vec<String> = texts.collect();
        let lines = texts.iter().flat_map(|text| text.lines());
        let calls: BTreeSet<&str> = lines.filter_map(|it| it.strip_prefix("> ")).collect();
        let mut corpus = BTreeMap::new();
        for sample in calls.into_iter().filter_map(Sample::parse) {
            let name = sample.command.full_name.as_str();
            let samples = corpus.entry(name).or_insert_with(|| Samples {
                command: sample.command,
                parsed: Vec::new(),
                tried: OnceLock::new(),
            });
            samples.parsed.push(sample);
        }
        corpus
    })
}

/// Whether the swarm draws a command, which it does on every route.
pub fn is_in_swarm(command: &Registered) -> bool {
    (corpus().get(&*command.full_name)).is_some_and(|it| !it.get().is_empty())
}

/// The reason, and the commands to which it applies.
const NOT_DRAWN: &[(&str, &str)] = &[
    (
        "it is a way to send the drawn commands, or another workload checks it",
        "multi exec discard watch eval evalsha fcall eval_ro evalsha_ro fcall_ro \
         select auth move migrate swapdb flushdb flushall scan dbsize ft.create ft.dropindex ft.search ft.aggregate ft.cursor \
         ft.info ft._list ft.alter ft.aliasadd ft.aliasupdate ft.aliasdel ft.hybrid ft.tagvals",
    ),
    (
        "it is added to the transactions of all workloads",
        "keys randomkey unwatch script function wait waitaof",
    ),
    ("it is for diagnosis only", "debug pfselftest"),
];

#[test]
fn every_command_is_drawn_or_has_a_reason_not_to_be() {
    use ringfort::commands::CommandFamily::{Cluster, Connection, PubSub, Server};
    let is_missing = |it: &&&Registered| {
        // Their replies describe a node, so the reference cannot predict them.
        let is_about_the_node = [Connection, Server, Cluster, PubSub].contains(&it.command.family);
        let is_public = !it.command.flags.has(Flags::INTERNAL);
        let has_data =
            !matches!(it.command.run, Run::Container) && !it.full_name.ends_with("|help");
        let is_listed = NOT_DRAWN.iter().any(|listed| names(listed.1, it));
        is_public && has_data && !is_about_the_node && !is_listed && !is_in_swarm(it)
    };
    let missing = registry().by_id.iter().filter(is_missing);
    let missing: Vec<&str> = missing.map(|it| &*it.full_name).collect();
    assert!(
        missing.is_empty(),
        "call these in a conformance file, or list them: {missing:?}"
    );
}
