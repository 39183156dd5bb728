//! CONFIG: the settings of the running node.

use ringfort_protocol::{Args, OwnedArgs, Reply};

use ringfort_settings::{find, AdminScope, Id, Named, Settings, ValueSource};

use super::super::{Call, CommandError, CommandResult, Host, Pending, Session};

pub fn get(
    session: &mut Session,
    host: &dyn Host,
    call: &Call,
    reply: &mut Reply,
) -> CommandResult {
    let patterns: Vec<&[u8]> = call.args.from(2).collect();
    let found = host.settings().get(&patterns);
    reply.map(found.len());
    for (name, mut value) in found {
        match &*name {
            "cluster-enabled" if session.is_cluster => value = "yes".into(),
            "replicas" => value = host.replicas().map_or(value, |it| it.to_string()),
            "databases" if session.is_cluster => {
                value = host.settings().startup().cluster.databases.to_string();
            }
            _ => {}
        }
        reply.bulk(name.as_bytes());
        reply.bulk(value.as_bytes());
    }
    Ok(())
}

pub fn set(
    session: &mut Session,
    host: &dyn Host,
    call: &Call,
    reply: &mut Reply,
) -> CommandResult {
    if call.len() % 2 == 1 {
        return Err(CommandError::Syntax);
    }
    let settings = host.settings();
    // A leading SCOPE takes the place of `admin-scope`.
    let named_scope = match call.len() > 4 && call.is_word(2, "SCOPE") {
        true if call.is_word(3, "CLUSTER") => Some(AdminScope::Cluster),
        true if call.is_word(3, "NODE") => Some(AdminScope::Node),
        _ => None,
    };
    let first_pair = if named_scope.is_some() { 4 } else { 2 };
    let args = OwnedArgs::new(call.args.from(0).take(2).chain(call.args.from(first_pair)));
    let shared_in = |scope| {
        let shared = with_pairs(&args.as_args(), |pairs| settings.shared_among(pairs, scope));
        shared.map_err(|error| CommandError::new(error.to_string()))
    };
    let mut scope = named_scope.unwrap_or_else(|| session.admin_scope(settings));
    let mut shared = shared_in(scope)?;
    if named_scope.is_none() && scope == AdminScope::Cluster {
        // A cluster value is stored in the clear, also in backups.
        let is_stored = settings.source(Id::Masterauth) == ValueSource::Cluster;
        shared.retain(|(name, _)| is_stored || name != "masterauth");
        // As in Redis, a single node forgets the change when it restarts.
        if settings.is_alone() {
            settings.keep_for_joiners(&shared);
            scope = AdminScope::Node;
            shared = shared_in(scope)?;
        }
    }
    let is_of_cluster =
        || scope == AdminScope::Cluster || host.users().keeps_default() || settings.has_others();
    let is_password = new_password(&args.as_args()).is_some();
    if !shared.is_empty() || is_password && is_of_cluster() {
        session.pending = Some(Pending::SharedSettings { shared, args });
        return Ok(());
    }
    set_here(settings, &args.as_args(), &[])?;
    reply.ok();
    Ok(())
}

/// The new password for the `default` user in a CONFIG SET, if any.
pub fn new_password(args: &Args) -> Option<String> {
    with_pairs(args, |pairs| {
        let is_it = |(name, _): &&(&str, &str)| name.eq_ignore_ascii_case("requirepass");
        pairs.iter().find(is_it).map(|(_, value)| value.to_string())
    })
}

/// Applies a CONFIG SET to this node, except for the settings that the cluster has `stored`.
///
/// # Errors
/// The error reply. No setting is changed in that case.
pub fn set_here(settings: &Settings, args: &Args, stored: &[Named]) -> Result<(), CommandError> {
    let is_stored =
        |name: &str| find(name).is_some_and(|row| stored.iter().any(|it| it.0 == row.name));
    let set = with_pairs(args, |pairs| {
        let local = pairs.iter().filter(|(name, _)| !is_stored(name));
        settings.set(&local.copied().collect::<Vec<_>>())
    });
    set.map_err(|error| CommandError::new(error.to_string()))
}

/// The names and values of a CONFIG SET.
fn with_pairs<R>(args: &Args, f: impl FnOnce(&[(&str, &str)]) -> R) -> R {
    let texts: Vec<_> = args.from(2).map(String::from_utf8_lossy).collect();
    let pairs = texts.chunks_exact(2);
    let pairs: Vec<_> = pairs.map(|pair| (&*pair[0], &*pair[1])).collect();
    f(&pairs)
}

pub fn resetstat(host: &dyn Host, _: &Call, reply: &mut Reply) -> CommandResult {
    host.reset_statistics();
    reply.ok();
    Ok(())
}

pub fn rewrite(host: &dyn Host, _: &Call, reply: &mut Reply) -> CommandResult {
    host.settings()
        .rewrite()
        .map_err(|error| CommandError::new(error.to_string()))?;
    reply.ok();
    Ok(())
}
