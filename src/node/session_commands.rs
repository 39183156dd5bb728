//! Commands that work on a connection and run beside the usual way: before the EXEC that has them, or once what they have waited for is there.

use ringfort_commands::{registry, Call, Registered, Run, Session};
use ringfort_protocol::{Args, OwnedArgs, Reply};

use super::io::ConnKey;
use super::worker::Worker;

impl Worker {
    /// Runs a command that works on the connection, and gives its reply. Counts nothing.
    pub(super) fn run_on_session(
        &mut self,
        session: &mut Session,
        command: &'static Registered,
        args: Args,
    ) -> Vec<u8> {
        let Run::Session(run) = command.command.run else {
            unreachable!("{} works on the connection", command.full_name);
        };
        let call = Call {
            args,
            now: self.now(),
            seed: 0,
            database: session.database,
            proto: session.proto,
            semantics: Call::SEMANTICS_NEWEST,
        };
        let mut out = Vec::new();
        let mut reply = Reply::new(&mut out, session.proto);
        if let Err(error) = run(session, &self.host, &call, &mut reply) {
            reply.rewind(0);
            error.write(&mut reply);
        }
        out
    }

    /// The reply to INFO, once all workers have told their figures ([`Worker::publish`]).
    pub fn write_info(
        &mut self,
        session: &mut Session,
        conn: ConnKey,
        args: &OwnedArgs,
    ) -> Vec<u8> {
        let command = registry().find(b"INFO").expect("the table has it");
        let out = self.run_on_session(session, command, args.as_args());
        let client = Some((self.number, conn.place));
        self.io.count(command, &args.as_args(), &out, client);
        out
    }

    /// Runs the command that has waited for a login to be decided, and gives its reply.
    pub fn end_login(&mut self, session: &mut Session, args: &OwnedArgs) -> Vec<u8> {
        let args = args.as_args();
        let command = registry().find(args.at(0));
        let command = command.expect("it was called before");
        let reply = self.run_on_session(session, command, args);
        // What was decided is for this command alone.
        session.login = None;
        if let Some(error) = reply.strip_prefix(b"-") {
            self.io.stats.failed(command.id);
            self.io.stats.error_reply(error);
        }
        reply
    }
}
