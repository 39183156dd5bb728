//! Fuzzes the Forward link: no frame from another node, of whatever version and however corrupt,
//! may crash this one.

use ringfort_cluster::{GroupId, NodeId};

use ringfort_commands::{registry, Registered};
use ringfort_protocol::{OwnedArgs, Proto};
use ringfort_store::Rng;

use crate::forward::wire::{
    put_command, put_notifications, put_reply, put_unblock, ForwardOutcome, Head, Notification,
    Unblock,
};
use crate::notify::wire::NotifyRecord;
use crate::peer::PeerWorker;
use crate::testing::Alone;
use crate::UnblockReason;

const FROM: PeerWorker = PeerWorker {
    node: NodeId(7),
    worker: 0,
};

/// The vocabulary of arguments: keys of several types, numbers, options, IDs, scripts and the empty
/// string. No number is large enough to make a valid command slow.
const WORDS: &str = " s l h z t x 0 1 -1 2 3 15 16 0.5 * ? = - + (1 [a -inf inf nan 0-0 1,2 #1 u8 i64 u64 \r\n \
    9223372036854775807 -9223372036854775808 99999999999999999999 GET SET DEL EX PX NX XX COUNT MATCH LEFT RIGHT BEFORE STORE BY ALPHA DESC LIMIT \
    WITHSCORES WITHVALUES WEIGHTS AGGREGATE SUM MIN REV BYSCORE BYLEX AND NOT OVERFLOW SAT REPLACE ASYNC TRY WAIT RF.EXEC \
    transaction_0001 transaction_0002 return{1,'a'} return(redis.call('GET',KEYS[1]))";

/// RINGFORT_FORWARD_SEED overrides the fixed seed.
fn rng() -> Rng {
    let seed = std::env::var("RINGFORT_FORWARD_SEED").ok();
    Rng::new(seed.and_then(|seed| seed.parse().ok()).unwrap_or(1))
}

/// Prints a frame if it makes the node panic.
struct PrintOnPanic(Vec<u8>);

impl Drop for PrintOnPanic {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("the frame was {:?}", String::from_utf8_lossy(&self.0));
        }
    }
}

fn word(rng: &mut Rng) -> Vec<u8> {
    match rng.below(20) {
        0 => (0..rng.below(40)).map(|_| rng.next_u64() as u8).collect(),
        1 => registry().by_id[rng.below(registry().by_id.len())]
            .command
            .name
            .into(),
        _ => {
            let count = WORDS.split(' ').count();
            let word = WORDS.split(' ').nth(rng.below(count));
            word.unwrap_or_default().into()
        }
    }
}

/// A call of a command, usually with a valid number of arguments.
fn call(rng: &mut Rng, command: &Registered) -> OwnedArgs {
    let fits = |count: &usize| command.command.arity.allows(*count);
    let least = (1..12).find(fits).unwrap_or(1);
    let count = least + [0, 0, 1, 2, 5][rng.below(5)];
    let names = command.full_name.split('|').map(|name| match rng.below(8) {
        0 => name.as_bytes().to_vec(),
        _ => name.to_ascii_uppercase().into_bytes(),
    });
    let mut words: Vec<Vec<u8>> = names.collect();
    let is_effect = ["rf.prepare", "rf.commit"].contains(&&*command.full_name);
    if is_effect {
        words.extend([b"transaction_0001".to_vec(), b"1".to_vec()]);
    }
    if is_effect || command.command.keys_within.is_some() {
        (0..rng.below(3)).for_each(|_| words.extend(within(rng)));
    }
    while words.len() < count {
        words.push(word(rng));
    }
    OwnedArgs::new(words)
}

/// A nested call: a database, an argument count, and the arguments.
fn within(rng: &mut Rng) -> Vec<Vec<u8>> {
    let command = registry().by_id[rng.below(registry().by_id.len())];
    let args = call(rng, command);
    let args = args.as_args();
    let head = [rng.below(17), args.len()].map(|number| number.to_string().into_bytes());
    let words = args.from(0).map(<[u8]>::to_vec);
    head.into_iter().chain(words).collect()
}

fn head(rng: &mut Rng) -> Head {
    Head {
        restarted_at: Default::default(),
        request: rng.next_u64(),
        session: 0,
        round: rng.below(3) as u32,
        group: GroupId(rng.below(4) as u32),
        database: [0, 0, 0, 1, 15, 16, u16::MAX][rng.below(7)],
        proto: [Proto::Resp2, Proto::Resp3][rng.below(2)],
        untouched: rng.below(2) == 0,
        report_from: Default::default(),
        is_first: false,
    }
}

fn receive(node: &mut Alone, frame: Vec<u8>) {
    let frame = PrintOnPanic(frame);
    node.worker.cx.refresh_clock();
    crate::forward_link::on_frame(&mut node.worker, FROM, &frame.0);
    node.worker.flush();
}

fn node() -> (Alone, tempfile::TempDir) {
    let dir = tempfile::tempdir().expect("a directory");
    (Alone::with_two_groups(dir.path(), "none"), dir)
}

#[test]
#[ignore = "slow"]
fn any_call_of_any_command_is_answered_or_refused() {
    let mut rng = rng();
    let mut processed = 0;
    for _ in 0..20 {
        // Use a fresh node, or unfinished transactions would eventually lock all keys.
        let (mut node, _dir) = node();
        for command in registry().by_id.iter().cycle().take(2_000) {
            let mut frame = Vec::new();
            let args = call(&mut rng, command);
            put_command(&mut frame, &head(&mut rng), &args.as_args());
            receive(&mut node, frame);
        }
        processed += node.worker.cx.shared.stats.totals().commands_processed;
        node.stop();
    }
    assert!(processed > 1_000, "{processed}: many are run");
}

#[test]
fn damaged_frames_do_no_harm() {
    let (mut node, _dir) = node();
    let mut rng = rng();
    for _ in 0..20_000 {
        let mut frame = Vec::new();
        for _ in 0..rng.below(3) {
            let command = registry().by_id[rng.below(registry().by_id.len())];
            let args = call(&mut rng, command);
            put_command(&mut frame, &head(&mut rng), &args.as_args());
        }
        match rng.below(4) {
            0 => put_reply(
                &mut frame,
                rng.next_u64(),
                &ForwardOutcome::Reply(&word(&mut rng)),
            ),
            1 => put_unblock(
                &mut frame,
                Unblock::new(
                    rng.next_u64(),
                    GroupId(rng.below(5) as u32),
                    UnblockReason::Gone,
                ),
            ),
            2 => {
                put_notifications(&mut frame);
                for number in 0..3 {
                    NotifyRecord::Resync.put(&mut frame);
                    NotifyRecord::Barrier(number).put(&mut frame);
                    NotifyRecord::BarrierAck(rng.next_u64()).put(&mut frame);
                }
            }
            _ => frame.extend(word(&mut rng)),
        }
        for _ in 0..rng.below(4) {
            if !frame.is_empty() {
                let at = rng.below(frame.len());
                frame[at] = rng.next_u64() as u8;
            }
        }
        frame.truncate(frame.len() - rng.below(frame.len() / 4 + 1));
        receive(&mut node, frame);
    }
    node.stop();
}
