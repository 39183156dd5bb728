//! SCRIPT LOAD, EXISTS, FLUSH and KILL in a cluster, and EVALSHA in MULTI.

use ringfort_node::api::OperatorRequest;
use ringfort_node::scripting::sharing::{parse_sha, write_existing, write_text, ScriptTask};
use ringfort_node::Shared;
use ringfort_protocol::{Proto, Reply};

use super::functions::submit;
use crate::script_copies::{fetch, share};
use crate::script_kill::kill_elsewhere;

/// Runs the task and returns its command's reply, which is the same in RESP2 and RESP3.
pub async fn run(shared: &Shared, task: ScriptTask) -> Vec<u8> {
    let mut out = Vec::new();
    match task {
        ScriptTask::Share(sha) => {
            share(shared, sha).await;
            Reply::new(&mut out, Proto::Resp2).bulk(&sha);
        }
        ScriptTask::Exists(args) => {
            let args = args.as_args();
            fetch(shared, args.from(2).filter_map(parse_sha)).await;
            let mut reply = Reply::new(&mut out, Proto::Resp2);
            write_existing(&shared.scripts, &args, &mut reply);
        }
        ScriptTask::Show(sha) => {
            fetch(shared, std::iter::once(sha)).await;
            let mut reply = Reply::new(&mut out, Proto::Resp2);
            write_text(&shared.scripts, &sha, &mut reply);
        }
        ScriptTask::Queued(sha) => {
            fetch(shared, std::iter::once(sha)).await;
            Reply::new(&mut out, Proto::Resp2).simple("QUEUED");
        }
        ScriptTask::Kill { functions } => out = kill_elsewhere(shared, functions).await,
        ScriptTask::Flush => {
            out = submit(shared, OperatorRequest::FlushScripts, "the scripts").await;
        }
    }
    out
}
