//! The peer handshake: exchanges node, cluster and purpose, and proves that both sides know the
//! secret. The parent module shows the bytes.

use super::stream::Parked;
use std::io;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;

use bytes::Buf;
use ringfort_cluster::topology::ClusterId;
use ringfort_cluster::NodeId;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use crate::os::process::fill_random;

use super::gate::{id_of, Admission, PeerGate, PeerLogin, LOGINS_MAX};
use super::security::{is_proof, prove, PROOF_BYTES};
use super::{Channel, LocalNode, PeerWorker, Purpose};

const MAGIC: &[u8; 8] = b"ringfort";
/// The peer protocol's version. In version 1 only the dialer sent on a Raft link.
const VERSION: u16 = 2;
/// Magic and version, the same in every version.
const PREFIX_BYTES: usize = 10;
const HELLO_BYTES: usize = 96;
const CHALLENGE_BYTES: usize = 80;
/// The byte of a Challenge that is 1 while the acceptor has an execution report.
const IS_EXECUTING_AT: usize = 10;
/// The byte of a Challenge that is 1 if the acceptor serves the standing connections of `pool.rs`.
const HAS_POOL_AT: usize = 11;
/// The bytes of a Challenge that identify the acceptor's cluster key.
const KEY_ID: Range<usize> = 12..16;
/// The byte of a Hello that is 1 while the dialer reaches the acceptor through a relay.
const IS_RELAYED_AT: usize = 11;
const NONCE_BYTES: usize = 32;
/// The verdict and its proof.
pub(super) const VERDICT_BYTES: usize = 1 + PROOF_BYTES;

const DIALER: &[u8] = b"ringfort peer dialer";
const ACCEPTOR: &[u8] = b"ringfort peer acceptor";

#[derive(Debug, thiserror::Error)]
pub enum HandshakeError {
    #[error("connection lost during the handshake: {0}")]
    Io(#[from] io::Error),
    #[error("the remote end is not a ringfort node: check that the address is a peer port")]
    NotANode,
    #[error(
        "the other node uses version {theirs} of the peer protocol, this node version {VERSION}"
    )]
    Version { theirs: u16 },
    #[error("the cluster secret does not match: --cluster-secret must be the same on every node")]
    Secret,
    #[error("the cluster has a password: a new node needs it as --requirepass, or that of another user with all permissions in --user or --aclfile")]
    Password,
    #[error("expected node {expected} at this address, but found node {found}")]
    WrongNode { expected: NodeId, found: NodeId },
    #[error("the other node belongs to cluster {theirs}, this one to {ours}: a node needs an empty data directory to join another cluster")]
    OtherCluster { ours: ClusterId, theirs: ClusterId },
    #[error("the other node is busy, try again later")]
    Busy,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Welcome = 0,
    Secret = 1,
    WrongNode = 2,
    OtherCluster = 3,
    Busy = 4,
    Password = 5,
}

/// By their byte on the wire.
const VERDICTS: [Verdict; 6] = {
    use Verdict::{Busy, OtherCluster, Password, Secret, Welcome, WrongNode};
    [Welcome, Secret, WrongNode, OtherCluster, Busy, Password]
};

impl Purpose {
    pub(super) fn to_byte(self) -> u8 {
        match self {
            Self::Link(Channel::Raft) => 1,
            Self::Link(Channel::Forward) => 2,
            Self::Control => 3,
            Self::Snapshot => 4,
            Self::Health => 5,
            Self::Requests => 6,
            Self::Execution => 7,
            Self::Relay => 8,
            Self::Kill { functions } => 9 + u8::from(functions),
            Self::Probes => 11,
        }
    }

    pub(super) fn from_byte(byte: u8) -> Option<Self> {
        Some(match byte {
            1 => Self::Link(Channel::Raft),
            2 => Self::Link(Channel::Forward),
            3 => Self::Control,
            4 => Self::Snapshot,
            5 => Self::Health,
            6 => Self::Requests,
            7 => Self::Execution,
            8 => Self::Relay,
            9 => Self::Kill { functions: false },
            10 => Self::Kill { functions: true },
            11 => Self::Probes,
            _ => return None,
        })
    }
}

/// An authenticated dialer that waits for the verdict.
pub(super) struct AuthenticatedDialer {
    pub from: PeerWorker,
    /// The number of its node's workers; 0 if it is not stated.
    pub workers: u16,
    pub purpose: Purpose,
    /// The one with which it has proven itself.
    secret: Arc<str>,
    hello: [u8; HELLO_BYTES],
    challenge: [u8; CHALLENGE_BYTES],
}

impl AuthenticatedDialer {
    pub fn is_relayed(&self) -> bool {
        self.hello[IS_RELAYED_AT] == 1
    }

    pub fn welcome(&self) -> [u8; VERDICT_BYTES] {
        self.verdict(Verdict::Welcome)
    }

    pub fn busy(&self) -> [u8; VERDICT_BYTES] {
        self.verdict(Verdict::Busy)
    }

    fn verdict(&self, verdict: Verdict) -> [u8; VERDICT_BYTES] {
        let verdict = [verdict as u8];
        let parts: [&[u8]; 4] = [ACCEPTOR, &self.hello, &self.challenge, &verdict];
        let mut bytes = [0; VERDICT_BYTES];
        bytes[0] = verdict[0];
        bytes[1..].copy_from_slice(&prove(&self.secret, &parts));
        bytes
    }
}

/// The dialer's side. Returns the acceptor's id once it has admitted this node.
pub(super) async fn introduce<S: AsyncRead + AsyncWrite + Unpin>(
    stream: &mut S,
    home: &LocalNode,
    secret: &str,
    expected: NodeId,
    purpose: Purpose,
    worker: u16,
) -> Result<NodeId, HandshakeError> {
    let hello = hello(home, expected, purpose, worker)?;
    send(stream, &hello).await?;
    let challenge: [u8; CHALLENGE_BYTES] = read_versioned(stream).await?;
    let verdict = match home.gate.as_deref() {
        Some(gate) => pass_gate(stream, gate, &hello, &challenge).await?,
        None => {
            Exchange::new(secret, &hello, &challenge)
                .prove(stream)
                .await?
        }
    };
    let found = NodeId(number(&challenge, 16));
    match verdict {
        Verdict::Welcome => {
            home.address_book
                .set_has_pool(found, challenge[HAS_POOL_AT] == 1);
            Ok(found)
        }
        Verdict::WrongNode => Err(HandshakeError::WrongNode { expected, found }),
        Verdict::OtherCluster => Err(HandshakeError::OtherCluster {
            ours: home.cluster(),
            theirs: ClusterId(number(&challenge, 32)),
        }),
        Verdict::Busy => Err(HandshakeError::Busy),
        Verdict::Secret => Err(HandshakeError::Secret),
        Verdict::Password => Err(HandshakeError::Password),
    }
}

/// The dialer's side without a secret.
async fn pass_gate<S: AsyncRead + AsyncWrite + Unpin>(
    stream: &mut S,
    gate: &dyn PeerGate,
    hello: &[u8],
    challenge: &[u8],
) -> Result<Verdict, HandshakeError> {
    match gate.key() {
        Some(key) if id_of(&key) == challenge[KEY_ID] => {
            return Exchange::new(&key, hello, challenge).prove(stream).await;
        }
        // Any process can listen at a member's address, so it gets neither data nor the password. A new member has the key soon.
        Some(_) if gate.admission() != Admission::Open => {
            return Ok(rejection(hello, challenge).map_or(Verdict::Busy, |it| it.0));
        }
        _ => {}
    }
    let exchange = Exchange::new("", hello, challenge);
    let mut verdict = exchange.prove(stream).await?;
    for login in gate.logins().iter().filter_map(PeerLogin::encode) {
        if verdict == Verdict::Password {
            verdict = exchange.ask(stream, &login).await?;
        }
    }
    Ok(verdict)
}

/// What a dialer's proof and the verdicts on it are computed from.
struct Exchange<'a> {
    secret: &'a str,
    hello: &'a [u8],
    challenge: &'a [u8],
}

impl<'a> Exchange<'a> {
    fn new(secret: &'a str, hello: &'a [u8], challenge: &'a [u8]) -> Self {
        Self {
            secret,
            hello,
            challenge,
        }
    }

    async fn prove<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        stream: &mut S,
    ) -> Result<Verdict, HandshakeError> {
        let proof = prove(self.secret, &[DIALER, self.hello, self.challenge]);
        self.ask(stream, &proof).await
    }

    async fn ask<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        stream: &mut S,
        credential: &[u8],
    ) -> Result<Verdict, HandshakeError> {
        send(stream, credential).await?;
        let mut answer = [0; VERDICT_BYTES];
        stream.read_exact(&mut answer).await?;
        let [verdict, proof @ ..] = answer;
        let parts = [ACCEPTOR, self.hello, self.challenge, &[verdict]];
        match VERDICTS.get(usize::from(verdict)) {
            None => Err(HandshakeError::NotANode),
            Some(verdict) if is_proof(self.secret, &parts, &proof) => Ok(*verdict),
            Some(_) => Ok(Verdict::Secret),
        }
    }
}

/// The acceptor's claimed id, and whether it claims to execute a long command. Neither side is authenticated, so the connection has no further use.
pub(super) async fn identify<S: AsyncRead + AsyncWrite + Unpin>(
    stream: &mut S,
    home: &LocalNode,
) -> Result<(NodeId, bool), HandshakeError> {
    let hello = hello(home, NodeId::ZERO, Purpose::Control, 0)?;
    send(stream, &hello).await?;
    let challenge: [u8; CHALLENGE_BYTES] = read_versioned(stream).await?;
    Ok((
        NodeId(number(&challenge, 16)),
        challenge[IS_EXECUTING_AT] == 1,
    ))
}

/// The acceptor's side. Sends a rejection itself; the worker that takes over sends the welcome.
pub(super) async fn authenticate<S: AsyncRead + AsyncWrite + Unpin>(
    stream: &mut S,
    home: &Arc<LocalNode>,
    from: SocketAddr,
) -> Result<AuthenticatedDialer, HandshakeError> {
    let mut challenge: [u8; CHALLENGE_BYTES] = identity(home)?;
    let hello: [u8; HELLO_BYTES] = match read_versioned(stream).await {
        Err(HandshakeError::Version { theirs }) => {
            // So that the dialer can name both versions too.
            send(stream, &challenge[..PREFIX_BYTES]).await?;
            return Err(HandshakeError::Version { theirs });
        }
        read => read?,
    };
    let purpose = Purpose::from_byte(hello[10]).ok_or(HandshakeError::NotANode)?;
    challenge[IS_EXECUTING_AT] = u8::from(!home.report(Purpose::Execution).is_empty());
    challenge[HAS_POOL_AT] = 1;
    let key = home.gate.as_ref().and_then(|gate| gate.key());
    challenge[KEY_ID].copy_from_slice(&key.as_deref().map(id_of).unwrap_or_default());
    send(stream, &challenge).await?;
    let mut proof = [0; PROOF_BYTES];
    stream.read_exact(&mut proof).await?;

    let parts = [DIALER, &hello, &challenge];
    let key = key.filter(|key| is_proof(key, &parts, &proof));
    let gate = home.gate.as_deref().filter(|_| key.is_none());
    let Some(secret) = (key.map(Arc::from)).or_else(|| home.security.secret_of(&parts, &proof))
    else {
        let mut refusal = [0; VERDICT_BYTES];
        refusal[0] = Verdict::Secret as u8;
        send(stream, &refusal).await?;
        return Err(HandshakeError::Secret);
    };
    let dialer = AuthenticatedDialer {
        from: PeerWorker {
            node: NodeId(number(&hello, 16)),
            worker: u16::from_le_bytes([hello[12], hello[13]]),
        },
        workers: u16::from_le_bytes([hello[14], hello[15]]),
        purpose,
        secret,
        hello,
        challenge,
    };
    if let Some((verdict, error)) = rejection(&hello, &challenge) {
        send(stream, &dialer.verdict(verdict)).await?;
        return Err(error);
    }
    if let Some(gate) = gate {
        guard_gate(stream, gate, &dialer, from).await?;
    }
    Ok(dialer)
}

/// The acceptor's side for a dialer that has neither a secret nor the cluster key.
async fn guard_gate<S: AsyncRead + AsyncWrite + Unpin>(
    stream: &mut S,
    gate: &dyn PeerGate,
    dialer: &AuthenticatedDialer,
    from: SocketAddr,
) -> Result<(), HandshakeError> {
    match gate.admission() {
        Admission::Open => return Ok(()),
        Admission::Password => {}
        Admission::Undecided => {
            send(stream, &dialer.busy()).await?;
            return Err(HandshakeError::Busy);
        }
    }
    let demand = dialer.verdict(Verdict::Password);
    send(stream, &demand).await?;
    for _ in 0..LOGINS_MAX {
        let Ok(login) = PeerLogin::read(stream).await else {
            break;
        };
        if gate.admits(login, from).await {
            return Ok(());
        }
        send(stream, &demand).await?;
    }
    Err(HandshakeError::Password)
}

/// Why a dialer is rejected whatever it proves. Uses the challenge's values, so that both sides agree.
fn rejection(hello: &[u8], challenge: &[u8]) -> Option<(Verdict, HandshakeError)> {
    let ours = ClusterId(number(challenge, 32));
    let theirs = ClusterId(number(hello, 32));
    let expected = NodeId(number(hello, 48));
    let found = NodeId(number(challenge, 16));
    // Checked first: the node at a wrong address may well belong to another cluster.
    if expected != NodeId::ZERO && expected != found {
        let error = HandshakeError::WrongNode { expected, found };
        return Some((Verdict::WrongNode, error));
    }
    if ours != theirs && ours != ClusterId::default() && theirs != ClusterId::default() {
        let error = HandshakeError::OtherCluster { ours, theirs };
        return Some((Verdict::OtherCluster, error));
    }
    None
}

/// Reads magic and version, and the rest only if both are ours.
async fn read_versioned<const BYTES: usize, S: AsyncRead + Unpin>(
    stream: &mut S,
) -> Result<[u8; BYTES], HandshakeError> {
    let mut bytes = [0; BYTES];
    let (prefix, rest) = bytes.split_at_mut(PREFIX_BYTES);
    stream.read_exact(prefix).await?;
    if &prefix[..8] != MAGIC {
        return Err(HandshakeError::NotANode);
    }
    let theirs = u16::from_le_bytes([prefix[8], prefix[9]]);
    if theirs != VERSION {
        return Err(HandshakeError::Version { theirs });
    }
    stream.read_exact(rest).await?;
    Ok(bytes)
}

fn number(bytes: &[u8], at: usize) -> u128 {
    (&bytes[at..]).get_u128_le()
}

fn hello(
    home: &LocalNode,
    expected: NodeId,
    purpose: Purpose,
    worker: u16,
) -> io::Result<[u8; HELLO_BYTES]> {
    let mut bytes = identity(home)?;
    bytes[10] = purpose.to_byte();
    bytes[IS_RELAYED_AT] = u8::from(home.routes.relay_of(expected).is_some());
    bytes[12..14].copy_from_slice(&worker.to_le_bytes());
    bytes[14..16].copy_from_slice(&home.workers.get().unwrap_or(&0).to_le_bytes());
    bytes[48..64].copy_from_slice(&expected.0.to_le_bytes());
    Ok(bytes)
}

/// The fields that Hello and Challenge have in common; a Challenge has no others.
fn identity<const BYTES: usize>(home: &LocalNode) -> io::Result<[u8; BYTES]> {
    let mut bytes = [0; BYTES];
    bytes[..8].copy_from_slice(MAGIC);
    bytes[8..10].copy_from_slice(&VERSION.to_le_bytes());
    bytes[16..32].copy_from_slice(&home.node.0.to_le_bytes());
    bytes[32..48].copy_from_slice(&home.cluster().0.to_le_bytes());
    fill_random(&mut bytes[BYTES - NONCE_BYTES..])?;
    Ok(bytes)
}

pub(super) async fn send(stream: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> io::Result<()> {
    stream.write_all(bytes).await?;
    stream.flush().await
}

/// An authenticated connection on its way to a worker.
pub struct AcceptedPeer {
    pub(super) parked: Parked,
    pub(super) dialer: AuthenticatedDialer,
}
