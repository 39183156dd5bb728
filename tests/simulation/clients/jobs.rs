//! A pipeline writes the data of a job and then announces it. Whoever learns of the job must find
//! its data, unless that write has failed.

use std::collections::BTreeSet;

use ringfort_cluster::sim::SimRng;

use super::commands::atomically;
use super::replies::{Reply, UNEXPECTED};
use super::{tag_in_shard, words, Call, Request};
use crate::context::Context;
use crate::plan::Plan;

type Job = u64;

#[derive(Clone, Copy)]
pub enum JobCall {
    /// `data_at` is the position of the reply to the write of the data.
    Announce {
        job: Job,
        data_at: usize,
    },
    Take,
    /// Removes the data of a job that was taken.
    Claim(Job),
    /// Reads the jobs that were announced by APPEND, and then their data.
    ReadBoth,
    /// Appends to one of the two marks, and reads the other before and after that.
    Cross(usize),
}

/// The lengths that a [`JobCall::Cross`] has seen.
#[derive(Clone, Copy, Debug)]
struct Crossing {
    before: usize,
    own: usize,
    after: usize,
}

pub struct Jobs {
    /// A hash with a field for each job. Transactions of other clients lock it now and then.
    data: String,
    /// One list in the shard of the data, and one in another shard.
    queues: [String; 2],
    /// Two strings in different shards, to which jobs are appended in turn.
    logs: [String; 2],
    /// Two more such strings, and the calls that have appended to each.
    marks: [String; 2],
    crossings: [Vec<Crossing>; 2],
    /// The jobs whose data was acknowledged, and those whose data was not found.
    written: BTreeSet<Job>,
    missed: BTreeSet<Job>,
}

impl Jobs {
    pub fn new(plan: &Plan) -> Self {
        let key = |name, shard| format!("{name}{shard}{{{}}}", tag_in_shard(plan.shards, shard));
        let pair = |name| [0, 1].map(|shard| key(name, shard));
        Self {
            data: key("data", 0),
            queues: pair("jobs"),
            logs: pair("log"),
            marks: pair("mark"),
            crossings: Default::default(),
            written: BTreeSet::new(),
            missed: BTreeSet::new(),
        }
    }

    pub fn data_key(&self) -> &str {
        &self.data
    }

    pub fn next(&self, job: Job, rng: &mut SimRng) -> Request {
        let (mut commands, announcement) = match &self.logs {
            _ if rng.one_in(3) => {
                let side = rng.index(2);
                let read = words(&format!("STRLEN {}", self.marks[1 - side]));
                let write = words(&format!("APPEND {} x", self.marks[side]));
                let (commands, call) = (
                    vec![read.clone(), write, read],
                    Call::Job(JobCall::Cross(side)),
                );
                return Request { commands, call };
            }
            [data, announced] if rng.one_in(3) => {
                let commands = [announced, data].map(|key| words(&format!("GET {key}")));
                let (commands, call) = (commands.into(), Call::Job(JobCall::ReadBoth));
                return Request { commands, call };
            }
            [data, announced] if rng.one_in(2) => (
                vec![words(&format!("APPEND {data} {job},"))],
                format!("APPEND {announced} {job},"),
            ),
            _ => (
                self.write_data(job, rng),
                format!("RPUSH {} {job}", self.queues[rng.index(2)]),
            ),
        };
        let data_at = commands.len() - 1;
        commands.push(words(&announcement));
        let call = Call::Job(JobCall::Announce { job, data_at });
        Request { commands, call }
    }

    /// By a plain command, or by a transaction across groups.
    fn write_data(&self, job: Job, rng: &mut SimRng) -> Vec<Vec<String>> {
        let write = format!("HSET {} {job} data", self.data);
        match rng.one_in(3) {
            true => atomically(&[write, format!("INCR count-of-{}", self.queues[1])], rng),
            false => vec![words(&write)],
        }
    }

    /// Waiting on both queues would hide a job for as long as the shard of its data is unavailable.
    pub fn take(&self, queue: usize) -> Request {
        let line = format!("BLPOP {} 1", self.queues[queue]);
        Request::new(&line, Call::Job(JobCall::Take))
    }

    /// Returns the request that has to follow. `replies` ends early if the connection was lost.
    pub fn record(
        &mut self,
        call: JobCall,
        replies: &[Reply],
        context: &mut Context,
    ) -> Result<Option<Request>, String> {
        let replies: Vec<Option<&Reply>> = replies.iter().map(Reply::answered).collect();
        if replies.iter().any(|it| matches!(it, Some(Reply::Error(_)))) {
            return Err(UNEXPECTED.into());
        }
        match (call, &replies[..]) {
            (JobCall::Announce { job, data_at }, _) => {
                let is_written = matches!(replies.get(data_at), Some(Some(_)));
                self.written.extend(is_written.then_some(job));
            }
            (JobCall::Take, [Some(Reply::Array(pair))]) => {
                let job = pair.last().and_then(Reply::number).ok_or(UNEXPECTED)? as Job;
                let line = format!("HDEL {} {job}", self.data);
                return Ok(Some(Request::new(&line, Call::Job(JobCall::Claim(job)))));
            }
            (JobCall::Claim(_), [Some(Reply::Int(1))]) => context.count("jobs with data", 1),
            (JobCall::Claim(job), [Some(_)]) => _ = self.missed.insert(job),
            (JobCall::ReadBoth, [Some(announced), Some(data)]) => {
                self.missed.extend(&jobs_in(announced) - &jobs_in(data));
                context.count("announced data read", 1);
            }
            (
                JobCall::Cross(side),
                [Some(Reply::Int(before)), Some(Reply::Int(own)), Some(Reply::Int(after))],
            ) => {
                let [before, own, after] = [before, own, after].map(|it| *it as usize);
                self.cross(side, Crossing { before, own, after })?;
                context.count("crossed pipelines", 1);
            }
            _ => {}
        }
        match self.written.intersection(&self.missed).next() {
            Some(job) => Err(format!("job {job} was visible before its data")),
            None => Ok(None),
        }
    }

    /// Of two such pipelines, one writes first. The other's second read sees that write, and its own first read
    /// does not see the other's.
    fn cross(&mut self, side: usize, new: Crossing) -> Result<(), String> {
        for other in &self.crossings[1 - side] {
            if new.after < other.own && other.after < new.own {
                return Err(format!(
                    "a read overtook the write before it: {new:?} and {other:?}"
                ));
            }
            if new.before >= other.own && other.before >= new.own {
                return Err(format!(
                    "a write overtook the read before it: {new:?} and {other:?}"
                ));
            }
        }
        self.crossings[side].push(new);
        Ok(())
    }
}

fn jobs_in(log: &Reply) -> BTreeSet<Job> {
    match log {
        Reply::Text(text) => text.split(',').filter_map(|it| it.parse().ok()).collect(),
        _ => BTreeSet::new(),
    }
}
