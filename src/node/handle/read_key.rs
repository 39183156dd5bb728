//! Reads one key, on any worker or node, for the HTTP route that inspects keys.

use std::future::Future;
use std::pin::Pin;

use crate::context::Dispatcher;
use crate::request::line::CommandLine;
use ringfort_protocol::OwnedArgs;
use tokio::sync::oneshot;

use crate::request::invocation::Invocation;
use crate::shared::Shared;

/// A reply in RESP2.
pub type ReplyFuture = Pin<Box<dyn Future<Output = Vec<u8>> + Send>>;

/// The reply while the node starts or stops.
pub const NOT_SERVING: &[u8] =
    b"-CLUSTERDOWN this node is not serving requests; try another node\r\n";

/// A command that reads one key.
#[derive(Clone, Debug)]
pub struct KeyRead {
    pub database: u16,
    pub words: Vec<Vec<u8>>,
    /// The index of the key in `words`.
    pub key_at: usize,
}

impl Shared {
    /// Runs the read on the key's group without updating LRU data. The caller checks permissions.
    pub(crate) fn read_one_key(&self, read: KeyRead) -> ReplyFuture {
        let (sender, reply) = oneshot::channel();
        self.task(0, move |worker| {
            let words = OwnedArgs::new(&read.words);
            let args = words.as_args();
            let send = move |reply: &[u8]| drop(sender.send(reply.to_vec()));
            let mut target = worker.cx.io.call_back(Box::new(send));
            target.untouched = true;
            let Some(line) = CommandLine::resolve(args).filter(|it| !it.command.is_write) else {
                let error = "ERR not a read-only command";
                return worker.cx.complete_error(target, error);
            };
            let invocation = Invocation::for_reply(&target, line, read.database);
            let group = worker.cx.group_of(args.at(read.key_at));
            worker.send(&invocation, group, target);
            worker.cx.flush_wanted = true;
        });
        Box::pin(async move { reply.await.unwrap_or_else(|_| NOT_SERVING.to_vec()) })
    }
}
