//! TLS for the client ports, and the PEM handling that the peer port shares.

mod certificate_names;
pub mod client;
pub(crate) mod private_key;
pub(crate) mod reload;

use std::fmt;
use std::net::IpAddr;
use std::path::Path;
use std::sync::{Arc, Mutex};

use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::CertificateDer;
use rustls::server::danger::ClientCertVerifier;
use rustls::server::WebPkiClientVerifier;
use rustls::{
    RootCertStore, ServerConfig, ServerConnection, SupportedCipherSuite, SupportedProtocolVersion,
};

use ringfort_settings::{read_pem, TlsAuthClients, TlsAuthClientsUser, TlsLoader, TlsSettings};

use certificate_names::user_names;
use private_key::private_key;
pub use reload::WARN_SECONDS;
use reload::{expiry_of, Reloadable};

use crate::os::lock::Lock;

/// The certificates of the client ports.
pub struct ClientCertificates(Mutex<Loaded>);

struct Loaded {
    settings: Arc<TlsSettings>,
    files: Reloadable<Arc<ServerConfig>>,
}

impl Loaded {
    fn read(settings: TlsSettings) -> Result<Self, SecurityError> {
        let own = &settings.own;
        let files = [&own.cert_file, &own.key_file, &settings.ca_cert_file].map(Into::into);
        Ok(Self {
            files: Reloadable::load(files, || read(&settings))?,
            settings: Arc::new(settings),
        })
    }
}

impl ClientCertificates {
    /// Fails if a file is missing or invalid, or the files do not match; the error names which.
    pub fn load(settings: &TlsSettings) -> Result<Arc<Self>, SecurityError> {
        Ok(Arc::new(Self(Mutex::new(Loaded::read(settings.clone())?))))
    }

    /// What `CONFIG SET` needs to replace them.
    pub fn loader(self: Arc<Self>) -> TlsLoader {
        Box::new(move |settings| {
            let new = self
                .read_other(settings)
                .map_err(|error| error.to_string())?;
            let certificates = self.clone();
            Ok(Box::new(move || {
                *certificates.0.locked() = new;
                tracing::info!("applied new TLS settings; open connections keep the previous ones");
            }))
        })
    }

    fn read_other(&self, settings: TlsSettings) -> Result<Loaded, SecurityError> {
        let outgoing = &settings.towards_servers;
        let is_new = *outgoing != self.0.locked().settings.towards_servers;
        if is_new && *outgoing != settings.own {
            client::towards_servers(&settings)?;
        }
        Loaded::read(settings)
    }

    /// Reloads the files if they have changed or `force` is set, and warns of a coming expiry. If
    /// the new files are invalid, the current certificate stays in use.
    pub fn reload(&self, force: bool, now: i64) {
        let (changed, settings) = {
            let mut loaded = self.0.locked();
            (loaded.files.poll_files(), loaded.settings.clone())
        };
        // Handshakes do not wait while the files are read.
        let new = (changed || force).then(|| read(&settings));
        let mut loaded = self.0.locked();
        // CONFIG SET may have named other files meanwhile.
        match new.filter(|_| Arc::ptr_eq(&settings, &loaded.settings)) {
            None => {}
            Some(Ok(new)) => {
                loaded.files.replace(new);
                tracing::info!(
                    "reloaded the client-port certificate; open connections keep the previous one"
                );
            }
            Some(Err(error)) => {
                tracing::error!(%error, "cannot reload the client-port certificate; keeping the current one")
            }
        }
        loaded.files.warn_of_expiry(now, "clients");
    }

    pub fn config(&self) -> Arc<ServerConfig> {
        self.0.locked().files.config.clone()
    }

    /// When the certificate expires, in Unix seconds.
    pub fn ends(&self) -> i64 {
        self.0.locked().files.expires_at
    }

    /// The user names in a client's certificate, according to `tls-auth-clients-user`.
    pub fn users_named_by(&self, client: &ServerConnection) -> Vec<Vec<u8>> {
        let part = self.0.locked().settings.auth_clients_user;
        let shown = client.peer_certificates().and_then(<[_]>::first);
        match shown.filter(|_| part != TlsAuthClientsUser::Off) {
            Some(certificate) => user_names(certificate, part),
            None => Vec::new(),
        }
    }
}

pub(super) fn unusable(reason: impl fmt::Display) -> SecurityError {
    SecurityError::Clients(reason.to_string())
}

/// The configuration and its certificate's expiry.
fn read(settings: &TlsSettings) -> Result<(Arc<ServerConfig>, i64), SecurityError> {
    if settings.own.cert_file.is_empty() || settings.own.key_file.is_empty() {
        return Err(unusable("a TLS port needs tls-cert-file and tls-key-file"));
    }
    let cert = Path::new(&settings.own.cert_file);
    let key = Path::new(&settings.own.key_file);
    let chain = certificates(cert)?;
    let end = expiry_of(cert, &chain[0])?;
    let private = private_key(key, &settings.own.key_password)?;
    let provider = provider(settings)?;
    let versions = versions(&settings.protocols)?;
    let builder = ServerConfig::builder_with_provider(provider.clone())
        .with_protocol_versions(&versions)
        .map_err(unusable)?;
    let builder = match verifier(settings, &provider)? {
        Some(verifier) => builder.with_client_cert_verifier(verifier),
        None => builder.with_no_client_auth(),
    };
    let fits = builder.with_single_cert(chain, private);
    let config = fits.map_err(|error| {
        unusable(format!(
            "{} and {} do not match: {error}",
            settings.own.cert_file, settings.own.key_file
        ))
    })?;
    Ok((Arc::new(config), end))
}

/// `None` if client certificates are not requested.
fn verifier(
    settings: &TlsSettings,
    provider: &Arc<CryptoProvider>,
) -> Result<Option<Arc<dyn ClientCertVerifier>>, SecurityError> {
    if settings.auth_clients == TlsAuthClients::No {
        return Ok(None);
    }
    if settings.ca_cert_file.is_empty() {
        return Err(unusable(
            "client certificates need a CA: set tls-ca-cert-file, or set tls-auth-clients to no",
        ));
    }
    let roots = root_store(Path::new(&settings.ca_cert_file))?;
    let builder = WebPkiClientVerifier::builder_with_provider(roots, provider.clone());
    let builder = match settings.auth_clients {
        TlsAuthClients::Optional => builder.allow_unauthenticated(),
        _ => builder,
    };
    Ok(Some(builder.build().map_err(unusable)?))
}

pub(super) fn provider(settings: &TlsSettings) -> Result<Arc<CryptoProvider>, SecurityError> {
    let mut provider = rustls::crypto::ring::default_provider();
    provider.cipher_suites = suites(provider.cipher_suites, &settings.ciphersuites)?;
    Ok(Arc::new(provider))
}

pub(super) fn versions(
    text: &str,
) -> Result<Vec<&'static SupportedProtocolVersion>, SecurityError> {
    let version = |name: &str| match name.to_ascii_lowercase().as_str() {
        "tlsv1.2" => Ok(&rustls::version::TLS12),
        "tlsv1.3" => Ok(&rustls::version::TLS13),
        _ => Err(unusable(format!(
            "tls-protocols: '{name}' is not supported; use TLSv1.2 or TLSv1.3"
        ))),
    };
    let names = text.split_whitespace();
    let versions: Vec<_> = names.map(version).collect::<Result<_, _>>()?;
    match versions.is_empty() {
        true => Err(unusable("tls-protocols is empty")),
        false => Ok(versions),
    }
}

/// The named suites, plus all suites of any TLS version for which none is named, as in OpenSSL.
fn suites(
    all: Vec<SupportedCipherSuite>,
    names: &str,
) -> Result<Vec<SupportedCipherSuite>, SecurityError> {
    let name_of = |suite: &SupportedCipherSuite| {
        let name = suite.suite().as_str().unwrap_or_default();
        name.replacen("TLS13_", "TLS_", 1)
    };
    let mut named = Vec::new();
    for name in names.split(':').map(str::trim).filter(|it| !it.is_empty()) {
        let known = all.iter().find(|it| name_of(it).eq_ignore_ascii_case(name));
        named.push(*known.ok_or_else(|| {
            let all: Vec<String> = all.iter().map(name_of).collect();
            unusable(format!(
                "tls-ciphersuites: '{name}' is not one of {}",
                all.join(", ")
            ))
        })?);
    }
    let is_restricted = |suite: &SupportedCipherSuite| {
        let mut others = named.iter();
        others.any(|other| other.version().version == suite.version().version)
    };
    let others = all.iter().filter(|suite| !is_restricted(suite)).copied();
    Ok(named.iter().copied().chain(others).collect())
}

/// An invalid TLS or peer-port configuration.
#[derive(Debug, thiserror::Error)]
pub enum SecurityError {
    #[error("the peer port would be unauthenticated on {0}: set --cluster-secret (or certificates for the peer port), or listen on 127.0.0.1")]
    Open(IpAddr),
    #[error("the cluster secret is empty: choose a long random one, the same on every node")]
    EmptySecret,
    #[error("{file}: {reason}")]
    File { file: String, reason: String },
    #[error("the certificates of the peer port cannot be used: {0}")]
    Certificates(String),
    #[error("TLS for clients: {0}")]
    Clients(String),
}

pub(crate) fn certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>, SecurityError> {
    let pem = read_pem(file).map_err(|error| in_file(file, error))?;
    let all: Vec<_> = CertificateDer::pem_slice_iter(&pem)
        .collect::<Result<_, _>>()
        .map_err(|error| in_file(file, error))?;
    if all.is_empty() {
        return Err(in_file(file, "holds no certificate in PEM form"));
    }
    Ok(all)
}

pub(crate) fn in_file(file: &Path, reason: impl fmt::Display) -> SecurityError {
    SecurityError::File {
        file: file.display().to_string(),
        reason: reason.to_string(),
    }
}

pub(crate) fn root_store(file: &Path) -> Result<Arc<RootCertStore>, SecurityError> {
    let mut roots = RootCertStore::empty();
    for root in certificates(file)? {
        roots.add(root).map_err(|error| in_file(file, error))?;
    }
    Ok(Arc::new(roots))
}
