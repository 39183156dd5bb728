//! Sorted sets. The table submodules declare the commands, and the others contain the handlers.

mod add;
mod algebra;
mod blocking;
mod bounds;
mod combine;
mod members_table;
mod random;
mod range;
mod ranges_table;
mod read;
mod remove;
#[cfg(test)]
mod tests;

pub(super) use add::zadd;
pub use members_table::COMMANDS as MEMBERS;
pub use ranges_table::COMMANDS as RANGES;

use crate::element::write_element;
use ringfort_protocol::Reply;
use ringfort_store::listpack::Element;

/// Writes members with or without their scores: flat in RESP2, in RESP3 an array for each pair.
struct PairWriter {
    with_scores: bool,
}

impl PairWriter {
    fn header(&self, reply: &mut Reply, pairs: usize) {
        let flat = self.with_scores && !reply.is_resp3();
        reply.array(if flat { 2 * pairs } else { pairs });
    }

    fn pair(&self, reply: &mut Reply, member: Element<'_>, score: f64) {
        if self.with_scores && reply.is_resp3() {
            reply.array(2);
        }
        write_element(reply, member);
        if self.with_scores {
            reply.double(score);
        }
    }

    fn all<'a>(&self, reply: &mut Reply, pairs: impl ExactSizeIterator<Item = (Element<'a>, f64)>) {
        self.header(reply, pairs.len());
        pairs.for_each(|(member, score)| self.pair(reply, member, score));
    }
}
