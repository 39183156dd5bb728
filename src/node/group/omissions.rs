//! Remembers which commands of an entry a follower has forwarded, so that they are not sent back to it
//! (docs/design/values.md, "A value travels once per replica"). `forward/retry/omissions.rs` is the follower's side.

use ringfort_cluster::entry::Omission;
use ringfort_cluster::replica::{is_append, Message};
use ringfort_cluster::NodeId;
use ringfort_protocol::Args;
use smallvec::SmallVec;

use super::turn::OpenTurn;
use super::GroupReplica;

/// A command that is being run from the frame in which it has arrived.
pub struct Arrival {
    node: NodeId,
    request: u64,
    location: ArgsLocation,
}

/// The addresses of a command's bytes and spans, and their number. While the frame is borrowed, only the unchanged command has them.
type ArgsLocation = [usize; 3];

fn location_of(args: &Args) -> ArgsLocation {
    let (bytes, spans) = args.parts();
    [bytes.as_ptr().addr(), spans.as_ptr().addr(), spans.len()]
}

impl Arrival {
    pub fn new(node: NodeId, request: u64, args: &Args) -> Self {
        Self {
            node,
            request,
            location: location_of(args),
        }
    }
}

impl OpenTurn {
    /// To be called after `args` were added as the last write. They may be another command than the one that has arrived, or a
    /// rewritten form of it.
    pub fn note_arrival(&mut self, arrival: &Arrival, args: &Args) {
        if location_of(args) == arrival.location {
            let spans = &self.commands.writes;
            let omission = Omission::of(&spans[spans.len() - args.len()..], arrival.request);
            self.omissions.push((arrival.node, omission));
        }
    }
}

impl GroupReplica {
    /// What a message to `node` can leave out. Each entry is abridged once, so that a follower that cannot restore it gets it whole.
    #[inline]
    pub fn take_omissions(&mut self, message: &Message, node: NodeId) -> SmallVec<[Omission; 4]> {
        let ([entry], true) = (message.get_entries(), is_append(message)) else {
            return SmallVec::new();
        };
        let mut turns = self.proposals.in_flight.iter_mut().rev();
        let turn = turns.find(|it| it.index.get() <= entry.index);
        let Some(turn) = turn.filter(|it| std::ptr::eq(&it.entry[..], &entry.data[..])) else {
            return SmallVec::new();
        };
        let taken = turn.omissions.extract_if(.., |it| it.0 == node);
        taken.map(|it| it.1).collect()
    }
}
