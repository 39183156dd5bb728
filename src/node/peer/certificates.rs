//! The certificates of the peer port. Both sides present one that the CA has signed, and the dialer checks the host name too.
//!
//! Changed files are *staged* first: their CA is trusted beside the current one, and the current certificate stays in use.
//! `rotation.rs` then switches to the new certificate, and at last drops the old CA, each once the other nodes can follow.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use rustls::client::danger::ServerCertVerifier;
use rustls::client::WebPkiServerVerifier;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::os::lock::Lock;
use crate::tls::private_key::private_key;
use crate::tls::reload::{expiry_of, Reloadable};
use crate::tls::{certificates, root_store, SecurityError};

const RELOAD_POLL_INTERVAL: Duration = Duration::from_secs(1);

pub struct PeerTls {
    /// The key's password, or empty.
    password: String,
    state: Mutex<State>,
}

struct State {
    /// With the expiry of the certificate in use.
    sides: Reloadable<TlsSides>,
    polled: Instant,
    /// The certificate in use, and the CAs that are trusted besides the staged ones.
    current: Material,
    staged: Option<Arc<Material>>,
    /// Why the files cannot be loaded.
    error: Option<String>,
    /// Until the node has peers to lose, changed files take effect at once.
    stages: bool,
}

type TlsSides = (TlsAcceptor, TlsConnector);

/// The content of the three files.
#[derive(Clone)]
pub(super) struct Material {
    chain: Vec<CertificateDer<'static>>,
    key: Arc<PrivateKeyDer<'static>>,
    /// In Unix seconds.
    expires_at: i64,
    roots: Arc<RootCertStore>,
}

impl PeerTls {
    /// Reads PEM files: this node's certificate chain, its key and the CA.
    pub fn load(
        certificate: &Path,
        key: &Path,
        password: &str,
        ca: &Path,
    ) -> Result<Self, SecurityError> {
        let (files, mut current) = ([certificate, key, ca].map(Path::to_path_buf), None);
        let sides = Reloadable::load(files.clone(), || {
            let read = current.insert(Material::read(&files, password)?);
            Ok((read.sides()?, read.expires_at))
        })?;
        let state = State {
            sides,
            polled: Instant::now(),
            current: current.expect("it has just been read"),
            staged: None,
            error: None,
            stages: false,
        };
        Ok(Self {
            password: password.into(),
            state: Mutex::new(state),
        })
    }

    pub(super) fn sides(&self) -> TlsSides {
        self.newest().sides.config.clone()
    }

    /// Like [`Self::ends`], and logs a warning if the expiry is near.
    pub fn check_expiry(&self, now: i64) -> i64 {
        self.newest().sides.warn_of_expiry(now, "other nodes");
        self.ends()
    }

    /// When the certificate in use expires, in Unix seconds.
    pub fn ends(&self) -> i64 {
        self.newest().sides.expires_at
    }

    /// The current and the staged material, if there is any. Files that change from the first call on are staged.
    pub(super) fn staged(&self) -> Result<Option<(Material, Arc<Material>)>, String> {
        self.state.locked().stages = true;
        let state = self.newest();
        match &state.error {
            Some(error) => Err(error.clone()),
            None => Ok(state.staged.clone().map(|it| (state.current.clone(), it))),
        }
    }

    /// Makes `next` the current material. If that is the staged one, the change is complete.
    pub(super) fn advance(&self, next: &Arc<Material>) -> Result<(), SecurityError> {
        let mut state = self.state.locked();
        state.staged.take_if(|it| Arc::ptr_eq(it, next));
        state.current = Material::clone(next);
        state.rebuild()
    }

    /// Reloads changed files first. If they are invalid, nothing changes.
    fn newest(&self) -> MutexGuard<'_, State> {
        let mut state = self.state.locked();
        if state.polled.elapsed() >= RELOAD_POLL_INTERVAL {
            state.polled = Instant::now();
            if state.sides.poll_files() {
                state.error = state.reload(&self.password).err().map(|error| {
                    tracing::error!(%error, "cannot reload the peer certificate; keeping the current one");
                    error.to_string()
                });
            }
        }
        state
    }
}

impl State {
    fn reload(&mut self, password: &str) -> Result<(), SecurityError> {
        let read = Material::read(&self.sides.files, password)?;
        // The key may not belong to the certificate.
        read.sides()?;
        match self.stages {
            true => self.staged = Some(Arc::new(read)),
            false => self.current = read,
        }
        self.rebuild()
    }

    fn rebuild(&mut self) -> Result<(), SecurityError> {
        let used = self
            .current
            .trusting(self.staged.as_deref().unwrap_or(&self.current));
        self.sides.replace((used.sides()?, used.expires_at));
        Ok(())
    }
}

fn unusable(error: impl ToString) -> SecurityError {
    SecurityError::Certificates(error.to_string())
}

impl Material {
    fn read([certificate, key, ca]: &[PathBuf; 3], password: &str) -> Result<Self, SecurityError> {
        let chain = certificates(certificate)?;
        Ok(Self {
            expires_at: expiry_of(certificate, &chain[0])?,
            key: Arc::new(private_key(key, password)?),
            roots: root_store(ca)?,
            chain,
        })
    }

    /// The same certificate, with the CAs of both.
    pub fn trusting(&self, other: &Self) -> Self {
        let mut roots = RootCertStore::clone(&self.roots);
        let new = other.roots.roots.iter();
        roots.extend(new.filter(|it| !self.roots.roots.contains(it)).cloned());
        let roots = Arc::new(roots);
        Self {
            roots,
            ..self.clone()
        }
    }

    /// The same certificate, with the CAs of `other` only.
    pub fn with_roots_of(&self, other: &Self) -> Self {
        let roots = other.roots.clone();
        Self {
            roots,
            ..self.clone()
        }
    }

    pub fn has_certificate_of(&self, other: &Self) -> bool {
        self.chain == other.chain
    }

    /// Checks the certificate as a dialer with these CAs does: its signature, its dates and its host name.
    pub fn verify(&self, host: &ServerName<'_>) -> Result<(), SecurityError> {
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let verifier = WebPkiServerVerifier::builder_with_provider(self.roots.clone(), provider);
        let (verifier, chain) = (verifier.build().map_err(unusable)?, &self.chain);
        let verified =
            verifier.verify_server_cert(&chain[0], &chain[1..], host, &[], UnixTime::now());
        verified.map(drop).map_err(unusable)
    }

    pub fn sides(&self) -> Result<TlsSides, SecurityError> {
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let verifier =
            WebPkiClientVerifier::builder_with_provider(self.roots.clone(), provider.clone());
        let verifier = verifier.build().map_err(unusable)?;
        let versions = &[&rustls::version::TLS13];
        let server = ServerConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(versions)
            .map_err(unusable)?
            .with_client_cert_verifier(verifier)
            .with_single_cert(self.chain.clone(), self.key.clone_key())
            .map_err(unusable)?;
        let client = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(versions)
            .map_err(unusable)?
            .with_root_certificates(self.roots.clone())
            .with_client_auth_cert(self.chain.clone(), self.key.clone_key())
            .map_err(unusable)?;
        Ok((Arc::new(server).into(), Arc::new(client).into()))
    }
}
