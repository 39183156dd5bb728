//! An endless script must soon stop for its verdict, whatever it repeats. Until then it cannot be killed, and every replica runs it.

use std::time::Duration;

use ringfort::commands::scripting::supervised::{supervise, Ending, Runner};
use ringfort::commands::testing::TestGroup;
use ringfort::commands::{for_each_key, KeyFlags};
use ringfort::protocol::OwnedArgs;

use super::corpus::{corpus, Sample};

/// What a script may have stored and spent when it stops.
const BYTES_MAX: usize = 64 << 20;
const CPU_TIME_MAX: Duration = Duration::from_secs(1);
/// Of each command, spread over its samples.
const SAMPLES_MAX: usize = 12;

/// How a value of each type gets its element `i`, which contains `text`.
const TYPES: [(&str, &str); 10] = [
    ("string", "'append', key, text"),
    ("list", "'rpush', key, text"),
    ("hash", "'hset', key, i, text"),
    ("set", "'sadd', key, i .. text"),
    ("zset", "'zadd', key, i, i .. text"),
    ("stream", "'xadd', key, i, 'f', text"),
    ("array", "'arset', key, i, text"),
    (
        "json",
        "'json.set', key, i == 1 and '$' or '$.f' .. i, cjson.encode{a = text}",
    ),
    ("bloom", "'bf.add', key, i .. text"),
    ("vectors", "'vadd', key, 'values', 2, i, 1, i .. text"),
];
/// The number of elements, and their length.
const SHAPES: [(usize, usize); 3] = [(3, 5), (10_000, 5), (3, 100_000)];

fn cpu_time() -> Duration {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

/// The growth of the data and the CPU time.
fn cost_of(group: &mut TestGroup, run: impl FnOnce(&mut TestGroup)) -> (usize, Duration) {
    let (bytes, began) = (group.databases.bytes(), cpu_time());
    run(group);
    let took = cpu_time() - began;
    (group.databases.bytes().saturating_sub(bytes), took)
}

/// Runs a script as a follower does, and undoes it. Returns the fault, if it is too costly.
fn check_loop(group: &mut TestGroup, script: &str, words: &[String]) -> Option<String> {
    let args = ["EVAL", script, "0"].into_iter();
    let args = OwnedArgs::new(args.chain(words.iter().map(String::as_str)));
    let (bytes, took) = cost_of(group, |group| {
        let (reply, ending) = supervise(Runner::Replica, || group.raw(&args.as_args()));
        let reply = String::from_utf8_lossy(&reply);
        assert_eq!(ending, Ending::Stopped(String::new()), "{script}: {reply}");
    });
    if let Some(mut undo) = group.databases.end_undo() {
        group.databases.undo(&mut undo);
    }
    (bytes > BYTES_MAX || took > CPU_TIME_MAX)
        .then(|| format!("{} MB, {took:.1?}: {script} {words:.40?}", bytes >> 20))
}

/// A sample on a value. The keys that it writes are new ones for each call, or copies of the value.
#[derive(Clone, Copy)]
struct Trial<'a> {
    sample: &'a Sample,
    source: &'a str,
    writes_new_keys: bool,
}

impl Trial<'_> {
    /// Creates its keys. Returns its arguments, and the positions of the new keys.
    fn prepare(&self, group: &mut TestGroup) -> (Vec<String>, Vec<usize>) {
        let (mut words, mut new) = (self.sample.words.clone(), Vec::new());
        let args = OwnedArgs::new(&words);
        for_each_key(self.sample.command.command, &args.as_args(), |at, flags| {
            words[at] = format!("key{at}");
            let is_source = flags.has(KeyFlags::DELETE) || !flags.writes();
            match self.writes_new_keys && !is_source {
                true => (new.push(at), group.run_args(["DEL", &words[at]])),
                false => (
                    (),
                    group.run_args(["COPY", self.source, &words[at], "REPLACE"]),
                ),
            };
        });
        (words, new)
    }

    /// The cost of one call, after the one that unshares the copies. `None` if the value has another type.
    fn cost(&self, group: &mut TestGroup) -> Option<(usize, Duration)> {
        let (words, new) = self.prepare(group);
        (!group.run_args(&words).starts_with("-WRONGTYPE")).then_some(())?;
        new.iter()
            .for_each(|at| _ = group.run_args(["DEL", &words[*at]]));
        let args = OwnedArgs::new(&words);
        Some(cost_of(group, |group| _ = group.raw(&args.as_args())))
    }

    fn check(&self, group: &mut TestGroup) -> Option<String> {
        let (words, new) = self.prepare(group);
        let renamed = String::from_iter(
            new.iter()
                .map(|at| format!("ARGV[{}] = i .. '.{at}' ", at + 1)),
        );
        let script = format!("for i = 1, 1e9 do {renamed} redis.pcall(unpack(ARGV)) end");
        check_loop(group, &script, &words).map(|it| format!("{it} on {}", self.source))
    }
}

/// Regression: a loop over COPY filled every replica, because each handler counted its own work.
#[test]
fn a_loop_over_any_command_stops_early_on_small_and_large_values() {
    let (mut group, mut sources, mut faults) = (TestGroup::new(), Vec::new(), Vec::new());
    for ((name, add), (count, bytes)) in TYPES.iter().flat_map(|it| SHAPES.map(|shape| (it, shape)))
    {
        let key = format!("{name} of {count} x {bytes}");
        let fill = format!("local key, text = KEYS[1], string.rep('x', {bytes}) for i = 1, {count} do redis.call({add}) end return 1");
        assert_eq!(group.run_args(["EVAL", &fill, "1", &key]), ":1", "{key}");
        sources.push(key);
    }
    for samples in corpus().values() {
        let valid = Vec::from_iter(samples.get().iter().filter(|it| !it.is_invalid));
        let mut costs = Vec::new();
        for sample in valid
            .iter()
            .step_by(valid.len().div_ceil(SAMPLES_MAX).max(1))
        {
            for (source, writes_new_keys) in sources.iter().flat_map(|it| [(it, false), (it, true)])
            {
                let trial = Trial {
                    sample,
                    source,
                    writes_new_keys,
                };
                costs.extend(trial.cost(&mut group).map(|cost| (cost, trial)));
            }
        }
        let largest = costs
            .iter()
            .filter(|it| it.0 .0 > 0)
            .max_by_key(|it| it.0 .0);
        let slowest = costs.iter().max_by_key(|it| it.0 .1);
        faults.extend(
            largest
                .into_iter()
                .chain(slowest)
                .filter_map(|it| it.1.check(&mut group)),
        );
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

/// Regression: `next` passed 100,000 empty slots as one instruction, so SCRIPT KILL was ignored for half a minute.
#[test]
fn a_loop_over_a_slow_step_stops_early() {
    let emptied =
        "local t = {} for i = 1, 1e5 do t[KEY] = 1 end for i = 1, 1e5 do t[KEY] = nil end";
    let (array, hash) = (emptied.replace("KEY", "i"), emptied.replace("KEY", "-i"));
    let text = "local text = string.rep('x', 1e6)";
    let loops = [
        (&*array, "next(t)"),
        (&hash, "for _ in pairs(t) do end"),
        (&hash, "table.maxn(t)"),
        (&hash, "cjson.encode(t)"),
        (&hash, "cmsgpack.pack(t)"),
        ("local function f(...) while true do select('#', ...) end end", "f(unpack({}, 1, 7000))"),
        ("local code = string.rep('do end ', 1e4)", "loadstring(code)"),
        ("", "pcall(error, 'x')"),
        ("", "string.format('%g', i / 3)"),
        (text, "text:byte(1, 7000)"),
        (text, "text:find('x+y')"),
        (text, "local _ = text < text"),
        ("redis.call('json.set', 'j', '$', '[1]')", "redis.call('json.set', 'j', '$..[?(@==1)]', cjson.encode{1, 1, string.rep('x', 500)})"),
        ("", "redis.call('bf.reserve', i, 1e-300, 1, 'expansion', 32768) redis.call('bf.madd', i, 1, 2)"),
        ("redis.call('hset', 'from', 1, string.rep('x', 1e6))", "redis.call('hset', i, 1, 1) redis.call('copy', 'from', i, 'replace') redis.call('hset', i, 2, 2)"),
    ];
    let faults = loops.iter().filter_map(|(before, step)| {
        let script = format!("{before} for i = 1, 1e9 do {step} end");
        check_loop(&mut TestGroup::new(), &script, &[])
    });
    let faults = Vec::from_iter(faults);
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}
