//! A pipeline writes the data of a job and then announces it. Whoever learns of the job must find
//! its data, unless that write has failed. By default only a signal such as RPUSH keeps this order;
//! under `pipeline-order strict` any two writes do, and so do the two reads.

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
}

pub struct Jobs {
    /// A hash with a field for each job. Transactions of other clients lock it now and then.
    data: String,
    /// One list in the shard of the data, and one in another shard.
    queues: [String; 2],
    /// In strict order: two strings in different shards, to which jobs are appended in turn.
    logs: Option<[String; 2]>,
    /// The jobs whose data was acknowledged, and those whose data was not found.
    written: BTreeSet<Job>,
    missed: BTreeSet<Job>,
}

impl Jobs {
    pub fn new(plan: &Plan) -> Self {
        let key = |name, shard| format!("{name}{shard}{{{}}}", tag_in_shard(plan.shards, shard));
        Self {
            data: key("data", 0),
            queues: [0, 1].map(|shard| key("jobs", shard)),
            logs: plan
                .is_strict
                .then(|| [0, 1].map(|shard| key("log", shard))),
            written: BTreeSet::new(),
            missed: BTreeSet::new(),
        }
    }

    pub fn data_key(&self) -> &str {
        &self.data
    }

    pub fn next(&self, job: Job, rng: &mut SimRng) -> Request {
        let (mut commands, announcement) = match &self.logs {
            Some([data, announced]) if rng.one_in(3) => {
                let commands = [announced, data].map(|key| words(&format!("GET {key}")));
                let (commands, call) = (commands.into(), Call::Job(JobCall::ReadBoth));
                return Request { commands, call };
            }
            Some([data, announced]) if rng.one_in(2) => (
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

    /// By a plain command, or by a transaction across shards.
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
                context.count("strict reads", 1);
            }
            _ => {}
        }
        match self.written.intersection(&self.missed).next() {
            Some(job) => Err(format!("job {job} was visible before its data")),
            None => Ok(None),
        }
    }
}

fn jobs_in(log: &Reply) -> BTreeSet<Job> {
    match log {
        Reply::Text(text) => text.split(',').filter_map(|it| it.parse().ok()).collect(),
        _ => BTreeSet::new(),
    }
}
