//! The messages by which nodes share their script caches. `control_plane/script_copies.rs` sends them.

use bincode::{Decode, Encode};
use tokio::sync::Semaphore;

pub use ringfort_commands::scripting::busy::kill_reply;
pub use ringfort_commands::scripting::{parse_sha, write_existing, write_text, ScriptTask, Sha};
use ringfort_commands::scripting::{ScriptBatch, ScriptOrigin, Scripts};

use crate::peer::CONTROL_BYTES_MAX;

/// The scripts in one message. A larger script stays on the node that has it.
const MESSAGE_BYTES_MAX: usize = CONTROL_BYTES_MAX - 1024;
/// The encoded origin and length of a script.
const SCRIPT_HEADER_BYTES: usize = 9;
/// Client commands that may talk to other nodes at a time. Clients must not use up the control
/// connections of other nodes, which also carry heartbeats.
const COMMANDS_IN_FLIGHT_MAX: usize = 8;

/// Admits client commands to the script caches of other nodes.
pub struct ScriptRequests(pub Semaphore);

impl Default for ScriptRequests {
    fn default() -> Self {
        Self(Semaphore::new(COMMANDS_IN_FLIGHT_MAX))
    }
}

/// A request to another node's script cache.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum ScriptRequest {
    /// Stores scripts. The response has only the receiver's generation.
    Put(ScriptPage),
    /// Returns scripts in digest order behind `after`: those in `only`, or else all.
    Get {
        only: Option<Vec<Sha>>,
        after: Option<Sha>,
    },
}

/// A [`ScriptBatch`] in a message.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct ScriptPage {
    pub generation: u64,
    /// Whether each was loaded by SCRIPT LOAD, and its text.
    scripts: Vec<(bool, Vec<u8>)>,
    pub resume_after: Option<Sha>,
}

impl ScriptRequest {
    pub fn answer(self, scripts: &Scripts) -> ScriptPage {
        match self {
            Self::Put(page) => {
                page.store_in(scripts);
                ScriptPage {
                    generation: scripts.generation(),
                    ..ScriptPage::default()
                }
            }
            Self::Get { only, after } => ScriptPage::of(scripts, only.as_deref(), after),
        }
    }
}

impl ScriptPage {
    /// See [`Scripts::export`].
    pub fn of(scripts: &Scripts, only: Option<&[Sha]>, after: Option<Sha>) -> Self {
        let size = |text: &[u8]| SCRIPT_HEADER_BYTES + text.len();
        let batch = scripts.export(only, after, MESSAGE_BYTES_MAX, size);
        let texts = batch.scripts.iter();
        let texts = texts.map(|(origin, text)| (*origin == ScriptOrigin::Loaded, text.to_vec()));
        Self {
            generation: batch.generation,
            scripts: texts.collect(),
            resume_after: batch.resume_after,
        }
    }

    /// See [`Scripts::import`].
    pub fn store_in(self, scripts: &Scripts) {
        let script = |(is_loaded, text): (bool, Vec<u8>)| match is_loaded {
            true => (ScriptOrigin::Loaded, text.into()),
            false => (ScriptOrigin::Run, text.into()),
        };
        scripts.import(ScriptBatch {
            generation: self.generation,
            scripts: self.scripts.into_iter().map(script).collect(),
            resume_after: self.resume_after,
        });
    }
}
