//! Runs commands on behalf of an HTTP client, with the permissions of its user.

use std::io;
use std::time::Duration;

use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use axum::http::StatusCode;
use bytes::Bytes;
use tokio::time::timeout;

use ringfort_node::api::{OperatorError, Refusal};
use ringfort_node::handle::bridge::{arguments_max, HttpClient, OwnedArgs};

use super::super::guard::HttpCaller;
use super::super::line::{encoded_bytes, CommandLine};
use super::super::room::HeldRoom;
use super::failure::HttpRefusal;
use super::intake::Query;
use super::{Node, RequestContext};

/// Bytes of all replies to one request.
pub(super) const ANSWER_BYTES_MAX: usize = 64 << 20;
/// A worker may read this much of the next command while it still holds the previous one.
const READ_AHEAD_BYTES: usize = 64 << 10;
/// Timeout for all replies to one request.
const ANSWER_WAIT: Duration = Duration::from_secs(60);

/// Runs commands for one client.
pub(super) struct Commander {
    node: Node,
    caller: HttpCaller,
    client: HttpClient,
}

impl FromRequestParts<Node> for Commander {
    type Rejection = HttpRefusal;

    /// Uses the database named in the query string.
    async fn from_request_parts(parts: &mut Parts, node: &Node) -> Result<Self, HttpRefusal> {
        let database = match parts.uri.query() {
            None => 0,
            Some(_) => {
                let query = Query::from_request_parts(parts, node).await?;
                query.database(node.settings())?
            }
        };
        Self::new(parts, node, database).await
    }
}

impl Commander {
    pub async fn new(parts: &mut Parts, node: &Node, database: u16) -> Result<Self, HttpRefusal> {
        let context = RequestContext::from_request_parts(parts, node).await?;
        context.acquire_permit()?;
        context.caller.wait_for_turn(&*context.node).await;
        Ok(Self {
            client: HttpClient {
                user: context.user,
                database,
                from: context.caller.address,
            },
            node: context.node,
            caller: context.caller,
        })
    }

    /// The reply to one command, in RESP2.
    pub async fn call(
        &self,
        command: OwnedArgs,
        room: &mut HeldRoom,
    ) -> Result<Bytes, HttpRefusal> {
        if let Some(reply) = self.node.read_at_once(&self.client, &command) {
            let fits = reply.len() <= ANSWER_BYTES_MAX && room.grow(reply.len()).is_ok();
            return match fits {
                true => Ok(reply.into()),
                false => Err(lost(&io::ErrorKind::OutOfMemory.into())),
            };
        }
        let replies = self.call_all(std::slice::from_ref(&command), room).await?;
        let reply = replies.into_iter().next();
        reply.ok_or_else(|| HttpRefusal::internal("the command returned no reply"))
    }

    /// Runs the commands in order and returns their replies.
    pub async fn call_all(
        &self,
        commands: &[OwnedArgs],
        room: &mut HeldRoom,
    ) -> Result<Vec<Bytes>, HttpRefusal> {
        self.check_limits(commands)?;
        let _answering = self.caller.answering();
        let mut line = self.line()?;
        let replies = ask(&mut line, commands, room).await?;
        // A renamed MULTI left a transaction open. The next request must not inherit it.
        if replies.last().is_none_or(|last| last != "+QUEUED\r\n") {
            self.caller.keep_line(line);
        }
        Ok(replies)
    }

    /// Runs the commands as a transaction. Returns their replies and that of EXEC.
    pub async fn call_together(
        &self,
        commands: &[OwnedArgs],
        room: &mut HeldRoom,
    ) -> Result<Vec<Bytes>, HttpRefusal> {
        self.check_limits(commands)?;
        let _answering = self.caller.answering();
        let mut line = self.line()?;
        // Send MULTI alone: if it were refused, the commands would run individually.
        let begun = ask(&mut line, &[OwnedArgs::new(["MULTI"])], room).await?;
        if let Some(refusal) = begun.first().and_then(|reply| refusal_of(reply)) {
            return Err(refusal);
        }
        let replies = ask(&mut line, commands, room).await?;
        // If EXEC was denied, the connection is still in the transaction.
        if replies.last().is_some_and(|last| last.starts_with(b"*")) {
            self.caller.keep_line(line);
        }
        Ok(replies)
    }

    /// A worker closes the connection at a command that exceeds a protocol limit, by which time the commands before it have run.
    fn check_limits(&self, commands: &[OwnedArgs]) -> Result<(), HttpRefusal> {
        let live = self.node.settings().live();
        let (argument_max, command_max) = (
            live.proto_max_bulk_len_bytes,
            live.client_query_buffer_limit_bytes,
        );
        let read_ahead = if commands.len() > 1 {
            READ_AHEAD_BYTES
        } else {
            0
        };
        let command_max = command_max.saturating_sub(read_ahead as u64);
        for command in commands {
            let args = command.as_args();
            let reason = if args.len() > arguments_max() {
                format!("ERR a command has more than {} arguments", arguments_max())
            } else if args.from(0).any(|arg| arg.len() as u64 > argument_max) {
                format!("ERR an argument is longer than {argument_max} bytes (proto-max-bulk-len)")
            } else if encoded_bytes(command) as u64 > command_max {
                format!(
                    "ERR a command is longer than {command_max} bytes (client-query-buffer-limit)"
                )
            } else {
                continue;
            };
            return Err(HttpRefusal::too_large(reason));
        }
        Ok(())
    }

    fn line(&self) -> Result<CommandLine, HttpRefusal> {
        let kept = self.caller.take_line();
        if let Some(line) = kept.filter(|line| line.serves(&self.client)) {
            return Ok(line);
        }
        let permit = self
            .caller
            .permit(&*self.node)
            .map_err(HttpRefusal::unavailable)?;
        let permit =
            permit.ok_or_else(|| HttpRefusal::unavailable("this node is not ready yet"))?;
        let line = self.node.open_client(&self.client, permit);
        let line = line.and_then(|stream| CommandLine::new(stream, &self.client));
        line.map_err(HttpRefusal::unavailable)
    }
}

async fn ask(
    line: &mut CommandLine,
    commands: &[OwnedArgs],
    room: &mut HeldRoom,
) -> Result<Vec<Bytes>, HttpRefusal> {
    let mut bytes = 0;
    let grows = |more| {
        bytes += more;
        let fits = bytes <= ANSWER_BYTES_MAX && room.grow(more).is_ok();
        fits.then_some(())
            .ok_or_else(|| io::ErrorKind::OutOfMemory.into())
    };
    let replies = timeout(ANSWER_WAIT, line.ask(commands, grows)).await;
    let replies = replies.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
    replies.map_err(|error| lost(&error))
}

/// The error for commands that were sent but not answered.
fn lost(error: &io::Error) -> HttpRefusal {
    let reason = match error.kind() {
        io::ErrorKind::OutOfMemory => {
            let reason = format!(
                "the response exceeds {ANSWER_BYTES_MAX} bytes, or too many large responses are in progress; request less data. Any writes were applied"
            );
            return HttpRefusal::too_large(reason);
        }
        io::ErrorKind::TimedOut => "no reply within a minute; the command may have been executed",
        _ => "the connection to the worker was closed; the command may have been executed",
    };
    OperatorError::new(Refusal::Unknown, reason).into()
}

/// Converts an error reply to an HTTP error.
pub(super) fn refusal_of(reply: &[u8]) -> Option<HttpRefusal> {
    let text = reply.strip_prefix(b"-")?.trim_ascii_end();
    let text = String::from_utf8_lossy(text).into_owned();
    let code = text.split(' ').next().unwrap_or_default();
    let kind = match code {
        "NOPERM" => {
            let error = OperatorError::new(Refusal::Invalid, text);
            return Some(HttpRefusal::new(StatusCode::FORBIDDEN, error));
        }
        "WRONGTYPE" => Refusal::Conflict,
        "ERR" if text.starts_with("ERR Key should be of string type") => Refusal::Conflict,
        "UNKNOWN" => Refusal::Unknown,
        "BUSY" | "CLUSTERDOWN" | "LOADING" | "MASTERDOWN" | "MISCONF" | "NOREPLICAS" | "OOM"
        | "READONLY" | "TRYAGAIN" => Refusal::Unavailable,
        _ => Refusal::Invalid,
    };
    Some(OperatorError::new(kind, text).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_have_the_status_of_what_they_say() {
        for (reply, status) in [
            ("-ERR syntax error\r\n", 400),
            ("-NOPERM no\r\n", 403),
            ("-WRONGTYPE no\r\n", 409),
            ("-ERR Key should be of string type if so\r\n", 409),
            ("-OOM no\r\n", 503),
            ("-CLUSTERDOWN no\r\n", 503),
            ("-UNKNOWN perhaps\r\n", 504),
        ] {
            let refusal = refusal_of(reply.as_bytes()).unwrap();
            assert_eq!(refusal.status().as_u16(), status, "{reply}");
        }
        assert!(refusal_of(b"+OK\r\n").is_none());
    }
}
