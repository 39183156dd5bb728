//! The function libraries that a node knows. The scripting family loads and runs them.

use super::shebang::ScriptFlags;
use std::collections::BTreeMap;
use std::sync::Arc;

/// A snapshot of all libraries of the cluster.
#[derive(Clone, Debug, Default)]
pub struct Functions {
    pub(crate) libraries: BTreeMap<String, Arc<Library>>,
    /// Each function's library and its index there, by lowercase name: FCALL ignores case.
    pub(crate) functions: BTreeMap<String, (Arc<Library>, usize)>,
}

/// A library and the functions that its code registered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Library {
    pub name: String,
    pub code: Vec<u8>,
    /// The SHA-1 of the code, in hexadecimal.
    pub digest: [u8; 40],
    /// In the order in which they were registered. There is at least one.
    pub functions: Vec<Function>,
    /// Whether its functions use only the keys passed to them.
    pub names_its_keys: bool,
    pub mentions: Mentions,
}

/// A function as its library describes it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Function {
    pub name: String,
    pub description: Option<Vec<u8>>,
    pub flags: ScriptFlags,
}

/// The kinds of commands that a script's text names. One that takes a command from its arguments counts as naming all.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Mentions {
    /// Commands that the node answers.
    pub node: bool,
    /// Commands that list, count or flush all keys.
    pub all_keys: bool,
    /// PUBLISH or SPUBLISH. This one is set only by the name itself.
    pub publish: bool,
}
