//! One connection to a Sentinel port: reads requests, checks the login, and runs the commands.

use std::io::{self, ErrorKind};
use std::time::Duration;

use ringfort_control_plane::metadata::functions::submit;
use ringfort_node::api::OperatorRequest;
use ringfort_node::auth::http_login::may_run;
use ringfort_node::auth::users::{apply_permissions, confirm_login};
use ringfort_node::dispatch::startup_commands::EarlyOutcome;
use ringfort_node::membership::lease::NO_LEASE;
use ringfort_node::{login_in, registry, Session};
use ringfort_protocol::{Args, Parsed, ParserLimits, Proto, Reply, RequestParser};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;

use super::discovery::{self, Discovery, Query, Subcommand};
use super::subscriptions::Subscriptions;
use super::Sentinel;

const READ_BYTES: usize = 4 << 10;
/// A longer request closes the connection.
const REQUEST_BYTES_MAX: usize = 64 << 10;
/// Replies are sent when this many bytes are waiting, so a pipeline buffers no more.
const REPLIES_BYTES_MAX: usize = 64 << 10;
/// A client that does not take its replies within this time is disconnected.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);

/// Commands that run as on the plain port.
const COMMON: [&str; 3] = ["auth", "hello", "quit"];
const CLIENT_SUBCOMMANDS: [&str; 10] = [
    "caching",
    "getname",
    "getredir",
    "id",
    "no-evict",
    "no-touch",
    "setinfo",
    "setname",
    "tracking",
    "trackinginfo",
];
const SUBSCRIBING: [&str; 4] = ["subscribe", "psubscribe", "unsubscribe", "punsubscribe"];
const OTHERS: [&str; 5] = ["client", "info", "ping", "role", "sentinel"];

pub(super) trait Stream: AsyncRead + AsyncWrite + Unpin {}
impl<T: AsyncRead + AsyncWrite + Unpin> Stream for T {}

pub(super) struct SentinelClient<'a> {
    sentinel: &'a Sentinel,
    session: Session,
    /// Set with `sentinel-auth no`, until the client logs in. It may then do all but SENTINEL
    /// FAILOVER.
    is_guest: bool,
    /// Whether the node held its metadata lease when the requests in the input arrived.
    has_lease: bool,
    subscriptions: Subscriptions,
    out: Vec<u8>,
}

impl<'a> SentinelClient<'a> {
    pub fn new(sentinel: &'a Sentinel, mut session: Session) -> Self {
        let requires_login = sentinel.shared.settings.startup().sentinel.requires_login;
        let is_guest = !requires_login && !session.authenticated;
        if is_guest {
            (session.authenticated, session.is_limited) = (true, false);
        }
        Self {
            sentinel,
            session,
            is_guest,
            has_lease: false,
            subscriptions: Subscriptions::new(sentinel.changes.subscribe()),
            out: Vec::new(),
        }
    }

    /// Serves the client until either side ends the connection.
    pub async fn serve(mut self, stream: &mut dyn Stream) -> io::Result<()> {
        let shared = &self.sentinel.shared;
        let (mut input, mut parser) = (Vec::new(), RequestParser::new(ParserLimits::default()));
        while !self.session.close_after_reply {
            input.reserve(READ_BYTES);
            tokio::select! {
                read = stream.read_buf(&mut input) => if read? == 0 {
                    return Ok(());
                },
                () = self.subscriptions.changed(shared, self.session.is_tls) => {}
            }
            self.has_lease = shared.topology.lease.is_held();
            let (session, users) = (&mut self.session, shared.users_now());
            let is_valid = !self.has_lease || confirm_login(session, &users);
            // The user may have been deleted.
            if !(self.is_guest || is_valid && apply_permissions(session, &users)) {
                break;
            } else if !self.has_lease {
                session.distrust_login(users);
            }
            // It would miss the next switch, and all other nodes only seem to be down.
            if !self.subscriptions.is_empty() && shared.is_cut_off() {
                break;
            }
            let mut reply = Reply::new(&mut self.out, self.session.proto);
            (self.subscriptions).publish(shared, self.session.is_tls, &mut reply);
            self.run_requests(&mut input, &mut parser, stream).await?;
            self.send(stream).await?;
        }
        timeout(WRITE_TIMEOUT, stream.shutdown()).await?
    }

    /// Runs and removes the complete requests.
    async fn run_requests(
        &mut self,
        input: &mut Vec<u8>,
        parser: &mut RequestParser,
        stream: &mut dyn Stream,
    ) -> io::Result<()> {
        let mut at = 0;
        while at < input.len() && !self.session.close_after_reply {
            let mut spans = Vec::new();
            parser.limits.authenticated = self.session.authenticated;
            match parser.parse(&mut input[at..], &mut spans) {
                Parsed::Command { consumed } => {
                    self.run(Args::new(&input[at..], &spans)).await;
                    at += consumed;
                }
                Parsed::Empty { consumed } => at += consumed,
                Parsed::Incomplete { .. } if input.len() - at <= REQUEST_BYTES_MAX => break,
                Parsed::Incomplete { .. } => {
                    (self.reply())
                        .error("ERR Protocol error: request too long for a Sentinel port");
                    self.session.close_after_reply = true;
                }
                Parsed::Error(error) => {
                    error.write_reply(&mut self.out);
                    self.session.close_after_reply = true;
                }
            }
            if self.out.len() >= REPLIES_BYTES_MAX {
                self.send(stream).await?;
            }
            // A long pipeline must not keep the other clients waiting.
            tokio::task::consume_budget().await;
        }
        input.drain(..at);
        Ok(())
    }

    async fn send(&mut self, stream: &mut dyn Stream) -> io::Result<()> {
        let out = std::mem::take(&mut self.out);
        let write = async {
            stream.write_all(&out).await?;
            stream.flush().await
        };
        let written = timeout(WRITE_TIMEOUT, write).await;
        written.unwrap_or_else(|_| Err(ErrorKind::TimedOut.into()))
    }

    fn reply(&mut self) -> Reply<'_> {
        Reply::new(&mut self.out, self.session.proto)
    }

    async fn run(&mut self, args: Args<'_>) {
        let name = String::from_utf8_lossy(args.at(0)).to_ascii_lowercase();
        if let Some(refusal) = self.refusal(&name, &args) {
            return self.reply().error(&refusal);
        }
        let (shared, is_tls) = (&self.sentinel.shared, self.session.is_tls);
        match &*name {
            // Lettuce and Redisson try their next sentinel only if the handshake fails.
            "hello" | "ping" if shared.is_cut_off() => self.session.close_after_reply = true,
            "sentinel" => self.run_sentinel(args).await,
            "ping" if self.is_subscriber() => {
                let mut reply = self.reply();
                reply.array(2);
                reply.bulk(b"pong");
                reply.bulk(args.get(1).unwrap_or_default());
            }
            "ping" => match args.get(1) {
                Some(message) => self.reply().bulk(message),
                None => self.reply().simple("PONG"),
            },
            "role" => Discovery::now(shared, is_tls).write_role(&mut self.reply()),
            "info" => Discovery::now(shared, is_tls).write_info(&args, &mut self.reply()),
            name if SUBSCRIBING.contains(&name) => {
                let mut reply = Reply::new(&mut self.out, self.session.proto);
                self.subscriptions.change(name, &args, &mut reply);
                // Notes the current master.
                self.subscriptions.publish(shared, is_tls, &mut reply);
            }
            _ => self.run_common(args).await,
        }
    }

    /// In RESP2, a subscriber could not tell a reply from a message.
    fn is_subscriber(&self) -> bool {
        self.session.proto == Proto::Resp2 && !self.subscriptions.is_empty()
    }

    fn refusal(&mut self, name: &str, args: &Args) -> Option<String> {
        let (is_common, is_subscribing) = (COMMON.contains(&name), SUBSCRIBING.contains(&name));
        if !is_common && !is_subscribing && !OTHERS.contains(&name) {
            // As on the plain port: a web page must not be able to make a browser send commands.
            self.session.close_after_reply = matches!(name, "post" | "host:");
            return Some(registry().unknown(args));
        }
        let is_allowed = |sub: &&str| args.at(1).eq_ignore_ascii_case(sub.as_bytes());
        match (name, args.len()) {
            ("sentinel" | "client" | "subscribe" | "psubscribe", 1) | ("role", 2..) | ("ping", 3..) => {
                Some(format!("ERR wrong number of arguments for '{name}' command"))
            }
            _ if !is_common && !self.session.authenticated => {
                Some("NOAUTH Authentication required.".into())
            }
            _ if self.is_subscriber() && !is_subscribing && !matches!(name, "ping" | "quit") => Some(format!(
                "ERR Can't execute '{name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context"
            )),
            ("client", _) if !CLIENT_SUBCOMMANDS.iter().any(is_allowed) => {
                let supported = CLIENT_SUBCOMMANDS.join(", ").to_ascii_uppercase();
                Some(format!("ERR a Sentinel port supports only CLIENT {supported}"))
            }
            _ => None,
        }
    }

    async fn run_common(&mut self, args: Args<'_>) {
        let (
            Sentinel {
                shared, commands, ..
            },
            mark,
        ) = (self.sentinel, self.out.len());
        while let EarlyOutcome::LogsIn(login) = commands.run(&mut self.session, args, &mut self.out)
        {
            self.session.login = shared.decide_login(&login, &self.session.address).await;
        }
        if login_in(&args).is_some() && self.out.get(mark) != Some(&b'-') {
            self.is_guest = false;
        }
    }

    async fn run_sentinel(&mut self, args: Args<'_>) {
        let (shared, is_tls) = (&self.sentinel.shared, self.session.is_tls);
        let query = match Subcommand::parse(&args, &shared.settings.startup().sentinel.master_name)
        {
            Ok(Subcommand::Query(query)) => query,
            Ok(Subcommand::Failover) => return self.fail_over().await,
            Err(text) => return self.reply().error(&text),
        };
        if query.names_master() {
            discovery::await_master(shared).await;
        }
        // The address may be outdated, and unlike the other replies it cannot say so.
        if matches!(query, Query::Address) && shared.is_cut_off() {
            self.session.close_after_reply = true;
            return;
        }
        Discovery::now(shared, is_tls).answer(query, &mut self.reply());
    }

    /// SENTINEL FAILOVER, for users who may run FAILOVER.
    async fn fail_over(&mut self) {
        let (shared, user) = (&self.sentinel.shared, self.session.user.as_ref());
        if self.is_guest || user.is_some_and(|user| !may_run(user, &["FAILOVER"])) {
            let text = "NOPERM SENTINEL FAILOVER needs the login of a user who may run FAILOVER";
            return self.reply().error(text);
        } else if !self.has_lease {
            return self.reply().error(NO_LEASE);
        }
        let reply = submit(shared, OperatorRequest::SwitchMaster, "the roles").await;
        self.out.extend(reply);
    }
}
