//! Remembers which messages did not reach another node or worker. It is told before it gets any
//! later message, and disconnects their subscribers, as Redis does with one that falls behind.

use std::collections::BTreeMap;

use ringfort_cluster::NodeId;
use ringfort_commands::Topic;

/// With more channels, or a longer name, all of them count as affected.
const CHANNELS_MAX: usize = 64;
const NAME_BYTES_MAX: usize = 1024;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Receiver {
    Node(NodeId),
    Worker(u16),
}

/// The channels on which messages are missing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Gap {
    Channels(Vec<(Topic, Vec<u8>)>),
    All,
}

/// The gaps that one worker has yet to report.
#[derive(Default)]
pub struct Gaps(pub(super) BTreeMap<Receiver, Gap>);

impl Default for Gap {
    fn default() -> Self {
        Self::Channels(Vec::new())
    }
}

impl Gap {
    pub(super) fn add(&mut self, topic: Topic, channel: &[u8]) {
        match self {
            Self::Channels(all) if all.iter().any(|it| (it.0, &it.1[..]) == (topic, channel)) => {}
            Self::Channels(all) if all.len() < CHANNELS_MAX && channel.len() <= NAME_BYTES_MAX => {
                all.push((topic, channel.into()));
            }
            _ => *self = Self::All,
        }
    }
}
