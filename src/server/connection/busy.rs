//! Answers a thread's idle clients from inside a script that has occupied it for `busy-reply-threshold`. The script holds the worker's
//! lock and the event loop, so nothing here may use either.

use std::cell::Cell;
use std::io::Read;
use std::rc::Rc;

use socket2::SockRef;
use tokio::io::Interest;

use ringfort_node::dispatch::startup_commands::{
    set_script_hook, shut_down, EarlyCommands, EarlyOutcome, SCRIPT_RUNS,
};
use ringfort_node::os::socket::is_writable;
use ringfort_protocol::{Args, Parsed, RequestParser};

use super::{ClientThread, Connection};

/// A larger request waits for the end of the script.
const REQUEST_BYTES_MAX: usize = 256 << 10;

/// Holds a connection while its task waits for the socket or for replies.
pub(super) type Parking = Cell<Option<Box<Connection>>>;

/// To be called once on each thread of a worker.
pub fn answer_during_scripts(local: &Rc<ClientThread>) {
    let local = Rc::downgrade(local);
    set_script_hook(move |held| {
        if let Some(local) = local
            .upgrade()
            .filter(|it| it.shared.exceeds_busy_threshold(held))
        {
            answer_parked(&local);
        }
    });
}

fn answer_parked(local: &ClientThread) {
    // The script may have been started by the submission of staged writes, or while a connection was being registered.
    let (Ok(conns), true) = (local.conns.try_borrow(), local.writes.try_borrow().is_ok()) else {
        return;
    };
    let commands = EarlyCommands::for_busy_scripts(local.shared.clone());
    let mut buffer = vec![0; REQUEST_BYTES_MAX];
    for parking in conns
        .iter()
        .flatten()
        .filter_map(|it| it.parking.borrow().upgrade())
    {
        let mut parked = parking.take();
        if let Some(connection) = parked.as_mut().filter(|it| it.may_answer_directly()) {
            connection.read_directly(&mut buffer);
            connection.answer_directly(&commands, &mut buffer);
        }
        parking.set(parked);
    }
}

impl Connection {
    /// Whether a reply that is written now would be the next one that its client expects.
    fn may_answer_directly(&self) -> bool {
        let handle = &self.handle;
        handle.is_answered.get()
            && handle.ready.borrow().is_empty()
            && self.staged_writes() == 0
            && !self.is_barred
            && !handle.is_closing.get()
            && !handle.client.is_closing()
            && self.session.is_request_reply()
            && self.input.len() < REQUEST_BYTES_MAX
    }

    /// Errors and the end of the input are left to the connection's task.
    fn read_directly(&mut self, buffer: &mut [u8]) {
        let socket = SockRef::from(self.handle.socket());
        let room = &mut buffer[self.input.len()..];
        let read = match &self.handle.tls {
            None => (&*socket).read(room),
            Some(tls) => tls.read(&mut &*socket, room),
        };
        if let Ok(bytes @ 1..) = read {
            self.input.add(&room[..bytes]);
            self.handle.client.input_bytes.add(bytes as u64);
            self.is_held_back = true;
            self.handle.wake();
        }
    }

    /// Works on a copy of the input, because parsing changes it.
    fn answer_directly(&mut self, commands: &EarlyCommands, buffer: &mut [u8]) {
        let mut rest = &mut buffer[..self.input.len()];
        rest.copy_from_slice(self.input.bytes_mut());
        while !rest.is_empty() && self.accepts_short_reply() {
            let (mut spans, mut reply) = (Vec::new(), Vec::new());
            let Parsed::Command { consumed } =
                RequestParser::new(self.parser.limits).parse(rest, &mut spans)
            else {
                return;
            };
            let args = Args::new(rest, &spans);
            match commands.run(&mut self.session, args, &mut reply) {
                EarlyOutcome::Answered => {}
                EarlyOutcome::Later => {
                    commands.give_up(&mut self.session, args, SCRIPT_RUNS, &mut reply)
                }
                EarlyOutcome::LogsIn(_) => return,
                EarlyOutcome::Ends => {
                    shut_down(&self.local.shared);
                    return self.handle.close();
                }
            }
            self.input.consume(consumed);
            (self.parser, self.need) = (RequestParser::new(self.parser.limits), 0);
            rest = &mut rest[consumed..];
            // The rest of a reply could be kept only in the worker's outbox.
            if self.handle.write_replies(&reply) < reply.len() || self.session.close_after_reply {
                return self.handle.close();
            }
            self.handle.wake();
        }
    }

    fn accepts_short_reply(&self) -> bool {
        let socket = self.handle.socket();
        self.handle.takes_replies()
            && socket
                .try_io(Interest::WRITABLE, || Ok(is_writable(socket)))
                .unwrap_or(false)
    }
}
