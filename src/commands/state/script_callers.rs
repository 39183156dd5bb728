//! Who has called a script, for the logs and notifications of the node that runs it.

use std::io::Write;

use crate::Session;

/// The length of a [`ScriptClient`] in hexadecimal, and of the separators of a [`ScriptCaller`].
const IDS_BYTES_MAX: usize = 32 + 16 + 3;

/// The caller of a script, for ACL LOG and for the audit line of a flush.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScriptCaller<'a> {
    pub client: ScriptClient,
    pub address: &'a [u8],
    pub user: &'a [u8],
}

impl<'a> ScriptCaller<'a> {
    /// The caller of a session on `node`, as one word for [`Terms::caller`].
    pub fn encode(node: u128, session: &Session) -> Vec<u8> {
        let (address, user) = (session.address.as_bytes(), session.user_name());
        let mut word = Vec::with_capacity(IDS_BYTES_MAX + address.len() + user.len());
        writeln!(word, "{node:x}\n{:x}", session.id).expect("a vector takes all");
        word.extend(address.iter().map(|byte| match byte {
            b' ' | b'\n' => b'_',
            byte => *byte,
        }));
        word.push(b'\n');
        word.extend_from_slice(user);
        word
    }

    pub fn decode(word: &'a [u8]) -> Option<Self> {
        let mut fields = word.splitn(4, |byte| *byte == b'\n');
        let mut hex = || u128::from_str_radix(std::str::from_utf8(fields.next()?).ok()?, 16).ok();
        let (node, id) = (hex()?, hex()?.try_into().ok()?);
        Some(Self {
            client: ScriptClient { node, id },
            address: fields.next()?,
            user: fields.next()?,
        })
    }
}

/// The connection that has called a script. Scripts run on other nodes too, and report their ACL denials to its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScriptClient {
    /// The id of its node.
    pub node: u128,
    /// As CLIENT ID shows it.
    pub id: u64,
}
