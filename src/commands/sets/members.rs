//! Set commands on single members, and those that list them.

use crate::element::write_element;
use crate::events::SET;
use crate::large_work::expect_elements;
use crate::scan::{scan, Scanned};
use crate::{Call, CommandResult};
use ringfort_cluster::Old;
use ringfort_protocol::Reply;
use ringfort_store::listpack::Element;
use ringfort_store::{Deadline, Keyspace, Limits, Set, Timestamp, Value};

pub(super) fn sadd(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    reply.expect(call.len() - 2)?;
    let added = add_members(keyspace, call)?;
    reply.int(added as i64);
    Ok(())
}

/// Adds the members after the key, and returns the number of new ones.
fn add_members(keyspace: &mut Keyspace, call: &Call) -> Result<usize, ringfort_store::WrongType> {
    let key = call.arg(1);
    let limits = *keyspace.limits();
    let members = call.args.from(2);
    if let Some(mut set) = keyspace.edit::<Set>(key, call.now)? {
        set.expect(members.len(), &limits);
        return Ok(add_all(&mut set, members, &limits));
    }
    let mut set = Set::expecting(call.arg(2), members.len(), &limits);
    let added = add_all(&mut set, members, &limits);
    keyspace.set(key, Value::Set(set), Deadline::None, call.now);
    Ok(added)
}

fn add_all<'a>(set: &mut Set, members: impl Iterator<Item = &'a [u8]>, limits: &Limits) -> usize {
    members.filter(|member| set.add(member, limits)).count()
}

pub(super) fn srem(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    expect_elements(keyspace, call, reply, call.len() - 2)?;
    let removed = match keyspace.edit::<Set>(call.arg(1), call.now)? {
        Some(mut set) => call.args.from(2).filter(|m| set.remove(m)).count(),
        None => 0,
    };
    reply.int(removed as i64);
    Ok(())
}

pub(super) fn smove(keyspace: &mut Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let (source, destination, member) = (call.arg(1), call.arg(2), call.arg(3));
    let Some(set) = keyspace.peek_as::<Set>(source, call.now)? else {
        reply.int(0);
        return Ok(());
    };
    let there = set.contains(member);
    let is_new =
        (keyspace.peek_as::<Set>(destination, call.now)?).is_none_or(|it| !it.contains(member));
    if there && source != destination {
        let limits = *keyspace.limits();
        if let Some(mut set) = keyspace.edit::<Set>(source, call.now)? {
            set.remove(member);
        }
        keyspace.notify(SET, "srem", source);
        if is_new || call.has(Old::SmoveTouchesDestination) {
            keyspace
                .edit_or_default::<Set>(destination, call.now)?
                .add(member, &limits);
        }
        if is_new {
            keyspace.notify(SET, "sadd", destination);
        }
    }
    reply.int(there as i64);
    Ok(())
}

pub(super) fn scard(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let set = keyspace.get_as::<Set>(call.arg(1), call.now)?;
    reply.int(set.map_or(0, Set::len) as i64);
    Ok(())
}

pub(super) fn sismember(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let set = keyspace.get_as::<Set>(call.arg(1), call.now)?;
    reply.int(set.is_some_and(|set| set.contains(call.arg(2))) as i64);
    Ok(())
}

pub(super) fn smismember(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let set = keyspace.get_as::<Set>(call.arg(1), call.now)?;
    reply.expect_look_ups(call.len() - 2)?;
    reply.array(call.len() - 2);
    for member in call.args.from(2) {
        reply.int(set.is_some_and(|set| set.contains(member)) as i64);
    }
    Ok(())
}

pub(super) fn smembers(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    let set = keyspace.get_as::<Set>(call.arg(1), call.now)?;
    reply.expect(set.map_or(0, Set::len))?;
    reply.set(set.map_or(0, Set::len));
    for member in set.into_iter().flat_map(Set::iter) {
        write_element(reply, member);
    }
    Ok(())
}

pub(super) fn sscan(keyspace: &Keyspace, call: &Call, reply: &mut Reply) -> CommandResult {
    scan::<Set>(keyspace, call, reply)
}

impl Scanned for Set {
    type With<'a> = ();
    const WORDS: usize = 1;

    fn step<'a>(
        &'a self,
        cursor: u64,
        count: usize,
        _: Timestamp,
        mut show: impl FnMut(Element<'a>, ()),
    ) -> u64 {
        self.scan(cursor, count, |member| show(member, ()))
    }

    fn write_with(&self, (): (), _: &mut Reply) {}
}
