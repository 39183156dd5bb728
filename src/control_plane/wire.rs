//! The control RPCs between nodes and their encoding: one tag byte, then the payload. Decoding
//! enforces size limits.

use ringfort_cluster::codec::{self, CodecError};
use ringfort_cluster::control_codec::ControllerMessageError;
use ringfort_cluster::heal::{HealAnswer, HealRequest};
use ringfort_cluster::recover::{RecoverAnswer, RecoverRequest};
use ringfort_cluster::suspects::{SuspectsAnswer, SuspectsRequest};
use ringfort_cluster::topology::{ChangeId, Topology, TopologyError, NODES_MAX};
use ringfort_cluster::{Epoch, GroupId, NodeId, Term};
use ringfort_controller::bootstrap::{
    shortened, BootstrapMessage, MessageError, ADDRESS_BYTES_MAX, REASON_BYTES_MAX,
};
use ringfort_controller::placement::Reservation;
use ringfort_controller::{
    ClockReading, NodeReport, NodeUsage, Order, ReportDelta, Traffic, GROUPS_OF_REPORT_MAX,
};
use ringfort_node::api::{OperatorAnswer, OperatorRequest};
use ringfort_node::changefeed::feed_rpc::{FeedRequest, FeedResponse};
use ringfort_node::membership::sentinel::Fitness;
use ringfort_node::notify::tracking::Invalidation;
use ringfort_node::reply::held::PartRequest;
use ringfort_node::scripting::sharing::{ScriptPage, ScriptRequest};
use ringfort_node::search::{CursorAnswer, CursorRequest, ReplicaRequest};
use ringfort_node::snapshot::digests::{DigestAnswer, DigestRequest};

/// The layout of a [`ReportAnswer`].
const SCHEMA: u16 = 1;

// Releases before 0.6.0 also sent 11, 16, and 2 as a request.
const BOOTSTRAP: u8 = 1;
const REPORT: u8 = 2;
const ORDER: u8 = 3;
const OFFER: u8 = 4;
const REFUSED: u8 = 5;
const SUSPECTS: u8 = 6;
const OPERATE: u8 = 7;
const DIGEST: u8 = 8;
const RECOVER: u8 = 9;
const CLOCK: u8 = 10;
const FEED: u8 = 12;
const HEAL: u8 = 13;
const SCRIPTS: u8 = 14;
const FITNESS: u8 = 15;
const REPORT_WITH_USAGE: u8 = 17;
const RESERVE: u8 = 24;
const SHORT_REPORT: u8 = 20;
const SEARCH: u8 = 25;
const CURSOR: u8 = 26;
const CHANGE: u8 = 30;
const LEASE: u8 = 40;
const REPLY_PART: u8 = 41;
const SIZES: u8 = 42;
const REDIRECT: u8 = 43;

/// The largest admin request: the code of all functions that a cluster may have, in base64.
const OPERATE_BYTES_MAX: usize = 2 << 20;

/// A control request.
#[derive(Debug, Clone, PartialEq)]
pub enum ControlRequest {
    /// Joining, forming or rejoining a cluster.
    Bootstrap(BootstrapMessage),
    /// A node's heartbeat to the meta leader.
    Report(Box<NodeReport>, Option<Traffic>, Box<NodeUsage>),
    /// A [`ControlRequest::Report`] without what its receiver knows.
    ShortReport(ShortReport, Box<ControlRequest>),
    /// For the leader of a group.
    Order(Order),
    /// A topology that is probably newer than the receiver's.
    Offer(Box<Topology>),
    /// About replicas that may have lost acknowledged writes.
    Suspects(SuspectsRequest),
    /// An admin request from another node.
    Operate(Box<OperatorRequest>),
    /// The same for a change that may be sent again. Answered by [`Response::Operate`].
    Change(Attempt, Box<OperatorRequest>),
    /// About the digest of the receiver's replica of a shard.
    Digest(DigestRequest),
    /// Forced recovery of groups that have permanently lost their quorum.
    Recover(RecoverRequest),
    /// Reads the meta leader's clock, and carries the sender's last measured offset from it.
    Clock(Option<ClockReading>),
    /// What the node has applied, and its snapshots.
    Feed(FeedRequest),
    /// About leases and restarts of the meta group.
    Heal(HealRequest),
    /// For the receiver's script cache.
    Scripts(ScriptRequest),
    /// Whether the receiver can be the Sentinel master.
    Fitness,
    /// The room that the receiver must keep free for incoming replicas.
    Reserve(Vec<Reservation>),
    /// For the receiver's search index.
    Search(ReplicaRequest),
    /// For a search cursor that the receiver has.
    Cursor(Box<CursorRequest>),
    /// About metadata leases. Requires semantics version 12.
    Lease(LeaseRequest),
    /// For the reads that the receiver holds. Requires semantics version 12.
    ReplyPart(PartRequest),
    /// For the sizes of the receiver's replica of a group. Requires semantics version 12.
    Sizes(GroupId),
    /// For the client with this id, if the receiver has it. Requires semantics version 12.
    Redirect(u64, Invalidation),
}

/// The response to the request of the same name.
#[derive(Debug, Clone, PartialEq)]
pub enum Response {
    Bootstrap(Box<BootstrapMessage>),
    Report(Box<ReportAnswer>),
    /// The answer and the version of its leaders, which are left out if the sender has them. `None`:
    /// the report builds on one that the receiver does not have.
    ShortReport(Option<(u64, Box<ReportAnswer>)>),
    /// The reason if the order was not carried out.
    Order(Result<(), String>),
    /// The receiver's epoch after the offer.
    Offer(Epoch),
    Suspects(SuspectsAnswer),
    Operate(Box<OperatorAnswer>),
    Digest(DigestAnswer),
    Recover(RecoverAnswer),
    Clock(ClockAnswer),
    Feed(FeedResponse),
    Heal(HealAnswer),
    Scripts(ScriptPage),
    Fitness(Fitness),
    Reserve,
    Search(Vec<u8>),
    Cursor(Box<CursorAnswer>),
    Lease(LeaseAnswer),
    ReplyPart(Vec<u8>),
    /// As the reply to RF.SIZES.
    Sizes(Vec<u8>),
    /// Whether the receiver has that client.
    Redirect(bool),
    /// The receiver cannot serve the request.
    Refused(String),
}

#[derive(Debug, Clone, PartialEq, Eq, bincode::Encode, bincode::Decode)]
pub enum LeaseRequest {
    /// The sender has this epoch.
    Renew(Epoch),
    /// An encoded topology with changed users or functions, which the receiver has to store.
    Fence(Vec<u8>),
}

#[derive(Debug, Clone, PartialEq, Eq, bincode::Encode, bincode::Decode)]
pub enum LeaseAnswer {
    /// The receiver knows no epoch after `epoch`. `newer` is its encoded topology, if the sender lacks that.
    Granted {
        by_leader: bool,
        epoch: Epoch,
        newer: Option<Vec<u8>>,
    },
    /// For how many microseconds each node may still use the receiver's earlier grants.
    Fenced(Vec<(NodeId, u64)>),
}

/// One attempt to make a client's change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, bincode::Encode, bincode::Decode)]
pub struct Attempt {
    pub id: ChangeId,
    /// An earlier attempt may have been applied, or may still arrive.
    pub is_repeat: bool,
}

/// What a shortened report leaves out, and what its answer may.
#[derive(Debug, Clone, PartialEq, Eq, bincode::Encode, bincode::Decode)]
pub struct ShortReport {
    pub delta: ReportDelta,
    /// The version of the leaders in the last answer.
    pub leaders: Option<u64>,
}

/// A reading of the meta leader's clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, bincode::Encode, bincode::Decode)]
pub struct ClockAnswer {
    /// Microseconds since the Unix epoch.
    pub wall_us: u64,
    /// The majority's offset from `wall_us`, if a majority agrees.
    pub most_ahead_us: Option<i64>,
}

/// The response to a report.
#[derive(Debug, Clone, Default, PartialEq, Eq, bincode::Encode, bincode::Decode)]
pub struct ReportAnswer {
    /// Whether the receiver has accepted the report as the meta leader, and holds the lease. The sender
    /// then takes its topology for current.
    pub taken: bool,
    /// The meta leader and its address, if known.
    pub leader: Option<(NodeId, String)>,
    /// The encoded topology, if it is newer than the sender's.
    pub topology: Option<Vec<u8>>,
    /// The leaders of all groups, as far as they are known.
    pub leaders: Vec<(GroupId, Term, NodeId)>,
    /// The nodes that are considered down.
    pub down: Vec<NodeId>,
}

/// Why a control message cannot be encoded or decoded.
#[derive(Debug, thiserror::Error)]
pub enum ControlError {
    #[error("unknown message type {0}: it was sent by a newer ringfort")]
    Kind(u8),
    #[error("empty message")]
    Empty,
    #[error("{0}")]
    Bootstrap(#[from] MessageError),
    #[error("{0}")]
    Controller(#[from] ControllerMessageError),
    #[error("{0}")]
    Topology(#[from] TopologyError),
    #[error("malformed message: {0}")]
    Codec(#[from] CodecError),
    #[error("malformed admin message: {0}")]
    Operate(#[from] serde_json::Error),
    #[error("invalid message: {0}")]
    Invalid(&'static str),
}

/// The sender checks the limit too, so that its client gets a refusal at once.
fn admin_request(bytes: &[u8]) -> Result<&[u8], ControlError> {
    match bytes.len() <= OPERATE_BYTES_MAX {
        true => Ok(bytes),
        false => Err(ControlError::Invalid("request too long")),
    }
}

fn tagged(kind: u8, rest: &[u8]) -> Vec<u8> {
    [&[kind], rest].concat()
}

fn kind_of(bytes: &[u8]) -> Result<(u8, &[u8]), ControlError> {
    let (kind, rest) = bytes.split_first().ok_or(ControlError::Empty)?;
    Ok((*kind, rest))
}

fn checked_reason(text: String) -> Result<String, ControlError> {
    match text.len() <= REASON_BYTES_MAX {
        true => Ok(text),
        false => Err(ControlError::Invalid("reason too long")),
    }
}

impl ControlRequest {
    /// Fails if the request exceeds the codec's size limit.
    pub fn encode(&self) -> Result<Vec<u8>, ControlError> {
        Ok(match self {
            Self::Bootstrap(message) => tagged(BOOTSTRAP, &message.encode()?),
            Self::Report(report, traffic, usage) => {
                let parts = (traffic, report.encode()?, usage.encode()?);
                tagged(REPORT_WITH_USAGE, &codec::encode(&parts)?)
            }
            Self::ShortReport(short, report) => {
                let parts = [codec::encode(short)?, report.encode()?];
                tagged(SHORT_REPORT, &parts.concat())
            }
            Self::Order(order) => tagged(ORDER, &order.encode()?),
            Self::Offer(topology) => tagged(OFFER, &topology.encode()?),
            Self::Suspects(request) => tagged(SUSPECTS, &request.encode()?),
            Self::Recover(request) => tagged(RECOVER, &request.encode()?),
            Self::Clock(told) => tagged(CLOCK, &codec::encode(told)?),
            Self::Operate(request) => tagged(OPERATE, admin_request(&request.to_json()?)?),
            Self::Change(attempt, request) => {
                let parts = [codec::encode(attempt)?, request.to_json()?];
                tagged(CHANGE, admin_request(&parts.concat())?)
            }
            Self::Digest(request) => tagged(DIGEST, &request.encode()),
            Self::Feed(request) => tagged(FEED, &codec::encode(request)?),
            Self::Heal(request) => tagged(HEAL, &request.encode()?),
            Self::Scripts(request) => tagged(SCRIPTS, &codec::encode(request)?),
            Self::ReplyPart(request) => tagged(REPLY_PART, &codec::encode(request)?),
            Self::Redirect(client, keys) => tagged(REDIRECT, &codec::encode(&(client, keys))?),
            Self::Sizes(group) => tagged(SIZES, &codec::encode(group)?),
            Self::Lease(request) => tagged(LEASE, &codec::encode(request)?),
            Self::Cursor(request) => tagged(CURSOR, &codec::encode(request)?),
            Self::Search(request) => tagged(SEARCH, &codec::encode(request)?),
            Self::Fitness => tagged(FITNESS, &[]),
            Self::Reserve(reservations) => tagged(RESERVE, &codec::encode(reservations)?),
        })
    }

    /// Fails if the bytes are from another version, corrupt, or beyond a limit.
    pub fn decode(bytes: &[u8]) -> Result<Self, ControlError> {
        let (kind, rest) = kind_of(bytes)?;
        Ok(match kind {
            BOOTSTRAP => Self::Bootstrap(BootstrapMessage::decode(rest)?),
            REPORT_WITH_USAGE => {
                // Later versions can append further parts.
                let ((traffic, report, usage), _) =
                    codec::decode_prefix::<(_, Vec<u8>, Vec<u8>)>(rest)?;
                let (report, usage) = (NodeReport::decode(&report)?, NodeUsage::decode(&usage)?);
                Self::Report(Box::new(report), traffic, Box::new(usage))
            }
            SHORT_REPORT => {
                let (short, length) = codec::decode_prefix::<ShortReport>(rest)?;
                if kind_of(&rest[length..])?.0 != REPORT_WITH_USAGE {
                    return Err(ControlError::Invalid("not a report"));
                }
                Self::ShortReport(short, Box::new(Self::decode(&rest[length..])?))
            }
            ORDER => Self::Order(Order::decode(rest)?),
            OFFER => Self::Offer(Box::new(Topology::decode(rest)?)),
            SUSPECTS => Self::Suspects(SuspectsRequest::decode(rest)?),
            RECOVER => Self::Recover(RecoverRequest::decode(rest)?),
            CLOCK => Self::Clock(codec::decode(rest)?),
            FEED => Self::Feed(codec::decode(rest)?),
            SCRIPTS => Self::Scripts(codec::decode(rest)?),
            HEAL => Self::Heal(HealRequest::decode(rest)?),
            FITNESS if rest.is_empty() => Self::Fitness,
            LEASE => Self::Lease(codec::decode(rest)?),
            CURSOR => Self::Cursor(codec::decode(rest)?),
            SEARCH => Self::Search(codec::decode(rest)?),
            REPLY_PART => Self::ReplyPart(codec::decode(rest)?),
            SIZES => Self::Sizes(codec::decode(rest)?),
            REDIRECT => {
                let (client, keys) = codec::decode(rest)?;
                Self::Redirect(client, keys)
            }
            RESERVE => match codec::decode::<Vec<Reservation>>(rest)? {
                all if all.len() <= GROUPS_OF_REPORT_MAX => Self::Reserve(all),
                _ => return Err(ControlError::Invalid("too many reservations")),
            },
            OPERATE => Self::Operate(Box::new(OperatorRequest::from_json(admin_request(rest)?)?)),
            CHANGE => {
                let (attempt, length) = codec::decode_prefix(admin_request(rest)?)?;
                let request = OperatorRequest::from_json(&rest[length..])?;
                Self::Change(attempt, Box::new(request))
            }
            DIGEST => Self::Digest(DigestRequest::decode(rest)?),
            kind => return Err(ControlError::Kind(kind)),
        })
    }
}

impl Response {
    pub fn bootstrap(message: BootstrapMessage) -> Self {
        Self::Bootstrap(Box::new(message))
    }

    /// Fails if the response exceeds the codec's size limit.
    pub fn encode(&self) -> Result<Vec<u8>, ControlError> {
        Ok(match self {
            Self::Bootstrap(message) => tagged(BOOTSTRAP, &message.encode()?),
            Self::Report(answer) => tagged(REPORT, &answer.encode()?),
            Self::Lease(answer) => tagged(LEASE, &codec::encode(answer)?),
            Self::Cursor(answer) => tagged(CURSOR, &codec::encode(answer)?),
            Self::Search(reply) => tagged(SEARCH, reply),
            Self::ShortReport(None) => tagged(SHORT_REPORT, &[]),
            Self::ShortReport(Some((version, answer))) => {
                let parts = [codec::encode(version)?, answer.encode()?];
                tagged(SHORT_REPORT, &parts.concat())
            }
            Self::Order(done) => {
                let refused = done.as_ref().err().map(|text| shortened(text));
                tagged(ORDER, &codec::encode(&refused)?)
            }
            Self::Offer(epoch) => tagged(OFFER, &codec::encode(epoch)?),
            Self::Suspects(answer) => tagged(SUSPECTS, &answer.encode()?),
            Self::Recover(answer) => tagged(RECOVER, &answer.encode()?),
            Self::Clock(answer) => tagged(CLOCK, &codec::encode(answer)?),
            Self::Operate(answer) => tagged(OPERATE, &answer.to_json()?),
            Self::Digest(answer) => tagged(DIGEST, &answer.encode()),
            Self::Feed(answer) => tagged(FEED, &codec::encode(answer)?),
            Self::Heal(answer) => tagged(HEAL, &answer.encode()?),
            Self::Scripts(page) => tagged(SCRIPTS, &codec::encode(page)?),
            Self::Fitness(fitness) => tagged(FITNESS, &codec::encode(fitness)?),
            Self::ReplyPart(part) => tagged(REPLY_PART, part),
            Self::Redirect(is_found) => tagged(REDIRECT, &codec::encode(is_found)?),
            Self::Sizes(reply) => tagged(SIZES, reply),
            Self::Reserve => tagged(RESERVE, &[]),
            Self::Refused(text) => tagged(REFUSED, &codec::encode(&shortened(text))?),
        })
    }

    /// Fails if the bytes are from another version, corrupt, or beyond a limit.
    pub fn decode(bytes: &[u8]) -> Result<Self, ControlError> {
        let (kind, rest) = kind_of(bytes)?;
        Ok(match kind {
            BOOTSTRAP => Self::bootstrap(BootstrapMessage::decode(rest)?),
            REPORT => Self::Report(Box::new(ReportAnswer::decode(rest)?)),
            SHORT_REPORT if rest.is_empty() => Self::ShortReport(None),
            SHORT_REPORT => {
                let (version, length) = codec::decode_prefix::<u64>(rest)?;
                let answer = ReportAnswer::decode(&rest[length..])?;
                Self::ShortReport(Some((version, Box::new(answer))))
            }
            ORDER => match codec::decode(rest)? {
                Some(reason) => Self::Order(Err(checked_reason(reason)?)),
                None => Self::Order(Ok(())),
            },
            OFFER => Self::Offer(codec::decode(rest)?),
            SUSPECTS => Self::Suspects(SuspectsAnswer::decode(rest)?),
            RECOVER => Self::Recover(RecoverAnswer::decode(rest)?),
            CLOCK => Self::Clock(codec::decode(rest)?),
            OPERATE => Self::Operate(Box::new(OperatorAnswer::from_json(rest)?)),
            DIGEST => Self::Digest(DigestAnswer::decode(rest)?),
            FEED => Self::Feed(codec::decode(rest)?),
            SCRIPTS => Self::Scripts(codec::decode(rest)?),
            HEAL => Self::Heal(HealAnswer::decode(rest)?),
            LEASE => Self::Lease(codec::decode(rest)?),
            CURSOR => Self::Cursor(codec::decode(rest)?),
            SEARCH => Self::Search(rest.to_vec()),
            REPLY_PART => Self::ReplyPart(rest.to_vec()),
            SIZES => Self::Sizes(rest.to_vec()),
            REDIRECT => Self::Redirect(codec::decode(rest)?),
            FITNESS => Self::Fitness(codec::decode(rest)?),
            RESERVE if rest.is_empty() => Self::Reserve,
            REFUSED => Self::Refused(checked_reason(codec::decode(rest)?)?),
            kind => return Err(ControlError::Kind(kind)),
        })
    }
}

impl ReportAnswer {
    fn encode(&self) -> Result<Vec<u8>, ControlError> {
        let mut bytes = codec::encode(&SCHEMA)?;
        codec::encode_into(self, &mut bytes)?;
        Ok(bytes)
    }

    fn decode(bytes: &[u8]) -> Result<Self, ControlError> {
        let (schema, length) = codec::decode_prefix::<u16>(bytes)?;
        if schema != SCHEMA {
            return Err(ControlError::Invalid("unsupported schema"));
        }
        let answer: Self = codec::decode(&bytes[length..])?;
        let address = answer.leader.as_ref().map_or(0, |(_, at)| at.len());
        match () {
            () if address > ADDRESS_BYTES_MAX => Err(ControlError::Invalid("address too long")),
            () if answer.leaders.len() > GROUPS_OF_REPORT_MAX => {
                Err(ControlError::Invalid("too many leaders"))
            }
            () if answer.down.len() > NODES_MAX => Err(ControlError::Invalid("too many nodes")),
            () => Ok(answer),
        }
    }
}

#[cfg(test)]
mod tests;
