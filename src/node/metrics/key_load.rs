//! Turns a worker's sampled requests into the load per key of a HOTKEYS session.

use std::sync::Arc;

use ringfort_cluster::slot_of;
use ringfort_commands::hot_keys::{HotKeyTracker, Load};
use ringfort_commands::{for_each_key, Registered};
use ringfort_protocol::Args;

use super::key_sample::KEY_BYTES_MAX;

/// A request's load is divided among its first keys.
const KEYS_OF_REQUEST_MAX: usize = 16;
/// Reads that wait for the next cycle.
const READS_MAX: usize = 4096;
/// About the framing of one argument, or of a short reply.
const FRAMING_BYTES: usize = 7;

pub struct KeyLoadSampler {
    tracker: Arc<HotKeyTracker>,
    reads: Vec<SampledRead>,
}

/// A read whose reply is yet to be counted. Only the worker of its group knows the value's size.
pub struct SampledRead {
    pub key: Box<[u8]>,
    pub database: u16,
    requests: f64,
}

impl KeyLoadSampler {
    pub fn new(tracker: Arc<HotKeyTracker>) -> Self {
        let reads = Vec::new();
        Self { tracker, reads }
    }

    /// Counts a sample that stands for `requests` requests, if a session is running.
    pub fn note(&mut self, command: &Registered, args: &Args, database: u16, requests: f64) {
        if !self.tracker.is_active() {
            return;
        }
        let returns_values = ["GET", "GETEX", "MGET"].contains(&command.command.name);
        let mut keys = Vec::new();
        for_each_key(command.command, args, |at, _| {
            let key = args.at(at);
            if keys.len() == KEYS_OF_REQUEST_MAX || key.len() > KEY_BYTES_MAX {
                return;
            }
            keys.push((key, slot_of(key).0));
            if returns_values && self.reads.len() < READS_MAX {
                self.reads.push(SampledRead {
                    key: key.into(),
                    database,
                    requests,
                });
            }
        });
        let bytes = args.payload_bytes() + FRAMING_BYTES * (args.len() + 1);
        if let Some(session) = &mut *self.tracker.session() {
            let load = Load {
                cpu_us: requests * session.mean_us(&command.full_name),
                net_bytes: requests * bytes as f64,
            };
            session.add(&keys, load);
        }
    }

    pub fn take_reads(&mut self) -> Vec<SampledRead> {
        std::mem::take(&mut self.reads)
    }

    /// Counts the reply to a read.
    pub fn note_reply(&self, read: &SampledRead, bytes: usize) {
        if let Some(session) = &mut *self.tracker.session() {
            let load = Load {
                cpu_us: 0.0,
                net_bytes: read.requests * bytes as f64,
            };
            session.add(&[(&read.key, slot_of(&read.key).0)], load);
        }
    }
}
