//! Derives Sentinel's events from two successive pictures of the cluster, in the formats of Redis.

use ringfort_node::membership::sentinel::Member;
use ringfort_node::Shared;

use super::discovery::{replica_name, Discovery};

/// A channel and a message.
pub(super) type Event = (&'static str, String);

/// The instances that a sentinel knows at one moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Picture {
    name: String,
    /// The master's host and port, separated by a space.
    pub master: String,
    is_master_up: bool,
    others: Vec<Instance>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Instance {
    /// The event that announces it.
    added: &'static str,
    /// Its role, name, host and port.
    description: String,
    is_up: bool,
}

impl Picture {
    /// `None` while no master is chosen.
    pub fn of(shared: &Shared, is_tls: bool) -> Option<Self> {
        let roster = shared.roster();
        let (master, mut others) = (roster.master()?, Vec::new());
        for member in roster.members() {
            let (Member { id, .. }, (host, port)) = (&member, member.address(is_tls));
            let is_up = shared.is_up_for_sentinel(*id);
            let mut add = |added, description| {
                others.push(Instance {
                    added,
                    description,
                    is_up,
                })
            };
            if *id != master.id {
                add(
                    "+slave",
                    format!("slave {} {host} {port}", replica_name(&host, port)),
                );
            }
            if let Some(port) = member
                .sentinel_port(is_tls)
                .filter(|_| *id != shared.node_id())
            {
                add("+sentinel", format!("sentinel {id} {host} {port}"));
            }
        }
        let (host, port) = master.address(is_tls);
        Some(Self {
            name: shared.settings.startup().sentinel.master_name.clone(),
            master: format!("{host} {port}"),
            is_master_up: Discovery::now(shared, is_tls).is_master_ready,
            others,
        })
    }

    pub fn events_since(&self, before: &Self) -> Vec<Event> {
        let (Self { name, master, .. }, mut events) = (self, Vec::new());
        let state = |is_up| if is_up { "-sdown" } else { "+sdown" };
        let has_switched = *master != before.master;
        if has_switched {
            events.push((
                "+switch-master",
                format!("{name} {} {master}", before.master),
            ));
        } else if before.others.iter().any(|it| self.find(it).is_none()) {
            // Redis forgets an instance only at SENTINEL RESET.
            events.push(("+reset-master", format!("master {name} {master}")));
        }
        if self.is_master_up != (before.is_master_up || has_switched) {
            events.push((state(self.is_master_up), format!("master {name} {master}")));
        }
        for it in &self.others {
            let (known, message) = (
                before.find(it),
                format!("{} @ {name} {master}", it.description),
            );
            if known.is_none() {
                events.push((it.added, message.clone()));
            }
            if it.is_up != known.is_none_or(|known| known.is_up) {
                events.push((state(it.is_up), message));
            }
        }
        events
    }

    fn find(&self, instance: &Instance) -> Option<&Instance> {
        self.others
            .iter()
            .find(|it| it.description == instance.description)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn picture(master: &str, replicas: &[(&str, bool)]) -> Picture {
        let instance = |&(host, is_up): &(&str, bool)| Instance {
            added: "+slave",
            description: format!("slave {host}:1 {host} 1"),
            is_up,
        };
        Picture {
            name: "m".into(),
            master: format!("{master} 1"),
            is_master_up: true,
            others: replicas.iter().map(instance).collect(),
        }
    }

    #[test]
    fn each_change_of_the_replicas_has_an_event() {
        let mut before = picture("a", &[("b", true)]);
        let mut change = |master, replicas: &[(&str, bool)]| {
            let events = picture(master, replicas).events_since(&before);
            before = picture(master, replicas);
            Vec::from_iter(events.iter().map(|it| format!("{} {}", it.0, it.1)))
        };
        assert_eq!(change("a", &[("b", true)]), [""; 0]);
        assert_eq!(
            change("b", &[("a", false)]),
            [
                "+switch-master m a 1 b 1",
                "+slave slave a:1 a 1 @ m b 1",
                "+sdown slave a:1 a 1 @ m b 1"
            ]
        );
        assert_eq!(
            change("b", &[("a", true)]),
            ["-sdown slave a:1 a 1 @ m b 1"]
        );
        assert_eq!(change("b", &[]), ["+reset-master master m b 1"]);
    }
}
