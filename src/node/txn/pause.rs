//! Holds a transaction with searches, migrations or subscriptions between its run and its commit. It keeps its locks, and its connection does that work.
//!
//! Each pause uses up the connection's reply, and each way to end it reserves the next one. A commit that finds a lock lost starts
//! over, and pauses again.

use ringfort_cluster::GroupId;
use ringfort_commands::internal::two_phase::Effects;
use ringfort_commands::transactions::pauses::{with_deleted, View};
use ringfort_commands::Session;

use super::coordinator::{CoordinatorAction, Step};
use super::driver::{advance, with_request, RunningTransaction};
use super::request::TransactionRequest;
use super::{plan, TxnHost};
use crate::clients::OpenConn;
use crate::multikey::gather::TOO_MANY_KEYS;
use crate::multikey::gathered::GatheredOutcome;
use crate::request::caller::Caller;
use crate::request::target::ConnKey;

/// The reply that announces a pause, or the end of a transaction that was [abandoned](Resume::Abandon).
pub(super) const UNFINISHED: &[u8] = b"+\r\n";

/// The result of the run that waits to be committed.
pub(super) type Paused = Box<(GatheredOutcome, Vec<(GroupId, Effects)>)>;

/// What the connection gets of a paused transaction.
pub struct Pause {
    pub number: u32,
    /// The owner of the locks.
    pub id: [u8; 16],
    pub views: Vec<View>,
}

/// How a pause ends.
pub enum Resume {
    Commit,
    /// It runs again under the same locks, and the command with the view at this index deletes these keys.
    Delete(usize, Vec<Vec<u8>>),
    /// It aborts, so that its connection can wait without locks.
    Abandon,
}

impl RunningTransaction {
    /// The connection for which it waits.
    fn paused_for(&self) -> Option<ConnKey> {
        let request = self.request.as_ref().filter(|_| self.paused.is_some())?;
        Some(request.target.waiter.client()?.0)
    }
}

/// The pause of a connection's transaction, if it has one. The connection must [`resume`] it.
pub fn take(host: &mut impl TxnHost, conn: &OpenConn) -> Option<Pause> {
    let mut all = host.transactions().running.iter_mut();
    let (number, running) = all.find(|it| it.1.paused_for() == Some(conn.key()))?;
    Some(Pause {
        number: *number,
        id: running.coordinator.id.0,
        views: std::mem::take(&mut running.paused.as_mut()?.0.views),
    })
}

/// Ends a pause. The connection gets another reply.
pub fn resume(
    host: &mut impl TxnHost,
    session: &Session,
    conn: &OpenConn,
    number: u32,
    how: Resume,
) {
    let steps = with_request(host, number, |host, running, request| {
        request.target = host.cx_mut().io.target(conn, Caller::of(session), true);
        let paused = running.paused.take().expect("it is resumed once");
        match how {
            Resume::Commit => {
                running.drop_values();
                running.executed(request, Ok(*paused))
            }
            Resume::Delete(index, keys) => delete(host, running, request, index, keys),
            Resume::Abandon => running.fail(UNFINISHED.to_vec()),
        }
    });
    advance(host, number, steps);
    host.cx_mut().flush_wanted = true;
}

fn delete(
    host: &mut impl TxnHost,
    running: &mut RunningTransaction,
    request: &mut TransactionRequest,
    index: usize,
    keys: Vec<Vec<u8>>,
) -> Vec<Step> {
    let Some(args) = with_deleted(&request.args.as_args(), index, keys) else {
        return running.fail(format!("-{TOO_MANY_KEYS}\r\n").into_bytes());
    };
    request.set_args(args);
    if !request.is_exclusive {
        // Only searches find further keys.
        return running.coordinator.execute_again();
    }
    running.drop_values();
    let (transactions, cx) = host.transactions_and_cx();
    let all = plan::participants(transactions, cx, request, request.keys_to_fetch());
    running.coordinator.fetch_instead(all)
}

/// Aborts the paused transactions whose connections have closed.
pub(super) fn abort_deserted(host: &mut impl TxnHost) {
    let (transactions, cx) = host.transactions_and_cx();
    let mut aborted = Vec::new();
    for (number, running) in &mut transactions.running {
        if (running.paused_for()).is_some_and(|it| cx.io.outbox_if_open(it).is_none()) {
            running.paused = None;
            let action = CoordinatorAction::Failed(UNFINISHED.to_vec());
            aborted.push((*number, running.coordinator.give_up(action)));
        }
    }
    for (number, steps) in aborted {
        advance(host, number, steps);
    }
}
