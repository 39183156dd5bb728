//! When a client sends its next requests, how many, and on which connection.

use ringfort_cluster::sim::Micros;

use super::roles::Role;
use super::{Call, Client, ClientEvent, Clients, Request};
use crate::cluster::CACHE_DATABASE;
use crate::context::{Context, Event};
use crate::plan::{IDLE_PERIOD_US, MILLISECOND, SECOND};

/// How long a client waits for replies before it connects to another node.
const GIVE_UP_US: Micros = 2500 * MILLISECOND;
/// Requests that the counter's client has under way at most.
const COUNTER_PIPELINE_MAX: usize = 64;
/// The longest pause before a request that depends on the previous reply.
const FOLLOW_UP_US_MAX: Micros = 2 * MILLISECOND;

impl Clients {
    pub(super) fn think(&mut self, client: usize, context: &mut Context) {
        let think_us = match self.clients[client].role {
            _ if self.clients[client].follow_up.is_some() => FOLLOW_UP_US_MAX,
            Role::JobTaker(_) | Role::ExpiryReader | Role::MonotonicReader => {
                context.plan.think_us / 4
            }
            Role::Counter | Role::ClusterClient => context.plan.think_us / 2,
            Role::OnceWriter(_) => 200 * MILLISECOND,
            // Consumers block only if they keep up with it.
            Role::Producer => context.plan.think_us * context.plan.producer_slowness,
            _ => context.plan.think_us,
        };
        let next = Event::Client(ClientEvent::Next { client });
        // Clients that kept giving up during a long pause would fill the histories with unknown outcomes.
        let is_frozen = context.now() >= context.frozen_from;
        let frozen_us = context.frozen_until.saturating_sub(context.now()) * u64::from(is_frozen);
        let pause_us = frozen_us + self.rng.below(think_us) + 1;
        let left_us = IDLE_PERIOD_US - (context.now() + pause_us) % IDLE_PERIOD_US;
        let rests = left_us <= context.plan.idle_us
            && context.now() + left_us < context.plan.calm_at
            && self.clients[client].follow_up.is_none();
        let rest_us = if rests {
            left_us + pause_us - frozen_us
        } else {
            0
        };
        context.agenda.after(pause_us + rest_us, next);
    }

    pub(super) fn next(&mut self, client: usize, context: &mut Context) {
        let Client {
            role,
            socket,
            is_done,
            ..
        } = self.clients[client];
        if is_done || self.is_finishing && !role.is_final() {
            self.clients[client].is_done = true;
            return;
        }
        if role == Role::Rude {
            self.rude
                .visit(&self.workloads.tags, &mut self.rng, context);
            return self.think(client, context);
        }
        let waiting = socket.map_or(0, |socket| self.connections[socket].pending.len());
        let is_consuming = |it: &Client| it.role == Role::Consumer && !it.is_done;
        let must_wait = match role {
            Role::Counter => waiting >= COUNTER_PIPELINE_MAX,
            Role::FinalQueue(_) => self.clients.iter().any(is_consuming),
            _ => false,
        };
        if must_wait || role == Role::Counter {
            self.think(client, context);
        }
        if must_wait {
            return;
        }
        let follow_up = self.clients[client].follow_up.take();
        let mut requests: Vec<Request> =
            follow_up.filter(|_| socket.is_some()).into_iter().collect();
        let is_follow_up = !requests.is_empty();
        let socket = match socket {
            Some(socket) if waiting > 0 || is_follow_up || !self.rng.one_in(20) => socket,
            _ => {
                if let Some(socket) = socket {
                    context.close(self.connections[socket].id);
                }
                if role == Role::Cache {
                    requests.push(Request::new(
                        &format!("SELECT {CACHE_DATABASE}"),
                        Call::Unchecked,
                    ));
                }
                if matches!(role, Role::Swarm(number) if self.workloads.swarm.uses_resp3(number)) {
                    requests.push(Request::new("HELLO 3", Call::Unchecked));
                }
                self.connect(client, context)
            }
        };
        let count = match role {
            _ if is_follow_up => 0,
            Role::Mixed | Role::Reader | Role::Counter | Role::Producer | Role::Memcached => {
                [1, 1, 2, 3][self.rng.index(4)]
            }
            Role::Cache => 6,
            _ => 1,
        };
        requests
            .extend((0..count).map(|_| self.workloads.next(client, role, &mut self.rng, context)));
        self.send(socket, requests, context);
        // A consumer waits as long as it takes, but sometimes leaves.
        let timeout_us = match role {
            Role::Consumer if context.plan.consumers_never_leave => None,
            Role::Consumer => self.rng.one_in(12).then(|| self.rng.below(SECOND)),
            _ => Some(GIVE_UP_US),
        };
        if let Some(timeout_us) = timeout_us {
            let connection = &self.connections[socket];
            let requests = connection.answered + connection.pending.len();
            let give_up = Event::Client(ClientEvent::GiveUp { socket, requests });
            context.agenda.after(timeout_us, give_up);
        }
    }
}
