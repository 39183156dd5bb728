//! Requests as the worker receives them: parsed, with their command and group looked up.

pub mod caller;
pub mod identity;
pub(crate) mod invocation;
pub mod line;
pub(crate) mod locations;
pub(crate) mod look_ahead;
pub(crate) mod plan;
pub(crate) mod reader;
pub(crate) mod rewrite;
pub mod target;

use ringfort_commands::Pending;
use ringfort_protocol::Span;

use reader::PreparedCommand;

/// The most requests that are prepared together: enough for their lookups to overlap, and few
/// enough for the prefetched data to stay in the L1 cache.
pub const PIPELINE_PART_MAX: usize = 24;

pub struct ParsedRequest {
    /// Its range in the connection's input.
    pub start: usize,
    pub end: usize,
    /// The range of the part's spans that are its arguments. Spans are relative to `start`.
    pub first: usize,
    pub last: usize,
    pub prepared: PreparedCommand,
}

/// Requests that were parsed together from `input`.
pub struct PipelinePart<'a> {
    pub input: &'a [u8],
    pub spans: &'a [Span],
    pub requests: &'a mut [ParsedRequest],
}

impl PipelinePart<'_> {
    /// The arguments of a request, as bytes and the spans in them.
    #[inline(always)]
    pub fn args(&self, at: usize) -> (&[u8], &[Span]) {
        let request = &self.requests[at];
        let spans = &self.spans[request.first..request.last];
        (&self.input[request.start..], spans)
    }
}

/// Why a connection must run no more requests for now.
pub enum PartStop {
    /// Its time slice is over.
    Yields,
    /// CLIENT PAUSE holds the next command.
    Paused,
    /// The last command continues asynchronously.
    Pending(Pending),
    /// All outstanding replies must arrive before the next command runs.
    Barred,
    /// The connection closes after its last reply.
    Closes,
}
