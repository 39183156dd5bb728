//! Handles the old server's ACL users, which replication does not carry: copies them to the cluster, or lists those
//! that are not copied.

use crate::link::{Answer, ServerLink};
use crate::tally::shown;

/// The maximum number of users listed in one message.
const NAMED_MAX: usize = 10;

/// What becomes of the users that the cluster lacks.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum MissingUsers {
    Copy,
    List,
    /// They fail the cut-over if clients may need them.
    Refuse,
}

/// A line of ACL LIST.
pub struct OldUser {
    name: Vec<u8>,
    rules: Vec<Vec<u8>>,
    /// Whether the import logs in as this user.
    is_own: bool,
}

impl OldUser {
    fn has(&self, rule: &str) -> bool {
        self.rules.iter().any(|own| own == rule.as_bytes())
    }

    /// Whether the user is like `default` on a new server.
    fn is_unrestricted(&self) -> bool {
        let allows_all = self.rules.last().is_some_and(|rule| rule == b"+@all");
        allows_all && ["on", "nopass", "~*"].iter().all(|rule| self.has(rule))
    }
}

/// Lists the users of the old server; none before Redis 6.
///
/// # Errors
/// The server refuses ACL LIST, or the connection is lost.
pub fn list(old: &mut ServerLink) -> Result<Vec<OldUser>, String> {
    let lines = match texts(old, b"LIST") {
        Err(error) if error.starts_with("ERR unknown command") => Vec::new(),
        lines => lines.map_err(|error| format!("ACL LIST fails on the old server: {error}"))?,
    };
    let own = texts(old, b"WHOAMI").unwrap_or_default();
    let users = lines.iter().filter_map(|line| {
        let mut words = line.split(|byte| *byte == b' ').skip(1).map(<[u8]>::to_vec);
        let name = words.next()?;
        let rules = words.collect();
        Some(OldUser {
            is_own: own.contains(&name),
            name,
            rules,
        })
    });
    Ok(users.collect())
}

/// Applies `policy` to the users that the cluster lacks, and returns notes for the operator. Never changes `default` or another existing user:
/// that could lock out the import itself.
///
/// # Errors
/// The policy or the cluster refuses a user, or the connection is lost.
pub fn reconcile(
    users: &[OldUser],
    cluster: &mut ServerLink,
    policy: MissingUsers,
) -> Result<Vec<String>, String> {
    let copies = policy == MissingUsers::Copy;
    let known = match texts(cluster, b"USERS") {
        Err(_) if !copies => Vec::new(),
        known => known.map_err(|error| format!("ACL USERS fails on the cluster: {error}"))?,
    };
    let (default, others): (Vec<_>, Vec<_>) =
        users.iter().partition(|user| user.name == b"default");
    let (existing, missing): (Vec<_>, Vec<_>) = others
        .into_iter()
        .partition(|user| known.contains(&user.name));
    let needed = missing.iter().filter(|user| user.has("on") && !user.is_own);
    let needed: Vec<_> = needed.copied().collect();
    if policy == MissingUsers::Refuse && !needed.is_empty() {
        return Err(format!(
            "the cluster lacks ACL users of the old server: {}. Create them with ACL SETUSER, or restart the import with --users; or end without them: ringfort import --cut-over --accept-data-loss",
            names(&needed)
        ));
    }
    if copies {
        missing.iter().try_for_each(|user| create(user, cluster))?;
    }
    let about_missing = match copies {
        true => "ACL users copied to the cluster",
        false => "ACL users stay behind on the old server (create them with ACL SETUSER, or import with --users)",
    };
    let lists = [
        (missing, about_missing),
        (
            existing,
            "ACL users that the cluster already has were left unchanged",
        ),
    ];
    let lists = lists.iter().filter(|(users, _)| !users.is_empty());
    let mut notes: Vec<String> = lists
        .map(|(users, what)| format!("{what}: {}", names(users)))
        .collect();
    if default.iter().any(|user| !user.is_unrestricted()) {
        notes.push("the password and rules of the user default stay behind: set requirepass, or use ACL SETUSER default".into());
    }
    Ok(notes)
}

fn create(user: &OldUser, cluster: &mut ServerLink) -> Result<(), String> {
    let mut words: Vec<&[u8]> = vec![b"ACL", b"SETUSER", &user.name];
    // Redis 6.0 has no channel rules, and allows all channels.
    if !user.has("resetchannels") && !user.rules.iter().any(|rule| rule.starts_with(b"&")) {
        words.push(b"allchannels");
    }
    words.extend(user.rules.iter().map(Vec::as_slice));
    match cluster.ask(&words).map_err(|error| error.to_string())? {
        Answer::Error(error) => Err(format!(
            "the cluster refuses the ACL user {}: {error}. Create that user yourself with ACL SETUSER",
            shown(&user.name)
        )),
        _ => Ok(()),
    }
}

fn texts(link: &mut ServerLink, subcommand: &[u8]) -> Result<Vec<Vec<u8>>, String> {
    let answers = link.ask_for_list(&[b"ACL", subcommand]);
    let answers = answers.map_err(|error| error.to_string())?.into_iter();
    let texts = answers.filter_map(|answer| match answer {
        Answer::Text(text) => Some(Ok(text)),
        Answer::Error(error) => Some(Err(error)),
        _ => None,
    });
    texts.collect()
}

fn names(users: &[&OldUser]) -> String {
    let named = users.iter().take(NAMED_MAX).map(|user| shown(&user.name));
    let named = named.collect::<Vec<_>>().join(", ");
    match users.len().saturating_sub(NAMED_MAX) {
        0 => named,
        more => format!("{named} and {more} more"),
    }
}
