//! Decides logins by the cluster's current users, and records those that fail outside a command.

use std::net::SocketAddr;

use ringfort_commands::acl_log::DeniedAttempt;
use ringfort_commands::{login_in, LoginRefusal};
use ringfort_protocol::OwnedArgs;

use super::NodeState;
use crate::auth::logins::{LoginAttempt, LoginFuture};
use crate::os::clock::wall_clock;
use crate::os::lock::Lock;

impl NodeState {
    /// Decides the login of a pending AUTH or HELLO.
    pub async fn decide_login(
        &self,
        args: &OwnedArgs,
        from: &str,
    ) -> Option<Result<(), LoginRefusal>> {
        let (name, password) = login_in(&args.as_args())?;
        let attempt = LoginAttempt {
            name: name.to_vec(),
            password: password.to_vec(),
            from: from.into(),
        };
        let logins = self.users.logins.clone();
        Some(logins.decide(|| self.users_now(), attempt).await)
    }

    /// See [`crate::NodeHandle::log_in`].
    pub(crate) fn log_in_async(&self, attempt: LoginAttempt) -> LoginFuture {
        // Updates the users that `logins` knows.
        self.users_now();
        let logins = self.users.logins.clone();
        Box::pin(async move {
            let name = attempt.name.clone();
            let newest = || logins.users();
            logins.clone().decide(newest, attempt).await?;
            newest().find(&name).cloned().ok_or(LoginRefusal::Wrong)
        })
    }

    pub(crate) fn note_failed_http_login(&self, name: &[u8], from: SocketAddr) {
        self.stats.workers()[0].auth_denied.add(1);
        self.log_denial("auth", "http", b"AUTH", name, &from.to_string());
    }

    /// Records a client certificate that names no enabled user.
    pub fn note_unknown_certificate(&self, name: &[u8], from: &str) {
        self.stats.workers()[0].certificates_denied.add(1);
        self.log_denial("tls-cert", "toplevel", b"", name, from);
    }

    fn log_denial(
        &self,
        reason: &'static str,
        context: &'static str,
        object: &[u8],
        name: &[u8],
        from: &str,
    ) {
        let attempt = DeniedAttempt {
            reason,
            context,
            object: object.to_vec(),
            username: name.to_vec(),
        };
        let mut log = self.users.acl_log.locked();
        log.record(attempt, format!("addr={from}"), wall_clock());
    }
}
