//! Hands a single-key write of several megabytes to the worker together with the memory that it was read into.

use ringfort_node::group::large_write::{LargeWrite, LargeWriteTarget};
use ringfort_node::offload::large_writes::{self, copied_request_bytes_max};
use ringfort_node::{ParsedRequest, PipelinePart, Worker};
use ringfort_protocol::RequestParser;

use super::{Connection, ParsedPart, QueryBuffer};

fn is_large_write(request: &ParsedRequest) -> bool {
    request.end - request.start > copied_request_bytes_max()
        && request.prepared.is_single_key_write()
}

impl Connection {
    /// Hands the first request to the log together with its memory region.
    pub(super) fn write_large(&self, to: LargeWriteTarget, input: &mut QueryBuffer) {
        let request = &self.requests[0];
        let region = input.take_region(request.end - request.start);
        let spans = &self.spans[request.first..request.last];
        let (region, begin) = region.expect("the request has a region");
        let write = LargeWrite::new(to, region, begin, spans);
        let mut worker = self.local.worker.lock();
        large_writes::submit(&mut *worker, write);
        self.handle.hold_requests(&mut worker, input.len());
        self.local.want_turn();
    }

    /// Cuts the parsed part before the first large write, or down to that request alone.
    pub(super) fn isolate_large(&mut self, parsed: ParsedPart) -> ParsedPart {
        let Some(large) = self.requests.iter().position(is_large_write) else {
            return parsed;
        };
        self.requests.truncate(large.max(1));
        // The rest is parsed again later.
        self.parser = RequestParser::new(self.parser.limits);
        ParsedPart {
            end: self.requests[large.max(1) - 1].end,
            error: None,
            is_more: true,
        }
    }

    /// Whether the connection stops at the first request: either it is admitted as a large write, or it waits for earlier commands
    /// in order to be.
    pub(super) fn stops_at_large_write(&mut self, worker: &mut Worker, input: &[u8]) -> bool {
        if !self.requests.first().is_some_and(is_large_write) {
            return false;
        }
        if worker.cx.io.is_waiting(self.handle.conn) {
            return true;
        }
        let mut part = PipelinePart {
            input,
            spans: &self.spans,
            requests: &mut self.requests,
        };
        self.large = worker.admit_large_write(&mut self.session, &self.conn, &mut part);
        self.handle.client.commands.add(self.large.is_some().into());
        self.large.is_some()
    }
}
