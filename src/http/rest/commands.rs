//! Routes that run arbitrary commands in the Upstash format, both under their own paths and under
//! those that Upstash clients use.

use std::fmt;
use std::future::Future;

use axum::extract::{FromRequest, Request, State};
use axum::http::header::CONTENT_TYPE;
use axum::http::request::Parts;
use axum::http::{HeaderMap, Method, StatusCode};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use serde::de::{Deserialize, Deserializer, IgnoredAny, SeqAccess, Visitor};
use serde::Serialize;
use utoipa::ToSchema;

use ringfort_node::api::{OperatorError, Refusal};
use ringfort_node::handle::bridge::{is_command, only_reads, OwnedArgs};

use super::super::room::HeldRoom;
use super::answers::{take_array, write_answer, Texts};
use super::commander::{refusal_of, Commander};
use super::credentials::TOKEN;
use super::failure::{CommandRefusal, HttpRefusal};
use super::gate::{let_in, not_stored, IsMeant};
use super::intake::{decoded, path_part, Query};
use super::large_body::LargeBody;
use super::words::{CommandWord, JsonWords};
use super::{no_route, wrong_method, Node};

/// Maximum number of commands per request.
const COMMANDS_MAX: usize = 10_000;
/// The prefix of the Upstash routes, which are also served at the root.
pub(super) const PREFIX: &str = "/v1/upstash";

/// The response to a command. Exactly one field is present.
#[derive(Serialize, ToSchema)]
#[allow(
    dead_code,
    reason = "only describes the schema; the response is serialized manually"
)]
pub(super) struct CommandAnswer {
    /// The reply: a string, number, null or array. Binary data is `{"base64": "..."}`.
    #[schema(value_type = serde_json::Value, required = false)]
    result: Option<serde_json::Value>,
    /// The Redis error message.
    error: Option<String>,
}

/// Runs a command.
#[utoipa::path(post, path = "/v1/command", tag = "commands",
    params(
        ("database" = Option<u16>, Query, description = "Database number; default 0"),
        ("Upstash-Encoding" = Option<String>, Header, description = "base64: encode all strings in the response, except OK, as Base64"),
    ),
    request_body(content = Vec<CommandWord>, description = "The command name and arguments: strings, numbers or {\"base64\": \"...\"}", example = json!(["SET", "greeting", "hello"])),
    responses((status = 200, description = "The reply", body = CommandAnswer), CommandRefusal))]
pub(super) async fn command(State(node): State<Node>, request: Request) -> Response {
    answer(async {
        let asked = Asked::read(&node, request).await?;
        let JsonWords(command) = asked.json()?;
        asked.run_one(command).await
    })
    .await
}

/// Runs commands in order. Commands of other clients may interleave.
#[utoipa::path(post, path = "/v1/pipeline", tag = "commands",
    params(
        ("database" = Option<u16>, Query, description = "Database number; default 0"),
        ("Upstash-Encoding" = Option<String>, Header, description = "base64: encode all strings in the response, except OK, as Base64"),
    ),
    request_body(content = Vec<Vec<CommandWord>>, description = "Up to 10,000 commands", example = json!([["SET", "greeting", "hello"], ["GET", "greeting"]])),
    responses((status = 200, description = "The replies, in order", body = Vec<CommandAnswer>), CommandRefusal))]
pub(super) async fn pipeline(State(node): State<Node>, request: Request) -> Response {
    answer(async {
        let mut asked = Asked::read(&node, request).await?;
        let commands = asked.commands()?;
        let replies = match commands.is_empty() {
            true => Vec::new(),
            false => asked.commander.call_all(&commands, &mut asked.room).await?,
        };
        let replies = replies.iter().map(|reply| &reply[..]);
        asked.array(replies)
    })
    .await
}

/// Runs commands atomically, as a transaction.
#[utoipa::path(post, path = "/v1/multi-exec", tag = "commands",
    params(
        ("database" = Option<u16>, Query, description = "Database number; default 0"),
        ("Upstash-Encoding" = Option<String>, Header, description = "base64: encode all strings in the response, except OK, as Base64"),
    ),
    request_body(content = Vec<Vec<CommandWord>>, description = "Up to 10,000 commands", example = json!([["INCR", "visits"], ["EXPIRE", "visits", 60]])),
    responses((status = 200, description = "The replies, in order", body = Vec<CommandAnswer>), CommandRefusal))]
pub(super) async fn multi_exec(State(node): State<Node>, request: Request) -> Response {
    answer(async {
        let mut asked = Asked::read(&node, request).await?;
        let mut commands = asked.commands()?;
        commands.push(OwnedArgs::new(["EXEC"]));
        let replies = (asked.commander)
            .call_together(&commands, &mut asked.room)
            .await?;
        let (last, before) = replies.split_last().ok_or_else(senseless)?;
        if let Some(refusal) = refusal_of(last) {
            // EXEC only reports that a command failed. The cause is in that command's reply.
            let cause = before.iter().find_map(|reply| refusal_of(reply));
            return Err(cause.map_or(refusal, |cause| {
                cause.because("EXECABORT Transaction discarded because of: ")
            }));
        }
        let mut rest = &last[..];
        take_array(&mut rest).ok_or_else(senseless)?;
        asked.all_in(rest)
    })
    .await
}

/// Runs a command given in the path, as in `/get/greeting`. The body is one more argument, and the
/// query string supplies the last ones.
pub(super) async fn by_path(State(node): State<Node>, request: Request) -> Response {
    answer(async {
        let path = request.uri().path();
        let path = path.strip_prefix(PREFIX).unwrap_or(path);
        let query = request.uri().query().unwrap_or_default().to_string();
        let words = path.strip_prefix('/').unwrap_or(path).split('/');
        let words = words.map(path_part).collect::<Option<Vec<_>>>();
        let words = words.ok_or_else(|| HttpRefusal::invalid("invalid path"))?;
        let mut command = OwnedArgs::new(words);
        let may_read = matches!(*request.method(), Method::GET | Method::HEAD);
        let asked = Asked::read_as(&node, request, may_read && only_reads(&command), 0).await?;
        if !asked.body.is_empty() {
            command.extend([&asked.body]);
        }
        for pair in query.split('&').filter(|pair| !pair.is_empty()) {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            if name == TOKEN {
                continue;
            }
            let words = [name, value].into_iter().filter(|word| !word.is_empty());
            let words = words.map(decoded).collect::<Option<Vec<_>>>();
            command.extend(words.ok_or_else(|| HttpRefusal::invalid("invalid query string"))?);
        }
        asked.run_one(command).await
    })
    .await
}

/// The fallback for unknown paths: runs the command in the path, or returns 404.
pub(crate) async fn elsewhere(State(node): State<Node>, request: Request) -> Response {
    let name = request.uri().path().split('/').nth(1).unwrap_or_default();
    if !is_command(name) {
        return no_route().await.into_response();
    }
    if ![Method::GET, Method::HEAD, Method::POST, Method::PUT].contains(request.method()) {
        return wrong_method().await.into_response();
    }
    not_stored(match let_in(&node, request).await {
        Ok(request) => by_path(State(node), request).await,
        Err(refusal) => refusal,
    })
}

async fn answer(work: impl Future<Output = Result<Response, HttpRefusal>>) -> Response {
    work.await.unwrap_or_else(HttpRefusal::in_upstash_form)
}

fn senseless() -> HttpRefusal {
    HttpRefusal::internal("malformed reply")
}

/// A request to run commands.
struct Asked {
    commander: Commander,
    body: Bytes,
    room: HeldRoom,
    texts: Texts,
}

impl Asked {
    /// Uses the database named in the query string.
    async fn read(node: &Node, request: Request) -> Result<Self, HttpRefusal> {
        let query = Query::parse(request.uri().query().unwrap_or_default())?;
        query.only(&["database", TOKEN])?;
        let database = query.database(node.settings())?;
        Self::read_as(node, request, false, database).await
    }

    /// `is_harmless`: a cross-site request would change nothing, and could not read the response.
    async fn read_as(
        node: &Node,
        request: Request,
        is_harmless: bool,
        database: u16,
    ) -> Result<Self, HttpRefusal> {
        let (mut parts, body) = request.into_parts();
        let is_meant = parts.extensions.get::<IsMeant>();
        if !is_harmless && !is_meant.is_some_and(|IsMeant(is_meant)| *is_meant) {
            return Err(not_meant(&parts));
        }
        let commander = Commander::new(&mut parts, node, database).await?;
        let texts = texts_wanted(&parts.headers);
        let body = LargeBody::from_request(Request::from_parts(parts, body), node).await?;
        Ok(Self {
            commander,
            body: body.bytes,
            room: body.room,
            texts,
        })
    }

    fn json<'a, T: Deserialize<'a>>(&'a self) -> Result<T, HttpRefusal> {
        let read = serde_json::from_slice(&self.body);
        read.map_err(|error| HttpRefusal::invalid(format!("ERR invalid request body: {error}")))
    }

    fn commands(&self) -> Result<Vec<OwnedArgs>, HttpRefusal> {
        let Commands { all, are_too_many } = self.json()?;
        if are_too_many {
            let reason = format!("ERR a request may contain at most {COMMANDS_MAX} commands");
            return Err(HttpRefusal::too_large(reason));
        }
        all.iter().try_for_each(stands_alone)?;
        Ok(all)
    }

    async fn run_one(mut self, command: OwnedArgs) -> Result<Response, HttpRefusal> {
        stands_alone(&command)?;
        let reply = self.commander.call(command, &mut self.room).await?;
        if let Some(refusal) = refusal_of(&reply) {
            return Err(refusal);
        }
        let mut out = Vec::with_capacity(reply.len() + 32);
        write_answer(&mut &reply[..], self.texts, &mut out).ok_or_else(senseless)?;
        self.answer(out)
    }

    fn array<'a>(self, replies: impl Iterator<Item = &'a [u8]>) -> Result<Response, HttpRefusal> {
        let mut out = vec![b'['];
        for mut reply in replies {
            if out.len() > 1 {
                out.push(b',');
            }
            write_answer(&mut reply, self.texts, &mut out).ok_or_else(senseless)?;
        }
        out.push(b']');
        self.answer(out)
    }

    /// Formats each element of an array as a separate result.
    fn all_in(self, mut rest: &[u8]) -> Result<Response, HttpRefusal> {
        let mut out = vec![b'['];
        while !rest.is_empty() {
            if out.len() > 1 {
                out.push(b',');
            }
            write_answer(&mut rest, self.texts, &mut out).ok_or_else(senseless)?;
        }
        out.push(b']');
        self.answer(out)
    }

    fn answer(mut self, json: Vec<u8>) -> Result<Response, HttpRefusal> {
        let grown = self.room.grow(json.len());
        grown.map_err(|_| {
            let reason =
                "too many large responses are in progress; the command was executed, but its reply was dropped";
            HttpRefusal::from(OperatorError::new(Refusal::Unknown, reason))
        })?;
        let body = self.room.body(json.into());
        Ok(([(CONTENT_TYPE, "application/json")], body).into_response())
    }
}

fn texts_wanted(headers: &HeaderMap) -> Texts {
    let encoding = headers.get("upstash-encoding");
    match encoding.is_some_and(|encoding| encoding.as_bytes().eq_ignore_ascii_case(b"base64")) {
        true => Texts::Base64,
        false => Texts::Plain,
    }
}

fn not_meant(parts: &Parts) -> HttpRefusal {
    let reason = match parts.method {
        Method::GET | Method::HEAD => {
            "this request may only read; use POST, or send the password as `Authorization: Bearer`"
        }
        _ => "send `Content-Type: application/json`, or the password as `Authorization: Bearer`",
    };
    let error = OperatorError::new(Refusal::Invalid, reason);
    HttpRefusal::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, error)
}

/// Rejects transaction commands: requests share no state, so transactions have their own route.
fn stands_alone(command: &OwnedArgs) -> Result<(), HttpRefusal> {
    let name = command.as_args().at(0);
    let mut others = ["multi", "exec", "discard"].iter();
    match others.any(|other| name.eq_ignore_ascii_case(other.as_bytes())) {
        true => Err(HttpRefusal::invalid(
            "ERR over HTTP, a transaction must be a single request; send its commands to /v1/multi-exec",
        )),
        false => Ok(()),
    }
}

/// The commands of a request, up to the limit. Further commands are parsed and discarded.
struct Commands {
    all: Vec<OwnedArgs>,
    are_too_many: bool,
}

impl<'de> Deserialize<'de> for Commands {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_seq(CommandsVisitor)
    }
}

struct CommandsVisitor;

impl<'de> Visitor<'de> for CommandsVisitor {
    type Value = Commands;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an array of commands")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut commands: A) -> Result<Commands, A::Error> {
        let mut all = Vec::new();
        while all.len() < COMMANDS_MAX {
            match commands.next_element()? {
                Some(JsonWords(command)) => all.push(command),
                None => break,
            }
        }
        let mut are_too_many = false;
        while commands.next_element::<IgnoredAny>()?.is_some() {
            are_too_many = true;
        }
        Ok(Commands { all, are_too_many })
    }
}
