//! Extends the cluster's password to a peer port that has neither a secret nor TLS.
//!
//! Members prove the *cluster key*, a random secret in the topology, so a change of the password cuts none of them off. A node
//! that has yet to receive the topology logs in with a password, as a client does.

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;

use tokio::io::{AsyncRead, AsyncReadExt};

use super::security::{is_proof, prove};

/// The logins that a dialer may try on one connection.
pub const LOGINS_MAX: usize = 2;

/// Tells keys apart, and reveals nothing of them. Zeros stand for no key.
pub(super) type KeyId = [u8; 4];

/// What the transport needs to know about the cluster's users.
pub trait PeerGate: Send + Sync {
    /// `None` until this node has a topology that contains it.
    fn key(&self) -> Option<String>;
    /// What applies now to a node without the key.
    fn admission(&self) -> Admission;
    /// Whether this login may join the cluster.
    fn admits(&self, login: PeerLogin, from: SocketAddr) -> LoginCheck;
    /// What this node logs in with, at most [`LOGINS_MAX`].
    fn logins(&self) -> Vec<PeerLogin>;
}

pub type LoginCheck = Pin<Box<dyn Future<Output = bool> + Send>>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Admission {
    Open,
    Password,
    /// This node's users may be out of date, and it is about to find out.
    Undecided,
}

#[derive(Clone, PartialEq, Eq)]
pub struct PeerLogin {
    pub name: Vec<u8>,
    pub password: Vec<u8>,
}

impl PeerLogin {
    /// Shows that a founder has these password hashes, without revealing them. `None` if there are none. No user has an empty name.
    pub fn of_founder(hashes: &[u8]) -> Option<Self> {
        let password = prove("ringfort founder", &[hashes]).to_vec();
        let name = Vec::new();
        (!hashes.is_empty()).then_some(Self { name, password })
    }

    /// Whether both are the same result of [`PeerLogin::of_founder`]. Takes constant time.
    pub(crate) fn is_same_founder(&self, other: &Self) -> bool {
        let proof = prove("ringfort founder", &[&self.password]);
        self.name.is_empty()
            && other.name.is_empty()
            && is_proof("ringfort founder", &[&other.password], &proof)
    }

    /// `None` if a field is too long for the handshake, and thus for AUTH.
    pub(super) fn encode(&self) -> Option<Vec<u8>> {
        let mut bytes = Vec::new();
        for field in [&self.name, &self.password] {
            bytes.extend(u16::try_from(field.len()).ok()?.to_le_bytes());
            bytes.extend(field);
        }
        Some(bytes)
    }

    pub(super) async fn read(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Self> {
        let mut fields = [Vec::new(), Vec::new()];
        for field in &mut fields {
            field.resize(stream.read_u16_le().await?.into(), 0);
            stream.read_exact(field).await?;
        }
        let [name, password] = fields;
        Ok(Self { name, password })
    }
}

pub(super) fn id_of(key: &str) -> KeyId {
    let [a, b, c, d, ..] = prove(key, &[b"ringfort cluster key"]);
    [a | 1, b, c, d]
}
