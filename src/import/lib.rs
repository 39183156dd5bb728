//! Imports data from Redis or Valkey, from files or by replication, and sends it to ringfort as an
//! ordinary client. The caller supplies the connections.

#![forbid(unsafe_code)]

mod commands;
mod deadlines;
pub(crate) mod error;
mod evictions;
mod field_deadlines;
mod files;
mod follow;
mod groups;
mod indexes;
mod link;
mod newer_redis;
mod one_database;
mod overwritten;
mod parts;
mod pipelined_sender;
mod rdb;
mod restored;
mod scan;
mod send;
mod source;
mod stored_ttls;
mod tally;
mod walk;

pub use crate::error::ImportError;
pub use commands::{CommandFileError, CommandProblem, CommandReader};
pub use files::{data_files, data_of_server, FilesError};
pub use follow::{
    abandon, as_importer, cut_over, end_without_source, follow, followed_into, forget_order,
    order_node, ConnectAt, ConnectTo, CutOverRequest, FollowEnd, FollowError, FollowOrder,
    FollowStats, FollowedInto, NodeOrder, SampleTally,
};
pub use link::{Answer, Duplex, LinkError, ServerLink};
pub use rdb::{RdbError, RdbIndex, RdbItem, RdbKey, RdbProblem, RdbReader, RdbValue};
pub use restored::RestoredKeys;
pub use send::{Import, ImportOptions};
pub use source::{ByteSource, SourceError};
pub use tally::{ImportTally, RefusedKeys};
pub use walk::{check, FileError, FileItem, FileProblem, FilesReader, FilesView};
