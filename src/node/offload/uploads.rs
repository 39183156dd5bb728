//! Sends a large write to a replicated group in parts, between which other commands pass (docs/design/values.md, "Large values travel in
//! parts"). Runs on the worker of the write's connection, which has no other command in flight.

use std::collections::BTreeMap;

use ringfort_commands::internal::uploads::{assemble_args, discard_args, upload_args, INCOMPLETE};
use ringfort_protocol::{Args, OwnedArgs};

use super::OffloadHost;
use crate::group::large_write::LargeWrite;
use crate::os::reached;
use crate::reply::io::Forwarded;
use crate::request::line::CommandLine;
use crate::request::target::ReplyTo;

const PART_BYTES_MAX: usize = 512 << 10;
/// Another write waits behind this many parts of one worker. Each upload may have one, so that none depends on another's group.
const PARTS_IN_FLIGHT_MAX: usize = 8;
/// After this many, the write is sent whole.
const ATTEMPTS_MAX: u32 = 3;

/// The uploads of one worker, by their ids. Each attempt has a new one.
pub(super) type Uploads = BTreeMap<u128, Upload>;

pub(super) struct Upload {
    write: LargeWrite,
    attempt: u32,
    sent_bytes: usize,
    in_flight: usize,
    /// Its RF.ASSEMBLE was sent.
    is_complete: bool,
}

impl Upload {
    fn key(&self) -> &[u8] {
        let at = self.write.to.command.single_key.expect("it is uploadable");
        self.write.invocation().args.at(at)
    }

    /// The next command, unless it has to wait for replies.
    fn next(&mut self, id: &[u8], has_room: bool) -> Option<OwnedArgs> {
        let spans = &self.write.spans;
        let (start, end) = (spans[0].0, spans[spans.len() - 1].1);
        let whole = &self.write.region.as_ref()[start as usize..end as usize];
        let from = self.sent_bytes;
        if self.in_flight > 0 && (from == whole.len() || !has_room) {
            return None;
        }
        self.in_flight += 1;
        self.is_complete = from == whole.len();
        if self.is_complete {
            let spans = Vec::from_iter(spans.iter().map(|it| (it.0 - start, it.1 - start)));
            return Some(assemble_args(self.key(), id, &Args::new(whole, &spans)));
        }
        self.sent_bytes = whole
            .len()
            .min(from + PART_BYTES_MAX.min(whole.len().div_ceil(3)));
        Some(upload_args(self.key(), id, whole, from..self.sent_bytes))
    }
}

pub(super) fn start(host: &mut impl OffloadHost, mut write: LargeWrite, attempt: u32) {
    let cx = host.cx_mut();
    if attempt == ATTEMPTS_MAX {
        let at = write.to.command.single_key.expect("it is uploadable");
        write.to.group = cx.group_of(write.invocation().args.at(at));
        return host.hand_over(write.copied());
    }
    let id = u128::from(cx.rng.next_u64()) << 64 | u128::from(cx.rng.next_u64());
    let upload = Upload {
        write,
        attempt,
        sent_bytes: 0,
        in_flight: 0,
        is_complete: false,
    };
    host.offload_mut().uploads.insert(id, upload);
    send_more(host, id);
}

fn send_more(host: &mut impl OffloadHost, id: u128) {
    loop {
        let uploads = &mut host.offload_mut().uploads;
        let has_room = uploads.values().map(|it| it.in_flight).sum::<usize>() < PARTS_IN_FLIGHT_MAX;
        let upload = uploads.get_mut(&id).expect("only a reply ends it");
        let Some(args) = upload.next(&id.to_le_bytes(), has_room) else {
            return;
        };
        let to = upload.write.to;
        send(host, id, args, (to.database, to.target));
    }
}

/// Sends a command to the group that has its key now, with the client's options. Its reply arrives after the turn.
fn send<H: OffloadHost>(
    host: &mut H,
    id: u128,
    args: OwnedArgs,
    (database, client): (u16, ReplyTo),
) {
    let callback = host.call_back_later(move |host, reply| on_reply(host, id, reply));
    let cx = host.cx();
    let command = Forwarded {
        group: cx.group_of(args.as_args().at(1)),
        database,
        target: ReplyTo {
            waiter: callback.waiter,
            ..client
        },
        line: CommandLine::of(args).into(),
    };
    host.hand_over(command);
}

fn on_reply(host: &mut impl OffloadHost, id: u128, reply: Vec<u8>) {
    let uploads = &mut host.offload_mut().uploads;
    let Some(mut upload) = uploads.remove(&id) else {
        return;
    };
    if !upload.is_complete && reply == b"+OK\r\n" {
        upload.in_flight -= 1;
        uploads.insert(id, upload);
        return send_more(host, id);
    }
    let to = upload.write.to;
    if !upload.is_complete || reply.starts_with(b"-") {
        send(
            host,
            id,
            discard_args(upload.key(), &id.to_le_bytes()),
            (to.database, to.target),
        );
    }
    host.cx_mut().flush_wanted = true;
    // Whatever has become of a part, the write has not run.
    let is_part_lost = reply.starts_with(b"-UNKNOWN ") || reply.starts_with(b"-TRYAGAIN");
    if reply == INCOMPLETE || is_part_lost && !upload.is_complete {
        reached("uploads repeated", 1);
        return start(host, upload.write, upload.attempt + 1);
    }
    host.cx_mut().io.complete_with(to.target, reply);
}
