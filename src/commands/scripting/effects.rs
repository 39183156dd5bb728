//! Records the writes of a script that a leader applies, so that its followers can repeat them without running Lua
//! (docs/design/scripts.md, "A script runs once").
//!
//! ```text
//! effects   write ...
//! write     database u16 | RESP3 u8 | seed u64 | count u16 | count x ( length u32 | bytes )
//! ```
//!
//! Numbers are little-endian.

use std::cell::RefCell;
use std::ops::Range;

use ringfort_protocol::{Args, Proto, Reply, Span};
use ringfort_store::Databases;
use smallvec::SmallVec;

use crate::{registry, run_on, Call, Registered};

thread_local! {
    /// `None` unless the running script is being recorded.
    static RECORDED: RefCell<Option<Vec<u8>>> = const { RefCell::new(None) };
}

/// The size up to which the effects of a script that has run this many instructions are worth sending. A script that
/// mostly writes reaches it early, so that its followers can still run it at the same time as their leader.
fn bytes_max(instructions: usize) -> usize {
    ((16 << 10) + instructions.min(1 << 20) + instructions / 16).min(4 << 20)
}

/// Runs a script with `run`. Returns its effects, unless running it again is cheaper.
pub fn record(run: impl FnOnce()) -> Option<Vec<u8>> {
    RECORDED.set(Some(Vec::with_capacity(512)));
    run();
    RECORDED.take()
}

pub(super) fn is_recording() -> bool {
    RECORDED.with_borrow(Option::is_some)
}

/// Adds a write that the script is about to make. One that fails counts too, because it may remove an expired key.
pub(super) fn note_write(call: &Call, instructions: usize) {
    RECORDED.with_borrow_mut(|recorded| {
        recorded.take_if(|it| {
            call.len() > u16::MAX.into()
                || it.len() + call.args.payload_bytes() > bytes_max(instructions)
        });
        let Some(out) = recorded else {
            return;
        };
        out.extend(call.database.to_le_bytes());
        out.push((call.proto == Proto::Resp3).into());
        out.extend(call.seed.to_le_bytes());
        out.extend((call.len() as u16).to_le_bytes());
        for arg in call.args.from(0) {
            out.extend((arg.len() as u32).to_le_bytes());
            out.extend_from_slice(arg);
        }
    });
}

struct Write {
    command: &'static Registered,
    database: u16,
    proto: Proto,
    seed: u64,
    /// Its part of the spans of all writes.
    args: Range<usize>,
}

type Spans = SmallVec<[Span; 64]>;

/// Makes the writes that were recorded for the call `script`. Returns false, having changed nothing, if they are malformed.
pub fn apply(
    effects: &[u8],
    databases: &mut Databases,
    script: &Call,
    unread: &mut Vec<u8>,
) -> bool {
    let (mut writes, mut spans, mut at) = (SmallVec::<[Write; 16]>::new(), Spans::new(), 0);
    while at < effects.len() {
        match read_write(effects, &mut at, &mut spans) {
            Some(write) if usize::from(write.database) < databases.count() => writes.push(write),
            _ => return false,
        }
    }
    for write in &writes {
        let call = Call {
            args: Args::new(effects, &spans[write.args.clone()]),
            database: write.database,
            proto: write.proto,
            seed: write.seed,
            ..*script
        };
        unread.clear();
        // If it fails, it has failed on the leader too.
        let _ = run_on(
            databases,
            write.command,
            &call,
            &mut Reply::unread(unread, call.proto),
        );
    }
    true
}

fn read_write(effects: &[u8], at: &mut usize, spans: &mut Spans) -> Option<Write> {
    let database = u16::from_le_bytes(take(effects, at)?);
    let [is_resp3] = take(effects, at)?;
    let (seed, first) = (u64::from_le_bytes(take(effects, at)?), spans.len());
    for _ in 0..u16::from_le_bytes(take(effects, at)?) {
        let length = u32::from_le_bytes(take(effects, at)?) as usize;
        let end = Some(*at + length).filter(|end| *end <= effects.len())?;
        spans.push((std::mem::replace(at, end) as u32, end as u32));
    }
    let args = Some(Args::new(effects, &spans[first..])).filter(|it| !it.is_empty())?;
    Some(Write {
        command: registry().called(&args, None).filter(|it| it.is_write)?,
        database,
        proto: if is_resp3 == 0 {
            Proto::Resp2
        } else {
            Proto::Resp3
        },
        seed,
        args: first..spans.len(),
    })
}

fn take<const N: usize>(bytes: &[u8], at: &mut usize) -> Option<[u8; N]> {
    let taken = *bytes.get(*at..)?.first_chunk()?;
    *at += N;
    Some(taken)
}
