//! Logins, users and TLS.

mod logins;
mod peer_port;
mod tls;
mod users;
