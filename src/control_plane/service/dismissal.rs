//! Disconnects the clients that should look for another node. Most Sentinel clients ask for the
//! master again only when their connection breaks, and a subscriber cannot tell silence from loss.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ringfort_node::os::tasks::sleep_period;
use ringfort_node::Client;
use tokio::time::{sleep, Instant};

use super::ControlPlane;
use super::SUCCESSOR_LINGER;

const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// While the node stays cut off, clients that have connected since are closed at this interval.
const REPEAT_INTERVAL: Duration = Duration::from_secs(3);
/// A demoted master waits this long for a moment at which a client expects no reply.
const REPLIES_TIMEOUT: Duration = Duration::from_millis(300);
const REPLIES_POLL: Duration = Duration::from_millis(10);

impl ControlPlane {
    pub(super) async fn dismissal_loop(self: Rc<Self>) {
        let (mut was_master, mut has_served) = (false, false);
        let mut closed_at: Option<Instant> = None;
        loop {
            sleep_period(CHECK_INTERVAL).await;
            let roster = self.shared.roster();
            let is_master = roster.master().map_or(was_master, |it| it.id == self.me());
            if std::mem::replace(&mut was_master, is_master) && !is_master {
                self.dismiss_after_demotion().await;
            }
            // Clients may wait for a node that is still starting.
            has_served |= self.shared.serving.outage().is_none();
            let may_close =
                has_served && closed_at.is_none_or(|it| it.elapsed() >= REPEAT_INTERVAL);
            if may_close && self.shared.is_cut_off() {
                closed_at = Some(Instant::now());
                let (has_sentinel, mut clients) =
                    (roster.own().is_some(), self.shared.clients.all());
                clients.retain(|it| it.hears_channels() || has_sentinel && it.may_use_sentinel());
                if !clients.is_empty() {
                    tracing::warn!(clients = clients.len(), "this node reaches no majority; disconnecting subscribers and Sentinel clients");
                    self.close(&clients.into(), true).await;
                }
            }
        }
    }

    async fn dismiss_after_demotion(&self) {
        // Those that connect from now on have chosen a replica.
        let clients = self.shared.clients.all().into_iter();
        let clients: Arc<[_]> = clients.filter(|it| it.may_use_sentinel()).collect();
        // Subscribers of +switch-master leave by themselves, and a shutdown closes all connections.
        sleep(SUCCESSOR_LINGER).await;
        if self.shared.lifecycle.shutdown_requested().is_some() {
            return;
        }
        tracing::info!("this node is no longer the Sentinel master; disconnecting its clients");
        let deadline = Instant::now() + REPLIES_TIMEOUT;
        while self.close(&clients, Instant::now() >= deadline).await {
            sleep(REPLIES_POLL).await;
        }
    }

    /// Returns whether connections were left open because they wait for replies.
    async fn close(&self, clients: &Arc<[Arc<Client>]>, is_forced: bool) -> bool {
        let clients = clients.clone();
        let waiting = self.query_workers(move |worker| {
            let (cx, mut is_any_waiting) = (&mut worker.cx, false);
            let open = clients
                .iter()
                .filter(|it| it.worker == cx.number && !it.is_closing());
            for (client, conn) in open.filter_map(|it| Some((it, it.conn()?))) {
                if !is_forced && cx.io.outbox_of(conn).is_some_and(|it| it.is_waiting()) {
                    is_any_waiting = true;
                } else {
                    client.set_closing();
                    cx.io.hang_up(conn);
                }
            }
            cx.flush_wanted = true;
            is_any_waiting
        });
        waiting.await.contains(&true)
    }
}
