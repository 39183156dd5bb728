//! AUTH and HELLO: select a connection's user and protocol version.

use crate::connection::client_line::resp_number;
use crate::framework::session::LoginRefusal;
use ringfort_protocol::{Args, OwnedArgs, Proto, Reply};
use ringfort_store::canonical_int;

use super::super::acl::DEFAULT_USER;
use super::super::report::REDIS_VERSION;
use super::super::server::{followed, put_modules};
use super::super::{Call, CommandError, CommandResult, Host, Pending, Session};
use super::client;
use crate::gate;

const UNCONFIRMED: &str =
    "CLUSTERDOWN invalid username-password pair, unless it is newer than this node's last contact \
    with the cluster; try another node";

const NO_PASSWORD: &str =
    "ERR AUTH <password> called without any password configured for the default user. \
    Are you sure your configuration is correct?";

const HELLO_NO_AUTH: &str = "NOAUTH HELLO must be called with the client already authenticated, otherwise the \
    HELLO <proto> AUTH <user> <pass> option can be used to authenticate the client and select the RESP protocol \
    version at the same time";

pub fn auth(
    session: &mut Session,
    host: &dyn Host,
    call: &Call,
    reply: &mut Reply,
) -> CommandResult {
    let (user, password) = match call.len() {
        2 if host.users().default_user().has_no_password() => {
            return Err(CommandError::new(NO_PASSWORD))
        }
        2 => (DEFAULT_USER, call.arg(1)),
        3 => (call.arg(1), call.arg(2)),
        _ => return Err(CommandError::Syntax),
    };
    if log_in(session, host, call, (user, password))? {
        reply.ok();
    }
    Ok(())
}

/// Logs the session in. Returns false if verification was deferred, in which case the command runs again later.
fn log_in(
    session: &mut Session,
    host: &dyn Host,
    call: &Call,
    (name, password): (&[u8], &[u8]),
) -> Result<bool, CommandError> {
    let decided = session.login.take();
    let decided = decided.or_else(|| host.decide_login(&session.address, name, password));
    let Some(decided) = decided else {
        session.pending = Some(Pending::Login(OwnedArgs::copy_of(&call.args)));
        return Ok(false);
    };
    let users = host.users();
    let user = users.find(name).ok_or(LoginRefusal::Wrong);
    match decided.and(user) {
        Ok(user) => {
            session.authenticated = true;
            session.speak_as(user);
            Ok(true)
        }
        Err(refusal) => {
            if refusal == LoginRefusal::Wrong {
                host.count_denied(None);
                let queue = session.queue.is_some();
                gate::note_denied(session, host, ("auth", queue), (b"AUTH", name));
            }
            let may_be_right = refusal == LoginRefusal::Wrong && session.unconfirmed.is_some();
            Err(CommandError::new(if may_be_right {
                UNCONFIRMED
            } else {
                refusal.text()
            }))
        }
    }
}

/// The user name and password in a call, if it is a login command.
pub fn login_in<'a>(args: &Args<'a>) -> Option<(&'a [u8], &'a [u8])> {
    let is = |at: usize, word: &[u8]| args.at(at).eq_ignore_ascii_case(word);
    match args.len() {
        2 if is(0, b"auth") => Some((DEFAULT_USER, args.at(1))),
        3 if is(0, b"auth") => Some((args.at(1), args.at(2))),
        _ if is(0, b"hello") => parse_hello(args).ok()?.login,
        _ => None,
    }
}

/// The protocol that a call asks for, if it is a HELLO with valid options.
pub fn protocol_in(args: &Args) -> Option<Proto> {
    let is_hello = args.at(0).eq_ignore_ascii_case(b"hello");
    is_hello.then(|| parse_hello(args).ok()?.proto)?
}

/// The options of HELLO.
#[derive(Default)]
struct Hello<'a> {
    proto: Option<Proto>,
    login: Option<(&'a [u8], &'a [u8])>,
    name: Option<&'a [u8]>,
}

pub fn hello(
    session: &mut Session,
    host: &dyn Host,
    call: &Call,
    reply: &mut Reply,
) -> CommandResult {
    let wanted = parse_hello(&call.args)?;
    if let Some(login) = wanted.login {
        if !log_in(session, host, call, login)? {
            return Ok(());
        }
    }
    if !session.authenticated {
        return Err(CommandError::new(HELLO_NO_AUTH));
    }
    if let Some(name) = wanted.name {
        session.name = name.to_vec();
    }
    if let Some(proto) = wanted.proto {
        session.proto = proto;
        reply.set_proto(proto);
        if session.subscribed.is_any() {
            host.subscriber_speaks(session.id, proto);
        }
        if session.tracking.is_some() {
            host.track(session);
        }
    }
    let zone = &host.settings().startup().cluster.zone;
    let zone = Some(zone).filter(|it| !it.is_empty() && !session.is_sentinel);
    reply.map(6 + usize::from(!session.is_sentinel) + usize::from(zone.is_some()));
    reply.bulk(b"server");
    reply.bulk(b"redis");
    reply.bulk(b"version");
    reply.bulk(REDIS_VERSION.as_bytes());
    reply.bulk(b"proto");
    reply.int(i64::from(resp_number(session.proto)));
    reply.bulk(b"id");
    reply.int(session.id as i64);
    reply.bulk(b"mode");
    if session.is_sentinel {
        reply.bulk(b"sentinel");
        reply.bulk(b"modules");
        reply.array(0);
        return Ok(());
    }
    reply.bulk(if session.is_cluster {
        b"cluster"
    } else {
        b"standalone"
    });
    reply.bulk(b"role");
    reply.bulk(match followed(session, host) {
        Some(_) => b"replica",
        None => b"master",
    });
    reply.bulk(b"modules");
    put_modules(reply);
    if let Some(zone) = zone {
        reply.bulk(b"availability_zone");
        reply.bulk(zone.as_bytes());
    }
    Ok(())
}

fn parse_hello<'a>(args: &Args<'a>) -> Result<Hello<'a>, CommandError> {
    let mut hello = Hello::default();
    if args.len() == 1 {
        return Ok(hello);
    }
    hello.proto = match canonical_int(args.at(1)) {
        Some(2) => Some(Proto::Resp2),
        Some(3) => Some(Proto::Resp3),
        Some(_) => return Err(CommandError::new("NOPROTO unsupported protocol version")),
        None => {
            return Err(CommandError::new(
                "ERR Protocol version is not an integer or out of range",
            ))
        }
    };
    let is_word = |at: usize, word: &[u8]| args.at(at).eq_ignore_ascii_case(word);
    let mut at = 2;
    while at < args.len() {
        let more = args.len() - at - 1;
        if is_word(at, b"AUTH") && more >= 2 {
            hello.login = Some((args.at(at + 1), args.at(at + 2)));
            at += 3;
        } else if is_word(at, b"SETNAME") && more >= 1 {
            hello.name = Some(client::checked_name(args.at(at + 1))?);
            at += 2;
        } else {
            return Err(CommandError::new(format!(
                "ERR Syntax error in HELLO option '{}'",
                String::from_utf8_lossy(args.at(at))
            )));
        }
    }
    Ok(hello)
}
