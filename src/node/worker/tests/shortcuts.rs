//! The shortcuts must not be observable: the same commands give the same replies and the same
//! data with and without them.

use ringfort_store::Rng;

use crate::metrics::paths::Path;
use crate::testing::{settle, Alone, FakeClient};
use crate::Worker;

/// `$k` stands for a key, `$n` for a small number.
const COMMANDS: &str = "SET $k $n|SET $k $n NX|SETNX $k $n|INCR $k|APPEND $k $n|GET $k|STRLEN $k|\
    TYPE $k|GETDEL $k|RPUSH $k $n|LPOP $k|LPOP $k x|LRANGE $k 0 -1|SADD $k $n|SREM $k $n|\
    HSETNX $k $n 1|HDEL $k $n|DEL $k|DEL $k $k $k|UNLINK $k $k|MGET $k $k $k|EXISTS $k $k|\
    MSET $k $n $k $n|SINTERCARD 2 $k $k|SDIFF $k $k|LCS $k $k|RENAME $k $k|COPY $k $k REPLACE|\
    OBJECT ENCODING $k";

fn random_command(rng: &mut Rng) -> String {
    let commands: Vec<&str> = COMMANDS.split('|').collect();
    let words = commands[rng.below(commands.len())].split(' ');
    let fill = |word| match word {
        "$k" => format!("key:{}", rng.below(12)),
        "$n" => rng.below(4).to_string(),
        word => word.to_string(),
    };
    words.map(fill).collect::<Vec<_>>().join(" ")
}

/// Runs a pipeline as a connection does, and returns its replies.
fn run(worker: &mut Worker, client: &mut FakeClient, mut lines: &[&str]) -> String {
    while !lines.is_empty() {
        lines = &lines[client.send_part(worker, lines).0..];
        settle(worker);
    }
    client.heard(worker)
}

/// The replies to random pipelines, ending with a digest of the data, and the shortcuts that were taken.
fn play(
    start: fn(&std::path::Path, &str) -> Alone,
    seed: u64,
    has_shortcuts: bool,
) -> (Vec<(String, String)>, Vec<Path>) {
    let (dir, mut rng) = (tempfile::tempdir().unwrap(), Rng::new(seed));
    let mut alone = start(dir.path(), "none");
    let worker = &mut alone.worker;
    Path::shortcuts().for_each(|it| worker.cx.shared.shortcuts.set(it, has_shortcuts));
    let mut client = FakeClient::of(worker);
    let mut pipeline = || {
        (0..=rng.below(4))
            .map(|_| random_command(&mut rng))
            .collect()
    };
    let pipelines = (0..600).map(|_| pipeline());
    let replies = pipelines.chain([vec!["DEBUG DIGEST".to_string()]]);
    let replies = replies.map(|lines: Vec<String>| {
        let lines: Vec<&str> = lines.iter().map(String::as_str).collect();
        (lines.join("; "), run(worker, &mut client, &lines))
    });
    let replies = replies.collect();
    let taken = Path::shortcuts().filter(|it| worker.cx.shared.stats.path_count(*it) > 0);
    let played = (replies, taken.collect());
    alone.stop();
    played
}

#[test]
#[ignore = "slow"]
fn shortcuts_give_the_replies_and_the_data_of_the_general_paths() {
    let starts: [fn(&std::path::Path, &str) -> Alone; 2] = [Alone::start, Alone::with_two_groups];
    let between_groups = [None, Some(Path::Optimistic)];
    for ((start, further), seed) in
        (starts.into_iter().zip(between_groups)).flat_map(|it| (1..=4).map(move |seed| (it, seed)))
    {
        let (fast, with) = play(start, seed, true);
        let (general, without) = play(start, seed, false);
        for (fast, general) in fast.iter().zip(&general) {
            assert_eq!(fast, general, "seed {seed}");
        }
        let taken = [Path::LocalRead, Path::LocalKeys, Path::NoOpWrite];
        assert_eq!(with, Vec::from_iter(taken.into_iter().chain(further)));
        assert_eq!(without, []);
    }
}
