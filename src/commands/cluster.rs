//! CLUSTER, READONLY, READWRITE and ASKING: the commands of cluster-aware clients. The node supplies the topology as a
//! [`RedisClusterView`]; these commands never change it.

mod key_query;
pub(crate) mod listing;
pub mod port;
mod refused;
mod scan;
mod show;
mod slot_list;
mod slot_stats;
mod table;
#[cfg(test)]
mod tests;

pub use crate::state::cluster_view::{ClusterStats, RedisClusterView, SlotRange, ViewNode};
pub use crate::state::orders::SlotStatsQuery;
pub(crate) use key_query::{key_query, KeyQuery};
pub use scan::ClusterScan;
pub use slot_list::SlotList;
pub use table::COMMANDS;

use crate::framework::session::KnownSlotMap;
use ringfort_protocol::Reply;

use super::{Call, CommandError, CommandResult, Host, Pending, Session};
use crate::state::cluster_view::SLOTS;

/// Redis' error, followed by a hint on which port to use.
fn disabled(host: &dyn Host) -> CommandError {
    let port = host.settings().startup().cluster.cluster_port;
    CommandError::new(match port {
        0 => "ERR This instance has cluster support disabled: there is no cluster-port".to_string(),
        port => format!(
            "ERR This instance has cluster support disabled on this port: cluster clients connect to cluster-port {port}"
        ),
    })
}

/// These commands are available only on the cluster port.
fn check_port(session: &Session, host: &dyn Host) -> CommandResult {
    match session.is_cluster {
        true => Ok(()),
        false => Err(disabled(host)),
    }
}

/// The view for a client that asks for the slot map.
fn shown_view(session: &mut Session, host: &dyn Host) -> std::sync::Arc<RedisClusterView> {
    let view = host.cluster_view();
    session.slot_map = KnownSlotMap::Shown(view.history.generation);
    host.note_map_shown(&view);
    view
}

fn asking(session: &mut Session, host: &dyn Host, _: &Call, reply: &mut Reply) -> CommandResult {
    // Clients never see a slot in migration, so there are no -ASK redirects.
    check_port(session, host)?;
    reply.ok();
    Ok(())
}

fn readonly(session: &mut Session, host: &dyn Host, _: &Call, reply: &mut Reply) -> CommandResult {
    check_port(session, host)?;
    session.is_readonly = true;
    host.want_follower_reads();
    reply.ok();
    Ok(())
}

fn readwrite(session: &mut Session, host: &dyn Host, _: &Call, reply: &mut Reply) -> CommandResult {
    check_port(session, host)?;
    session.is_readonly = false;
    reply.ok();
    Ok(())
}

/// Available on both ports, so that plain clients can also find out which keys share a shard.
fn keyslot(host: &dyn Host, call: &Call, reply: &mut Reply) -> CommandResult {
    reply.int(i64::from(host.slot_of(call.arg(2))));
    Ok(())
}

fn info(session: &mut Session, host: &dyn Host, _: &Call, reply: &mut Reply) -> CommandResult {
    check_port(session, host)?;
    reply.verbatim("txt", show::info(&host.cluster_view(), session).as_bytes());
    Ok(())
}

fn nodes(session: &mut Session, host: &dyn Host, _: &Call, reply: &mut Reply) -> CommandResult {
    check_port(session, host)?;
    reply.verbatim(
        "txt",
        show::nodes(&shown_view(session, host), session).as_bytes(),
    );
    Ok(())
}

fn slots(session: &mut Session, host: &dyn Host, _: &Call, reply: &mut Reply) -> CommandResult {
    check_port(session, host)?;
    show::slots(&shown_view(session, host), session, reply);
    Ok(())
}

fn shards(session: &mut Session, host: &dyn Host, _: &Call, reply: &mut Reply) -> CommandResult {
    check_port(session, host)?;
    show::shards(&shown_view(session, host), session, reply);
    Ok(())
}

fn myid(session: &mut Session, host: &dyn Host, _: &Call, reply: &mut Reply) -> CommandResult {
    check_port(session, host)?;
    let view = host.cluster_view();
    match session.is_on_replica_port {
        true => reply.bulk(listing::replica_id(&view.own_id).as_bytes()),
        false => reply.bulk(view.own_id.as_bytes()),
    }
    Ok(())
}

/// What Redis calls a shard is a node here.
fn myshardid(session: &mut Session, host: &dyn Host, _: &Call, reply: &mut Reply) -> CommandResult {
    check_port(session, host)?;
    let view = host.cluster_view();
    reply.bulk(
        view.own_master()
            .map_or(&view.own_id, |it| &it.id)
            .as_bytes(),
    );
    Ok(())
}

/// Each worker has its own links, one for each kind of traffic.
fn links(session: &mut Session, host: &dyn Host, _: &Call, _: &mut Reply) -> CommandResult {
    check_port(session, host)?;
    session.pending = Some(Pending::Links(session.proto));
    Ok(())
}

/// The lines of CLUSTER NODES that name a node as their master.
fn replicas(
    session: &mut Session,
    host: &dyn Host,
    call: &Call,
    reply: &mut Reply,
) -> CommandResult {
    check_port(session, host)?;
    check_node(session, host, call)?;
    let nodes = show::nodes(&host.cluster_view(), session);
    let lines = nodes
        .lines()
        .filter(|it| it.split(' ').nth(3).map(str::as_bytes) == Some(call.arg(2)));
    reply.array(lines.clone().count());
    lines.for_each(|it| reply.bulk(it.as_bytes()));
    Ok(())
}

/// There are no failure reports: each shard elects its own leader.
fn failure_reports(
    session: &mut Session,
    host: &dyn Host,
    call: &Call,
    reply: &mut Reply,
) -> CommandResult {
    check_port(session, host)?;
    check_node(session, host, call)?;
    reply.int(0);
    Ok(())
}

fn check_node(session: &Session, host: &dyn Host, call: &Call) -> CommandResult {
    let (id, view) = (call.arg(2), host.cluster_view());
    let entries = listing::entries(&view, session);
    match entries.iter().find(|it| it.id.as_bytes() == id) {
        Some(_) => Ok(()),
        None => Err(CommandError::new(format!(
            "ERR Unknown node {}",
            String::from_utf8_lossy(id)
        ))),
    }
}

fn count_keys(session: &mut Session, host: &dyn Host, call: &Call, _: &mut Reply) -> CommandResult {
    check_port(session, host)?;
    session.pending = Some(KeyQuery::count(call)?.into_pending(call));
    Ok(())
}

fn get_keys(session: &mut Session, host: &dyn Host, call: &Call, _: &mut Reply) -> CommandResult {
    check_port(session, host)?;
    session.pending = Some(KeyQuery::list(call)?.into_pending(call));
    Ok(())
}

/// The number as a slot, if it is in range.
fn slot(number: i64) -> Option<u16> {
    u16::try_from(number).ok().filter(|&slot| slot < SLOTS)
}
