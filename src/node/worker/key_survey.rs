//! Surveys a worker's keys while the console is open: what is stored, and what is read.
//! Otherwise it costs neither time nor memory.

use crate::api::{BigKey, KeySurveyView};
use crate::context::Context;
use crate::group::GroupReplica;
use crate::metrics::key_census::{sizes_of, DatabaseSizes, KeyCensus};
use crate::metrics::sampled_reads::SampledReads;

/// The survey ends this long after the last request for it.
const WANTED_FOR_MS: u64 = 120_000;
/// The time for the census in each cycle: 0.3 % of the worker's time.
const SLICE_NS: u64 = 300_000;
/// The first slice is longer, so that the first response is not empty.
const FIRST_SLICE_NS: u64 = 2_000_000;
/// The pause between two passes.
const PAUSE_MS: u64 = 3_000;
/// The size of each kind of sample over all workers of the cluster, and its minimum for one worker.
const SAMPLES: u64 = 2048;
const SAMPLES_OF_WORKER_MIN: u64 = 32;

pub(super) struct KeySurvey {
    wanted_until_ms: u64,
    reads: SampledReads,
    /// The last complete pass, and the one in progress.
    complete: Option<KeyCensus>,
    running: Option<KeyCensus>,
    next_pass_ms: u64,
}

impl KeySurvey {
    pub fn start(cx: &Context) -> Self {
        let mut survey = Self {
            wanted_until_ms: 0,
            reads: SampledReads::new(2 * samples_of_worker(cx) as usize, cx.now().0),
            complete: None,
            running: None,
            next_pass_ms: 0,
        };
        survey.advance(cx, FIRST_SLICE_NS);
        survey
    }

    /// Returns the findings so far, and prolongs the survey.
    pub fn request(&mut self, cx: &Context) -> KeySurveyView {
        self.wanted_until_ms = cx.now().0 + WANTED_FOR_MS;
        self.view(cx)
    }

    /// Runs one slice. False once the survey is no longer wanted.
    pub fn cycle(&mut self, cx: &Context) -> bool {
        let (is_wanted, began) = (cx.now().0 <= self.wanted_until_ms, cx.io.nanos());
        if is_wanted {
            self.advance(cx, SLICE_NS);
            cx.io.count_sampling(began);
        }
        is_wanted
    }

    /// Records a sampled read. Any local replica is good enough to say whether it is a hit.
    pub fn note_read(&mut self, cx: &Context, database: u16, key: &[u8], weight: u32) {
        let is_hit = group_of(cx, key).map(|group| {
            let keyspace = group.databases.keyspace(database);
            keyspace.contains(key, group.read_clock(cx.now()))
        });
        (self.reads).record((database, key), is_hit, weight, cx.now().0);
    }

    fn advance(&mut self, cx: &Context, slice_ns: u64) {
        let (deadline, now) = (cx.io.nanos() + slice_ns, cx.now());
        if now.0 < self.next_pass_ms {
            return;
        }
        let census = self.running.get_or_insert_with(|| {
            let places = led_groups(cx).map(|(place, _)| place).collect();
            KeyCensus::new(places, &led_sizes(cx), samples_of_worker(cx))
        });
        while let Some(place) = census.next_group() {
            if cx.io.nanos() >= deadline {
                return;
            }
            let group = &cx.groups[place];
            census.step(&group.databases, group.read_clock(now));
        }
        self.complete = self.running.take();
        self.next_pass_ms = now.0 + PAUSE_MS;
    }

    fn view(&self, cx: &Context) -> KeySurveyView {
        let mut view = KeySurveyView::default();
        if let Some(census) = self.complete.as_ref().or(self.running.as_ref()) {
            view.progress = census.progress();
            view.samples = census.samples(&led_sizes(cx));
            view.biggest = (census.biggest().filter_map(|it| refreshed(cx, it))).collect();
        }
        view.samples.extend(self.reads.samples(cx.now().0));
        view
    }
}

/// A big key as it is now, unless it has been deleted since the pass.
fn refreshed(cx: &Context, big: &BigKey) -> Option<BigKey> {
    if big.key.is_truncated {
        return Some(big.clone());
    }
    let name = &big.key.name.0;
    let group = group_of(cx, name)?;
    let keyspace = group.databases.keyspace(big.key.database);
    let now = group.read_clock(cx.now());
    Some(BigKey {
        key: big.key.clone(),
        kind: keyspace.peek(name, now)?.type_name().into(),
        bytes: keyspace.key_bytes(name, now)? as u64,
    })
}

/// The replica of the key's group, if this worker has one.
fn group_of<'a>(cx: &'a Context, key: &[u8]) -> Option<&'a GroupReplica> {
    let group = cx.groups.get(cx.place_here(cx.group_of(key))?)?;
    group.standing.is_held.then_some(group)
}

/// Only leaders count their keys, so that each key counts once.
fn led_groups(cx: &Context) -> impl Iterator<Item = (usize, &GroupReplica)> {
    let groups = cx.groups.iter().enumerate();
    groups.filter(|(_, group)| group.leads() && group.meta.is_none())
}

fn led_sizes(cx: &Context) -> DatabaseSizes {
    sizes_of(led_groups(cx).map(|(_, group)| &group.databases))
}

fn samples_of_worker(cx: &Context) -> u64 {
    let nodes = cx.shared.topology.current().nodes.len().max(1) as u64;
    (SAMPLES / (nodes * u64::from(cx.reader.workers))).max(SAMPLES_OF_WORKER_MIN)
}
