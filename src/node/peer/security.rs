//! Authentication on the peer port: the shared secret and mutual TLS. Without either, the port may
//! listen only on loopback, where `gate.rs` protects it. `rotation.rs` decides when changed files take effect.

use std::fmt;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use hmac::{Hmac, Mac};
use ringfort_settings::{read_secret, secret_spellings};
use sha2::Sha256;
use tokio_rustls::TlsConnector;

use super::certificates::PeerTls;
use crate::os::lock::Lock;
use crate::os::loopback::is_loopback;
use crate::tls::SecurityError;

pub(super) const PROOF_BYTES: usize = 32;

#[derive(Clone, Default)]
pub struct PeerSecurity {
    pub secret: Option<Secret>,
    pub tls: Option<Arc<PeerTls>>,
}

/// What a dialer presents.
pub(super) struct Credentials {
    /// Empty without a secret, so a node with one and a node without reject each other.
    pub secret: Arc<str>,
    pub tls: Option<TlsConnector>,
}

impl PeerSecurity {
    /// Fails for an address other than loopback if there is neither a secret nor TLS.
    pub fn may_listen(&self, address: IpAddr) -> Result<(), SecurityError> {
        if is_loopback(address) || self.secret.is_some() || self.tls.is_some() {
            return Ok(());
        }
        Err(SecurityError::Open(address))
    }

    pub(super) fn credentials(&self) -> Credentials {
        Credentials {
            secret: self.current_secret(),
            tls: self.tls.as_ref().map(|it| it.sides().1),
        }
    }

    fn current_secret(&self) -> Arc<str> {
        let current = |it: &Secret| it.texts.locked().current.clone();
        self.secret.as_ref().map(current).unwrap_or_default()
    }

    /// The secret in the file, while not all nodes accept it.
    pub(super) fn next_secret(&self) -> Option<Arc<str>> {
        self.secret.as_ref()?.texts.locked().next.clone()
    }

    /// The secret with which a dialer has made this proof, if this node accepts it.
    pub(super) fn secret_of(&self, parts: &[&[u8]], proof: &[u8; PROOF_BYTES]) -> Option<Arc<str>> {
        let mut accepted = [self.current_secret()]
            .into_iter()
            .chain(self.next_secret());
        accepted.find(|secret| is_proof(secret, parts, proof))
    }
}

/// An HMAC over `parts`.
pub(super) fn prove(secret: &str, parts: &[&[u8]]) -> [u8; PROOF_BYTES] {
    mac(secret, parts).finalize().into_bytes().into()
}

/// Verifies an HMAC in constant time.
pub(super) fn is_proof(secret: &str, parts: &[&[u8]], proof: &[u8; PROOF_BYTES]) -> bool {
    let is_by = |key: &str| mac(key, parts).verify_slice(proof).is_ok();
    // The peer's secret file may differ in BOM or line ending. An empty key would admit a node
    // without a secret.
    let is_by_spelling = |key: &String| !key.is_empty() && is_by(key);
    is_by(secret) || !secret.is_empty() && secret_spellings(secret).iter().any(is_by_spelling)
}

fn mac(key: &str, parts: &[&[u8]]) -> Hmac<Sha256> {
    let mut mac = <Hmac<Sha256> as Mac>::new_from_slice(key.as_bytes())
        .unwrap_or_else(|_| unreachable!("HMAC takes keys of any length"));
    for part in parts {
        mac.update(part);
    }
    mac
}

/// The cluster secret. `Debug` hides it.
#[derive(Clone)]
pub struct Secret {
    texts: Arc<Mutex<Texts>>,
    pub(super) file: Option<PathBuf>,
}

struct Texts {
    current: Arc<str>,
    next: Option<Arc<str>>,
}

impl Secret {
    pub fn new(text: &str) -> Result<Self, SecurityError> {
        if text.is_empty() {
            return Err(SecurityError::EmptySecret);
        }
        let (current, next) = (text.into(), None);
        Ok(Self {
            texts: Arc::new(Mutex::new(Texts { current, next })),
            file: None,
        })
    }

    /// Follows changes of this file, unless another setting has overridden its content.
    #[must_use]
    pub fn following(self, file: &Path) -> Self {
        let is_source = read_secret(file).is_ok_and(|it| *it == *self.texts.locked().current);
        let file = is_source.then(|| file.to_owned());
        Self { file, ..self }
    }

    /// Accepts the file's secret beside the current one. Blocks on the disk.
    pub(super) fn reload(&self) -> Result<(), String> {
        let Some(file) = &self.file else {
            return Ok(());
        };
        let text = read_secret(file).and_then(|text| {
            let [bare, ..] = secret_spellings(&text);
            (!bare.is_empty())
                .then_some(text)
                .ok_or_else(|| "its first line is empty".into())
        });
        let text = text.map_err(|why| format!("{}: {why}", file.display()))?;
        let texts = &mut *self.texts.locked();
        texts.next = (*text != *texts.current).then(|| text.into());
        Ok(())
    }

    /// From now on only the next secret is used and accepted.
    pub(super) fn advance(&self) {
        let texts = &mut *self.texts.locked();
        if let Some(next) = texts.next.take() {
            texts.current = next;
        }
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_byte_order_mark_or_a_trailing_cr_does_not_change_the_secret() {
        let accepts = |own, other| is_proof(own, &[b"challenge"], &prove(other, &[b"challenge"]));
        assert!(accepts("hush", "\u{feff}hush\r") && accepts("\u{feff}hush", "hush"));
        assert!(!accepts("hush", "hush ") && !accepts("\r", "") && !accepts("", "\r"));
    }
}
