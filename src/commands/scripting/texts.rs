//! Avoids copying a script's text with its call. The call carries only the digest, and the code that runs it lends the
//! text. A text can be tens of kilobytes, and a call is copied several times before it runs.

use std::cell::RefCell;
use std::sync::Arc;

use ringfort_protocol::{Args, OwnedArgs};

use crate::state::scripts::Sha;

/// A script that calls name by its digest.
#[derive(Clone)]
pub struct ScriptText {
    pub sha: Sha,
    pub body: Arc<[u8]>,
}

thread_local! {
    static LENT: RefCell<Vec<ScriptText>> = const { RefCell::new(Vec::new()) };
}

/// Runs `run` with these scripts available to the calls that name them.
pub fn with_texts<R>(texts: &[ScriptText], run: impl FnOnce() -> R) -> R {
    if texts.is_empty() {
        return run();
    }
    LENT.set(texts.to_vec());
    let result = run();
    LENT.take();
    result
}

/// The script that a call names, if it was lent.
pub(super) fn lent(named: &[u8]) -> Option<Arc<[u8]>> {
    let sha = digest(named)?;
    LENT.with_borrow(|lent| {
        let found = lent.iter().find(|text| text.sha == sha);
        found.map(|text| text.body.clone())
    })
}

/// The argument as a digest, if it is one. No valid script consists of 40 hexadecimal digits.
pub(super) fn digest(named: &[u8]) -> Option<Sha> {
    let mut sha: Sha = named.try_into().ok()?;
    sha.make_ascii_lowercase();
    sha.iter().all(u8::is_ascii_hexdigit).then_some(sha)
}

impl ScriptText {
    /// The call's arguments with the digest replaced by the text.
    pub fn put_into(&self, args: &Args) -> OwnedArgs {
        super::callee::with_callee(args, &self.body)
    }
}
