//! The last check of a run: once all clients have left, the nodes keep nothing for them.

use ringfort::node::testing::held_for_clients;

use crate::cluster::CLIENT_HOST;
use crate::end::ANSWERS_WITHIN;
use crate::kernel;
use crate::plan::MILLISECOND;
use crate::process::Process;
use crate::simulation::Simulation;

impl Simulation {
    pub fn check_leftovers(&mut self) -> Result<(), String> {
        if !self.context.plan.has_rude_client {
            return Ok(());
        }
        for socket in kernel::with(|it| it.connections_of(CLIENT_HOST)) {
            // A node must close a half-closed connection by itself.
            if !self.context.mishaps.affects(socket) {
                self.context.close(socket);
            }
        }
        let deadline = self.context.now() + ANSWERS_WITHIN;
        loop {
            self.run_for(10 * MILLISECOND);
            let describe = |it: &Process| Some((it.machine, leftover_of(it)?));
            let Some((machine, leftover)) = self.processes().find_map(describe) else {
                self.context.count("runs without leftovers", 1);
                return Ok(());
            };
            if self.context.now() >= deadline {
                return Err(format!(
                    "all clients have left, but machine {machine} keeps {leftover}"
                ));
            }
        }
    }
}

fn leftover_of(process: &Process) -> Option<&'static str> {
    let shared = process.shared.as_ref()?;
    let has_socket = kernel::with(|kernel| {
        let mut sockets = kernel.sockets_of(process.pid).into_iter();
        sockets.any(|it| *kernel.address_of(it.peer()).ip() == CLIENT_HOST)
    });
    let held = [
        ("a client's socket", has_socket),
        ("a connection", !shared.clients.all().is_empty()),
        ("a slot of maxclients", shared.clients.connections() > 0),
        ("a worker busy", !process.is_inspectable()),
    ];
    let of_node = held.into_iter().find(|it| it.1).map(|it| it.0);
    let of_workers = process.map_workers(|it| held_for_clients(it));
    of_node.or(of_workers.into_iter().flatten().next())
}
