//! The arguments and cursors of Valkey's CLUSTERSCAN. It is a SCAN of all slots, which any node answers.

use ringfort_protocol::{OwnedArgs, Reply};
use ringfort_store::Keyspace;

use crate::scan::parse_cursor;
use crate::{Call, CommandError, CommandResult};

/// Valkey's cursors are `fingerprint-{tag}-position`, and clients send each to the master of its tag. This tag is of slot 0.
const CURSOR_PREFIX: &str = "0-{06S}-";

/// A parsed CLUSTERSCAN.
pub struct ClusterScan {
    /// The equivalent SCAN, whose options are not validated yet.
    pub scan: OwnedArgs,
    /// The only slot whose keys are wanted.
    pub slot: Option<u16>,
}

impl ClusterScan {
    pub const NAME: &str = "CLUSTERSCAN";

    pub fn parse(call: &Call) -> Result<Self, CommandError> {
        let position = match call.arg(1) {
            b"0" => Some(call.arg(1)),
            cursor => cursor.strip_prefix(CURSOR_PREFIX.as_bytes()),
        };
        let position = position.filter(|it| parse_cursor(it).is_ok());
        let position = position.ok_or(CommandError::new("ERR Invalid cursor"))?;
        let (mut scan, mut slot) = (OwnedArgs::new([b"SCAN", position]), None);
        for at in (2..call.len()).step_by(2) {
            if at + 1 == call.len() || !call.is_word(at, "SLOT") {
                scan.extend(call.args.from(at).take(2));
                continue;
            }
            let number = call.int(at + 1).ok().and_then(super::slot);
            let number = number.ok_or(CommandError::new("ERR Invalid or out of range slot"))?;
            if slot.replace(number).is_some() {
                return Err(CommandError::new(
                    "ERR SLOT option can only be specified once",
                ));
            }
        }
        Ok(Self { scan, slot })
    }

    /// The client's form of a SCAN cursor.
    pub fn cursor(position: u64) -> String {
        match position {
            0 => "0".into(),
            _ => format!("{CURSOR_PREFIX}{position}"),
        }
    }
}

/// The node sends SCAN to the groups instead, so no group runs this for a client.
pub(super) fn on_one_group(_: &Keyspace, _: &Call, _: &mut Reply) -> CommandResult {
    Err(CommandError::new(
        "ERR CLUSTERSCAN cannot run on a single group",
    ))
}
