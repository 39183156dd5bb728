//! CLIENT TRACKING and related subcommands: a connection's client-side caching options. The node sends the invalidation
//! messages (`node/tracking`).

use crate::state::tracking::{redirection, Mode, Tracking};
use ringfort_protocol::Reply;

use super::super::{Call, CommandError, CommandResult, Host, Pending, Session};
use super::client::on_off;

impl Tracking {
    /// The error for a REDIRECT to an unknown client.
    pub const NO_TARGET: &str = "ERR The client ID you want redirect to does not exist";

    /// Whether the keys that the next command reads are tracked.
    pub fn remembers(&self) -> bool {
        match self.mode {
            Mode::Read => true,
            Mode::OptIn => self.is_marked,
            Mode::OptOut => !self.is_marked,
            Mode::Broadcast => false,
        }
    }

    /// Whether CLIENT CACHING turns tracking on for the command after it.
    pub fn remembers_if_marked(&self) -> bool {
        self.mode == Mode::OptIn
    }

    /// The flags of CLIENT TRACKINGINFO.
    fn flags(&self, is_broken: bool) -> Vec<&'static [u8]> {
        let is = |mode| self.mode == mode;
        let words: [(bool, &[u8]); 8] = [
            (true, b"on"),
            (is(Mode::Broadcast), b"bcast"),
            (is(Mode::OptIn), b"optin"),
            (is(Mode::OptIn) && self.is_marked, b"caching-yes"),
            (is(Mode::OptOut), b"optout"),
            (is(Mode::OptOut) && self.is_marked, b"caching-no"),
            (self.noloop, b"noloop"),
            (is_broken, b"broken_redirect"),
        ];
        let set = words.iter().filter(|(is_set, _)| *is_set);
        set.map(|(_, word)| *word).collect()
    }
}

fn error(text: &str) -> CommandError {
    CommandError::new(format!("ERR {text}"))
}

/// The options of CLIENT TRACKING, as given.
#[derive(Default)]
struct Options {
    redirect: Option<u64>,
    /// This node does not have that client, but another may.
    is_elsewhere: bool,
    prefixes: Vec<Vec<u8>>,
    broadcast: bool,
    opt_in: bool,
    opt_out: bool,
    noloop: bool,
}

impl Options {
    fn parse(session: &Session, host: &dyn Host, call: &Call) -> Result<Self, CommandError> {
        let mut options = Options::default();
        let mut at = 3;
        while at < call.len() {
            let has_more = at + 1 < call.len();
            if call.is_word(at, "REDIRECT") && has_more {
                at += 1;
                if options.redirect.is_some() {
                    let text = "A client can only redirect to a single other client";
                    return Err(error(text));
                }
                let id = u64::try_from(call.int(at)?).ok();
                options.is_elsewhere = id.is_some_and(|id| host.client(id).is_none());
                let id = id.filter(|_| !options.is_elsewhere || sees_other_nodes(session, host));
                options.redirect = Some(id.ok_or(CommandError::new(Tracking::NO_TARGET))?);
            } else if call.is_word(at, "PREFIX") && has_more {
                at += 1;
                options.prefixes.push(call.arg(at).to_vec());
            } else {
                let flag = match () {
                    () if call.is_word(at, "BCAST") => &mut options.broadcast,
                    () if call.is_word(at, "OPTIN") => &mut options.opt_in,
                    () if call.is_word(at, "OPTOUT") => &mut options.opt_out,
                    () if call.is_word(at, "NOLOOP") => &mut options.noloop,
                    () => return Err(CommandError::Syntax),
                };
                *flag = true;
            }
            at += 1;
        }
        Ok(options)
    }

    /// Applies the options to the connection's previous tracking state.
    fn after(self, before: Option<&Tracking>) -> Result<Tracking, CommandError> {
        if !self.broadcast && !self.prefixes.is_empty() {
            let text = "PREFIX option requires BCAST mode to be enabled";
            return Err(error(text));
        }
        let mode_before = before.map(|before| before.mode);
        let was_broadcast = mode_before.map(|mode| mode == Mode::Broadcast);
        if was_broadcast.is_some_and(|was| was != self.broadcast) {
            return Err(error(
                "You can't switch BCAST mode on/off before disabling tracking for this client, and then re-enabling it with a different mode.",
            ));
        }
        let mode = match (self.broadcast, self.opt_in, self.opt_out) {
            (true, false, false) => Mode::Broadcast,
            (true, _, _) => return Err(error("OPTIN and OPTOUT are not compatible with BCAST")),
            (_, true, true) => {
                return Err(error("You can't specify both OPTIN mode and OPTOUT mode"))
            }
            (_, true, _) => Mode::OptIn,
            (_, _, true) => Mode::OptOut,
            _ => Mode::Read,
        };
        let switches = |from, to| mode_before == Some(from) && mode == to;
        if switches(Mode::OptIn, Mode::OptOut) || switches(Mode::OptOut, Mode::OptIn) {
            return Err(error(
                "You can't switch OPTIN/OPTOUT mode before disabling tracking for this client, and then re-enabling it with a different mode.",
            ));
        }
        let known = before.map_or(&[][..], |before| &before.prefixes);
        Ok(Tracking {
            mode,
            noloop: self.noloop,
            redirect: self.redirect,
            prefixes: match mode {
                Mode::Broadcast => joined(known, self.prefixes)?,
                _ => Vec::new(),
            },
            is_marked: before.is_some_and(|before| before.is_marked),
            scripts_since: None,
        })
    }
}

fn sees_other_nodes(session: &Session, host: &dyn Host) -> bool {
    host.settings().has_others() && !session.is_cluster && !session.is_sentinel
}

/// Merges a client's existing and new prefixes, which must not overlap.
fn joined(known: &[Vec<u8>], mut new: Vec<Vec<u8>>) -> Result<Vec<Vec<u8>>, CommandError> {
    let overlap = |a: &[u8], b: &[u8]| a.starts_with(b) || b.starts_with(a);
    let complain = |new: &[u8], what: &str, other: &[u8]| {
        let [new, other] = [new, other].map(String::from_utf8_lossy);
        let text = format!("ERR Prefix '{new}' overlaps with {what} prefix '{other}'. Prefixes for a single client must not overlap.");
        CommandError::new(text)
    };
    for (at, prefix) in new.iter().enumerate() {
        if let Some(other) = known.iter().find(|other| overlap(other, prefix)) {
            return Err(complain(prefix, "an existing", other));
        }
        let mut others = new[at + 1..].iter();
        if let Some(other) = others.find(|other| overlap(other, prefix)) {
            return Err(complain(prefix, "another provided", other));
        }
    }
    if new.is_empty() && !known.contains(&Vec::new()) {
        new.push(Vec::new());
    }
    let mut all = [known, &new].concat();
    all.sort_unstable();
    Ok(all)
}

pub(super) fn tracking(
    session: &mut Session,
    host: &dyn Host,
    call: &Call,
    reply: &mut Reply,
) -> CommandResult {
    let options = Options::parse(session, host, call)?;
    let is_elsewhere = options.is_elsewhere;
    match on_off(call, 2)? {
        true => {
            let tracking = Box::new(options.after(session.tracking.as_deref())?);
            if is_elsewhere {
                session.pending = Some(Pending::Redirect(tracking));
                return Ok(());
            }
            session.tracking = Some(tracking);
            host.track(session);
            // Its next read must be tracked on whichever node or worker serves it.
            session.waits_for_reply = true;
        }
        false => end_tracking(session, host),
    }
    reply.ok();
    Ok(())
}

/// Turns tracking off.
pub(super) fn end_tracking(session: &mut Session, host: &dyn Host) {
    if session.tracking.take().is_some() {
        host.track(session);
    }
}

pub(super) fn caching(
    session: &mut Session,
    _: &dyn Host,
    call: &Call,
    reply: &mut Reply,
) -> CommandResult {
    let Some(tracking) = &mut session.tracking else {
        return Err(error("CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT mode enabled"));
    };
    let (mode, text) = match () {
        () if call.is_word(2, "YES") => (
            Mode::OptIn,
            "CLIENT CACHING YES is only valid when tracking is enabled in OPTIN mode.",
        ),
        () if call.is_word(2, "NO") => (
            Mode::OptOut,
            "CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode.",
        ),
        () => return Err(CommandError::Syntax),
    };
    if tracking.mode != mode {
        return Err(error(text));
    }
    tracking.is_marked = true;
    reply.ok();
    Ok(())
}

pub(super) fn tracking_info(
    session: &mut Session,
    host: &dyn Host,
    _: &Call,
    reply: &mut Reply,
) -> CommandResult {
    let is_broken = || {
        let own = host.client(session.id);
        own.is_some_and(|client| client.has_broken_redirect)
    };
    let tracking = session.tracking.as_deref();
    let flags = tracking.map_or_else(|| vec![&b"off"[..]], |known| known.flags(is_broken()));
    reply.map(3);
    reply.bulk(b"flags");
    reply.set(flags.len());
    flags.iter().for_each(|flag| reply.bulk(flag));
    reply.bulk(b"redirect");
    reply.int(redirection(tracking));
    reply.bulk(b"prefixes");
    let prefixes = tracking.map_or(&[][..], |tracking| &tracking.prefixes);
    reply.array(prefixes.len());
    prefixes.iter().for_each(|prefix| reply.bulk(prefix));
    Ok(())
}

pub(super) fn get_redir(
    session: &mut Session,
    _: &dyn Host,
    _: &Call,
    reply: &mut Reply,
) -> CommandResult {
    reply.int(redirection(session.tracking.as_deref()));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::super::testing_host::FakeConnection;
    use super::*;

    #[test]
    fn one_command_is_an_exception_to_the_mode() {
        for (mode, marked, unmarked) in [
            (Mode::Read, true, true),
            (Mode::OptIn, true, false),
            (Mode::OptOut, false, true),
            (Mode::Broadcast, false, false),
        ] {
            let remembers = |is_marked| {
                let tracking = Tracking {
                    mode,
                    is_marked,
                    ..Tracking::default()
                };
                tracking.remembers()
            };
            assert_eq!((remembers(true), remembers(false)), (marked, unmarked));
        }
    }

    #[test]
    fn prefixes_are_added_and_never_stand_for_the_same_key() {
        let mut connection = FakeConnection::new();
        let ask = |connection: &mut FakeConnection, prefixes: &str| {
            connection.run(format!("CLIENT TRACKING ON BCAST {prefixes}").trim_end())
        };
        assert_eq!(ask(&mut connection, "PREFIX b PREFIX a"), "+OK");
        assert_eq!(ask(&mut connection, "PREFIX c"), "+OK");
        let prefixes = |connection: &FakeConnection| {
            let tracking = connection.session.tracking.clone();
            tracking.expect("it is on").prefixes
        };
        assert_eq!(prefixes(&connection), [b"a", b"b", b"c"]);
        let refused = ask(&mut connection, "PREFIX cd");
        assert!(refused.contains("'cd' overlaps with an existing prefix 'c'"));
        assert_eq!(connection.run("CLIENT TRACKING OFF"), "+OK");
        assert_eq!(ask(&mut connection, ""), "+OK");
        assert_eq!(prefixes(&connection), [b""]);
        assert_eq!(ask(&mut connection, ""), "+OK");
    }
}
