//! Sends a coordinator's steps to their groups, and those that need no reply.

use ringfort_cluster::{timers, GroupId};
use ringfort_commands::internal::exclusive::listed_database;
use ringfort_commands::steps::StepKind;
use ringfort_protocol::OwnedArgs;

use crate::reply::io::Forwarded;
use crate::request::line::CommandLine;
use crate::request::target::{ReplyTo, Waiter};
use crate::txn::coordinator::{Step, COPY};
use crate::txn::local_copy::{self};
use crate::txn::{steps, TxnHost};

pub(super) fn send_steps(host: &mut impl TxnHost, number: u32, steps: Vec<Step>) {
    let now = host.cx().monotonic();
    for (at, args) in steps {
        let Some(running) = host.transactions().running.get_mut(&number) else {
            return;
        };
        let name = args.as_args().at(0);
        let kind = StepKind::named(name);
        let group = running.coordinator.participants[at].group;
        let cost = running.coordinator.cost(at, kind, &args.as_args());
        let mut values = Vec::new();
        if matches!(kind, Some(StepKind::Commit | StepKind::Stage)) {
            // Not for RF.SEAL: it may be a second copy.
            running.commit_sent_at = now;
        }
        if matches!(kind, Some(StepKind::Commit | StepKind::Finish)) {
            // Only these steps apply effects.
            values = running.outputs.remove(&group).unwrap_or_default();
        } else if matches!(kind, Some(StepKind::Release)) {
            // Drop the shared values, so that the next writer need not copy them.
            running.drop_values();
        }
        let request = running.request.as_ref();
        let part = at as u16;
        let target = ReplyTo {
            waiter: Waiter::Transaction { number, part },
            ..request.map_or(ReplyTo::NOBODY, |request| request.target)
        };
        let forwarded = request.filter(|_| running.coordinator.is_forwarded());
        let listed = listed_database(&args.as_args());
        let database = forwarded
            .map(|request| request.database)
            .or(listed)
            .unwrap_or(0);
        let target = ReplyTo {
            worker: host.cx().number,
            ..target
        };
        if name == COPY {
            local_copy::start(host, group, args, target);
            continue;
        } else if matches!(kind, Some(StepKind::Forget)) {
            host.transactions()
                .forgets
                .entry(group)
                .or_default()
                .push(args);
            continue;
        } else if matches!(
            kind,
            Some(StepKind::Finish | StepKind::Stage | StepKind::Commit)
        ) {
            send_forgets(host, group);
        }
        let step = Forwarded {
            group,
            database,
            target,
            line: CommandLine::of(args).into(),
        };
        steps::send(host, step, values, cost);
    }
}

/// Sends the RF.FORGET steps that wait for a group. If one is lost, its record becomes an orphan.
pub(in crate::txn) fn send_forgets(host: &mut impl TxnHost, group: GroupId) {
    for args in host
        .transactions()
        .forgets
        .remove(&group)
        .unwrap_or_default()
    {
        send_without_reply(host, group, args);
    }
}

/// Renews the locks of the transactions that are taking long. To be called once per cycle.
pub(in crate::txn) fn renew_locks(host: &mut impl TxnHost) {
    let mut steps = Vec::new();
    for running in host.transactions().running.values_mut() {
        running.renews_in -= 1;
        if running.renews_in == 0 {
            running.renews_in = timers::cycles(timers::LOCK_RENEWAL);
            steps.append(&mut running.coordinator.renewals());
        }
    }
    for (group, args) in steps {
        send_without_reply(host, group, args);
    }
}

pub(super) fn send_without_reply(host: &mut impl TxnHost, group: GroupId, args: OwnedArgs) {
    host.hand_over(Forwarded {
        group,
        database: 0,
        target: ReplyTo::NOBODY,
        line: CommandLine::of(args).into(),
    });
}
