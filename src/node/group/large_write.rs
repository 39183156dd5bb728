//! A write of several megabytes whose request buffer becomes the log entry, without a copy.

use ringfort_cluster::GroupId;
use ringfort_commands::Registered;
use ringfort_protocol::{Args, Span};

use crate::os::region::Region;
use crate::reply::io::Forwarded;
use crate::request::invocation::Invocation;
use crate::request::line::CommandLine;
use crate::request::target::ReplyTo;

/// The destination of a large write.
#[derive(Clone, Copy)]
pub struct LargeWriteTarget {
    pub(crate) command: &'static Registered,
    pub(crate) database: u16,
    pub(crate) group: GroupId,
    pub(crate) target: ReplyTo,
    /// It travels in parts instead.
    pub(crate) is_uploaded: bool,
}

/// A command and the memory that it was read into.
pub struct LargeWrite {
    pub(crate) to: LargeWriteTarget,
    pub(crate) region: Region,
    /// The spans of its arguments in `region`.
    pub(crate) spans: Vec<Span>,
    /// When it reached its group's worker, in ticks of that worker's clock.
    pub(crate) asked_at: u64,
}

impl LargeWrite {
    /// The request starts at `begin` in the region; `spans` are relative to that.
    pub fn new(to: LargeWriteTarget, region: Region, begin: usize, spans: &[Span]) -> Self {
        let begin = begin as u32;
        let spans = spans
            .iter()
            .map(|&(start, end)| (begin + start, begin + end));
        Self {
            to,
            region,
            spans: spans.collect(),
            asked_at: 0,
        }
    }

    pub(crate) fn invocation(&self) -> Invocation<'_> {
        let args = Args::new(self.region.as_ref(), &self.spans);
        let line = CommandLine::expecting(self.to.command, args);
        Invocation::for_reply(&self.to.target, line, self.to.database)
    }

    /// A copy, for the ordinary write path.
    pub(crate) fn copied(&self) -> Forwarded {
        Forwarded::new(&self.invocation(), self.to.group, self.to.target)
    }
}
