//! Hands sampled requests to their users (hot keys, the key survey), and times them until their
//! replies are ready. That time includes forwarding and replication, unlike the command statistics.

use ringfort_commands::{for_each_key, Registered, Session};
use ringfort_protocol::Args;

use super::key_survey::KeySurvey;
use crate::api::KeySurveyView;
use crate::clients::ConnKey;
use crate::context::Context;
use crate::dispatch::shared_reads::ReadingThread;
use crate::group::staged::StagedWrites;
use crate::metrics::cache_counters::SampledRequest;
use crate::metrics::hot_keys::HotKeySampler;
use crate::metrics::key_load::KeyLoadSampler;
use crate::request::target::Seq;
use crate::request::PipelinePart;

/// Further keys of a sampled request are ignored.
const KEYS_OF_REQUEST_MAX: usize = 16;
/// Further requests are not timed while this many wait for their replies.
const TIMED_MAX: usize = 256;

/// Everything that a worker learns from samples of its requests and keys.
pub struct Sampler {
    pub busy_keys: HotKeySampler,
    pub(super) key_load: KeyLoadSampler,
    timed: TimedRequests,
    survey: Option<KeySurvey>,
}

/// The sampled requests whose replies are outstanding.
#[derive(Default)]
struct TimedRequests {
    /// The indexes of the requests that were just picked from a part or from staged writes.
    picked: Vec<(usize, u32)>,
    /// Those of the current part that are timed, with their start in nanoseconds.
    starting: Vec<(usize, SampledRequest, u64)>,
    waiting: Vec<TimedRequest>,
}

struct TimedRequest {
    request: SampledRequest,
    began_ns: u64,
    conn: ConnKey,
    /// It ends when the connection has all replies before this one.
    end: Seq,
}

impl Sampler {
    pub(super) fn new(busy_keys: HotKeySampler, key_load: KeyLoadSampler) -> Self {
        Self {
            busy_keys,
            key_load,
            timed: TimedRequests::default(),
            survey: None,
        }
    }

    /// Returns what the survey of keys has found so far, and starts or prolongs it.
    pub fn survey_keys(&mut self, cx: &Context) -> KeySurveyView {
        let began = cx.io.nanos();
        let view = self
            .survey
            .get_or_insert_with(|| KeySurvey::start(cx))
            .request(cx);
        cx.io.count_sampling(began);
        view
    }

    /// Called in every cycle.
    pub(super) fn advance_survey(&mut self, cx: &Context) {
        self.survey.take_if(|it| !it.cycle(cx));
    }

    /// Samples the requests of a part that is about to run. [`Sampler::time_part`] must follow.
    #[inline]
    pub(super) fn sample_part(&mut self, cx: &Context, session: &Session, part: &PipelinePart) {
        if self.pick(part.requests.len()) {
            self.note_part(cx, session, part);
        }
    }

    /// Starts to wait for the replies to the sampled requests among the first `ran` of a part.
    #[inline]
    pub(super) fn time_part(
        &mut self,
        cx: &Context,
        conn: ConnKey,
        part: &PipelinePart,
        ran: usize,
    ) {
        if !self.timed.starting.is_empty() {
            self.await_part(cx, conn, part, ran);
        }
    }

    /// Samples the first `ran` requests of a part, which a thread has run without the lock.
    #[cold]
    pub fn sample_reads(
        &mut self,
        cx: &Context,
        thread: &mut ReadingThread,
        session: &Session,
        part: &PipelinePart,
        ran: usize,
    ) {
        if !thread.draw_sampling_credit(&mut self.busy_keys, ran) && self.pick(ran) {
            self.note_part(cx, session, part);
            for (_, request, _) in self.timed.starting.drain(..) {
                (cx.io.stats.cache).count_latency(request, thread.batch_nanos());
            }
        }
    }

    /// Samples writes that a thread has staged. Their replies must have been reserved.
    pub(super) fn sample_writes(&mut self, cx: &Context, writes: &StagedWrites) {
        if !self.pick(writes.len()) {
            return;
        }
        let began_ns = cx.io.nanos();
        while let Some((at, weight)) = self.timed.picked.pop() {
            let (write, args) = writes.get(at);
            let request = self.note(cx, write.command, &args, write.database(), weight);
            if let Some((conn, seq)) = write.target.waiter.client() {
                self.timed.wait_for(TimedRequest {
                    request,
                    began_ns,
                    conn,
                    end: Seq(seq.0 + 1),
                });
            }
        }
        cx.io.count_sampling(began_ns);
    }

    /// Counts the timed requests whose replies are ready. Call it before replies are sent.
    #[inline]
    pub(super) fn end_timed_requests(&mut self, cx: &Context) {
        if self.timed.waiting.is_empty() {
            return;
        }
        let io = &cx.io;
        self.timed.waiting.retain(|timed| {
            let Some(outbox) = io.outbox_of(timed.conn) else {
                return false;
            };
            let is_ready = outbox.has_answered(timed.end);
            if is_ready {
                let took = io.nanos().saturating_sub(timed.began_ns);
                io.stats.cache.count_latency(timed.request, took);
            }
            !is_ready
        });
    }

    /// Counts requests, and returns whether any of them is sampled.
    #[inline]
    fn pick(&mut self, requests: usize) -> bool {
        self.busy_keys.sample(requests, &mut self.timed.picked)
    }

    #[cold]
    fn note_part(&mut self, cx: &Context, session: &Session, part: &PipelinePart) {
        let began_ns = cx.io.nanos();
        // Unauthenticated clients and the node itself do not count.
        let is_client = session.authenticated && !session.is_own;
        while let Some((at, weight)) = self.timed.picked.pop() {
            let Some(command) = part.requests[at].prepared.command.filter(|_| is_client) else {
                continue;
            };
            let (bytes, spans) = part.args(at);
            let request = self.note(
                cx,
                command,
                &Args::new(bytes, spans),
                session.database,
                weight,
            );
            // Inside MULTI, the reply only says that the command is queued.
            if command.runs_on_groups && session.queue.is_none() {
                self.timed.starting.push((at, request, cx.io.nanos()));
            }
        }
        cx.io.count_sampling(began_ns);
    }

    fn note(
        &mut self,
        cx: &Context,
        command: &'static Registered,
        args: &Args,
        database: u16,
        weight: u32,
    ) -> SampledRequest {
        let request = SampledRequest {
            database,
            is_write: command.is_write || command.command.is_scripting(),
            weight,
        };
        self.key_load.note(command, args, database, weight.into());
        let mut left = KEYS_OF_REQUEST_MAX;
        for_each_key(command.command, args, |at, _| {
            if left == 0 {
                return;
            }
            left -= 1;
            let key = args.at(at);
            (self.busy_keys).note_key(key, database, command.is_write, weight);
            if let Some(survey) = self.survey.as_mut().filter(|_| !request.is_write) {
                survey.note_read(cx, database, key, weight);
            }
        });
        request
    }

    #[cold]
    fn await_part(&mut self, cx: &Context, conn: ConnKey, part: &PipelinePart, ran: usize) {
        // The time that a client chooses to block is not latency.
        let mut commands = (part.requests[..ran].iter()).filter_map(|it| it.prepared.command);
        let blocks = commands.any(|it| it.may_wait || it.full_name.starts_with("wait"));
        let outbox = cx.io.outbox_of(conn).filter(|_| !blocks);
        let end = outbox.map(|outbox| outbox.next_place());
        while let Some((at, request, began_ns)) = self.timed.starting.pop() {
            if let Some(end) = end.filter(|_| at < ran) {
                self.timed.wait_for(TimedRequest {
                    request,
                    began_ns,
                    conn,
                    end,
                });
            }
        }
        self.end_timed_requests(cx);
    }
}

impl TimedRequests {
    fn wait_for(&mut self, request: TimedRequest) {
        if self.waiting.len() < TIMED_MAX {
            self.waiting.push(request);
        }
    }
}
