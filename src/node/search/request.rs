//! What the node of a client asks of each Raft group in a search, what it gets back, and their encoding in RF.SEARCH.

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use bincode::config::{standard, Configuration, Limit, LittleEndian, Varint};
use bincode::{Decode, Encode};
use ringfort_cluster::{GroupId, Monotonic, SlotSet};
use ringfort_commands::acl::User;
use ringfort_commands::{registry, CommandError};
use ringfort_protocol::replies::ReplyReader;
use ringfort_protocol::{OwnedArgs, Proto, Reply};
use ringfort_search::format::Appended;
use ringfort_search::{
    format, Account, Budget, Definition, KeyFilter, Part, Pass, Query, Statistics, Summary, View,
};

use crate::os::clock::monotonic_clock;

const ENCODING: Configuration<LittleEndian, Varint, Limit<{ 2 << 30 }>> = standard().with_limit();

pub(super) const BUILDING: &str = "the index is still being built; FT.INFO shows the progress";

/// The error of a part that cannot prove what its documents were at the search's instant. No client gets it.
pub const CHANGED: &str = "RF.CHANGED the documents have changed during the search";

pub struct Request {
    pub database: u16,
    pub definition: Arc<Definition>,
    pub work: Work,
    /// `None` until the arguments from another node are parsed, and for work without a query.
    pub query: Option<Arc<Query>>,
    /// The [rights](User::rights) of a client that may not read all keys of the index.
    pub rights: Option<Vec<u8>>,
    pub deadline: Instant,
    /// Counts the rows that this node has for it.
    pub memory: Arc<Account>,
    pub transaction: Option<Arc<InTransaction>>,
    /// The instant at which a search without locks takes effect. At another node than the client's, when the request has arrived.
    pub instant: Option<Monotonic>,
    /// At such a node: when the index that was searched had last changed, if that matters.
    pub last_change: OnceLock<Monotonic>,
}

/// For a search within a transaction, which has locked all groups.
#[derive(Encode, Decode)]
pub struct InTransaction {
    /// The owner of the locks.
    pub id: [u8; 16],
    /// The keys that the groups leave out, because the transaction has its own values. Sorted.
    pub replaced: Vec<Vec<u8>>,
    pub unindexed: Option<Unindexed>,
}

/// Keys that the groups index only for this request, because the transaction has changed the definition, or swapped databases.
#[derive(Encode, Decode)]
pub struct Unindexed {
    pub database: u16,
    /// See [`Definition::arguments`].
    pub definition: Vec<Vec<u8>>,
}

#[derive(Clone, Encode, Decode)]
pub enum Work {
    Summary,
    Statistics,
    /// No node sends it. It keeps the numbers of the variants below.
    Unused,
    /// Records an access to keys that were returned.
    Touch(Vec<Vec<u8>>),
    /// With the statistics of all groups, if the query needs them and there are several.
    Pass(Option<Statistics>, Pass),
}

#[derive(Encode, Decode)]
pub enum Outcome {
    Summary(Summary),
    Statistics(Statistics),
    Part(Part),
    /// The keys were touched or deleted, or the part was merged.
    Done,
    /// With the error for the client.
    Failed(String),
    /// This replica cannot answer now, for this reason.
    Retry(String),
    /// The reply to an RF.SEARCH. [Decoding](Request::decode) a large one takes time.
    Encoded(Vec<u8>),
}

/// A [`Request`] between nodes. Its [format version](format) is also that of the [`Outcome`] that answers it.
#[derive(Encode, Decode)]
pub(super) struct WireRequest {
    pub slots: SlotSet,
    pub index: (String, u64),
    pub work: Work,
    pub arguments: Vec<Vec<u8>>,
    pub rights: Option<Vec<u8>>,
    pub timeout: Duration,
    /// Requires [`Capability::SEARCH_IN_TRANSACTIONS`].
    pub transaction: Appended<Option<Arc<InTransaction>>>,
    /// Whether the outcome is to be followed by the age of the index, in microseconds.
    pub wants_age: Appended<bool>,
}

/// Asks a particular replica of a group, as a control request. The response is that to an RF.SEARCH.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct ReplicaRequest {
    pub(super) group: GroupId,
    pub(super) database: u16,
    pub(super) wire: Vec<u8>,
}

impl ReplicaRequest {
    pub fn new(request: &Request, group: GroupId, slots: SlotSet) -> Self {
        Self {
            group,
            database: request.database,
            wire: WireRequest::encode(request, slots),
        }
    }
}

impl Work {
    /// `None` if it yields no part.
    pub fn pass(&self) -> Option<&Pass> {
        match self {
            Self::Pass(_, pass) => Some(pass),
            Self::Summary | Self::Statistics | Self::Unused | Self::Touch(_) => None,
        }
    }
}

impl WireRequest {
    pub fn encode(request: &Request, slots: SlotSet) -> Vec<u8> {
        let wire = Self {
            slots,
            index: (request.definition.name.clone(), request.definition.id),
            work: request.work.clone(),
            arguments: request
                .query
                .as_ref()
                .map(|it| it.arguments.clone())
                .unwrap_or_default(),
            rights: request.rights.clone(),
            timeout: request.deadline.saturating_duration_since(Instant::now()),
            transaction: Appended(request.transaction.clone()),
            wants_age: Appended(request.instant.is_some()),
        };
        let mut bytes = format::HEADER.to_vec();
        bincode::encode_into_std_write(wire, &mut bytes, ENCODING)
            .expect("encoding into memory cannot fail");
        bytes
    }

    /// Fails with the reason.
    pub fn decode(bytes: &[u8]) -> Result<Self, String> {
        let decoded = bincode::decode_from_slice(format::body(bytes)?, ENCODING);
        Ok(decoded.map_err(|_| "its encoding is invalid")?.0)
    }
}

impl Request {
    pub fn budget(&self) -> Budget {
        Budget::new(self.deadline, self.memory.clone())
    }

    /// The keys that the groups leave out.
    pub(super) fn replaced(&self) -> &[Vec<u8>] {
        self.transaction.as_ref().map_or(&[], |it| &it.replaced)
    }

    pub fn unindexed(&self) -> Option<&Unindexed> {
        self.transaction.as_ref()?.unindexed.as_ref()
    }

    /// Whether documents that have last changed at this time may have been different at the search's instant.
    pub(super) fn precedes(&self, change: Monotonic) -> bool {
        (self.instant).is_some_and(|it| it <= change) && !planted!(SearchIgnoresChanges)
    }

    /// Encodes an outcome for the node of the client.
    pub(super) fn encode(&self, outcome: &Outcome) -> Outcome {
        let age_us = (self.last_change.get()).map(|it| monotonic_clock().since_us(*it));
        Outcome::Encoded(reply_of((outcome, age_us)))
    }

    /// Decodes an outcome from another node, and counts its part.
    pub fn decode(&self, outcome: Outcome) -> Outcome {
        let Outcome::Encoded(reply) = outcome else {
            return outcome;
        };
        let arrived = monotonic_clock();
        let decoded = (ReplyReader::new(&reply).bulk())
            .and_then(|it| bincode::decode_from_slice(it, ENCODING).ok());
        let Some(((outcome, Appended::<Option<u64>>(age_us)), _)) = decoded else {
            return Outcome::of_error(&reply);
        };
        // The other node's clock may run faster.
        let change = age_us.map(|it| Monotonic(arrived.0.saturating_sub(it / 10 * 9)));
        if change.is_some_and(|it| self.precedes(it)) {
            return Outcome::Failed(CHANGED.into());
        }
        if let Outcome::Part(part) = &outcome {
            // Merging frees what other parts have too, and checks the rest.
            let _ = self.memory.hold(part.bytes() as usize);
        }
        outcome
    }

    /// Merges a part into `all`, and then returns [`Outcome::Done`]. Other outcomes are only decoded.
    pub fn merge(&self, all: &mut Part, outcome: Outcome) -> Outcome {
        match (self.decode(outcome), &self.query, self.work.pass()) {
            (Outcome::Part(part), Some(query), Some(pass)) => {
                match query.merge(all, part, pass, &self.memory) {
                    Ok(()) => Outcome::Done,
                    Err(error) => Outcome::Failed(error.text().into()),
                }
            }
            (outcome, ..) => outcome,
        }
    }

    /// Does the work. `arguments` are those of the query, if it is not parsed yet. A part includes `earlier`.
    pub(super) fn run(
        &self,
        arguments: Vec<Vec<u8>>,
        view: &View,
        earlier: Part,
    ) -> Result<Outcome, CommandError> {
        let budget = self.budget();
        let parse = || Query::parse(self.definition.clone(), arguments).map(Arc::new);
        let query = || self.query.clone().map_or_else(parse, Ok);
        match &self.work {
            Work::Summary | Work::Unused | Work::Touch(_) => Ok(Outcome::Summary(view.summary())),
            Work::Statistics => query()?.statistics(view, &budget).map(Outcome::Statistics),
            Work::Pass(statistics, pass) => {
                let query = query()?;
                let rights = self.rights.as_deref().map(|rights| {
                    let call = OwnedArgs::new(&query.arguments[..3]);
                    let command = registry()
                        .find(&query.arguments[0])
                        .ok_or(CommandError::Syntax);
                    command.map(|it| {
                        User::from_rights(rights).found_keys(it, &call.as_args(), self.database)
                    })
                });
                let may_read = rights
                    .transpose()?
                    .map(|rights| move |key: &[u8]| rights.reads(key));
                let may_read: KeyFilter = may_read.as_ref().map(|it| it as _);
                query
                    .run(view, earlier, pass, statistics.as_ref(), may_read, &budget)
                    .map(Outcome::Part)
            }
        }
    }
}

impl Outcome {
    pub(super) fn retry(reason: &str) -> Self {
        Self::Retry(reason.into())
    }

    /// Whether the replica's index is incomplete. Another replica's may not be.
    pub fn is_unbuilt(&self) -> bool {
        match self {
            Self::Retry(reason) => reason == BUILDING,
            Self::Summary(summary) => summary.unindexed > 0.0,
            _ => false,
        }
    }

    /// For an error reply to an internal command.
    pub(super) fn of_error(reply: &[u8]) -> Self {
        let text = String::from_utf8_lossy(
            reply
                .strip_prefix(b"-")
                .unwrap_or(b"ERR invalid reply from another node"),
        );
        let text = text.lines().next().unwrap_or_default();
        match text.strip_prefix("TRYAGAIN") {
            Some(reason) => Self::retry(reason.trim()),
            None => Self::Failed(text.into()),
        }
    }

    pub fn into_reply(self) -> Vec<u8> {
        match self {
            Self::Encoded(reply) => reply,
            outcome => reply_of(outcome),
        }
    }
}

fn reply_of(value: impl Encode) -> Vec<u8> {
    let bytes = bincode::encode_to_vec(value, ENCODING).expect("encoding into memory cannot fail");
    let mut out = Vec::new();
    Reply::new(&mut out, Proto::Resp2).bulk(&bytes);
    out
}
