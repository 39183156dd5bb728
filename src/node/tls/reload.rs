//! A TLS configuration together with its files: detects changes to them, and warns before the
//! certificate expires. Used by the client ports and the peer port.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustls::pki_types::CertificateDer;

use super::{in_file, SecurityError};

const DAY_SECONDS: i64 = 86_400;
/// A certificate that expires within this time is logged once a day.
pub const WARN_SECONDS: i64 = 30 * DAY_SECONDS;

/// Inode, size and modification time.
type FileMark = Option<(u64, u64, i64, i64)>;

pub(crate) struct Reloadable<T> {
    pub config: T,
    /// Unix time in seconds.
    pub expires_at: i64,
    /// The certificate, its key and the CA.
    pub files: [PathBuf; 3],
    /// The files when they were last read, successfully or not.
    marks: [FileMark; 3],
    warned_at: i64,
}

impl<T> Reloadable<T> {
    /// `read` returns the configuration and its certificate's expiry.
    pub fn load(
        files: [PathBuf; 3],
        read: impl FnOnce() -> Result<(T, i64), SecurityError>,
    ) -> Result<Self, SecurityError> {
        // Taken first, so that a change during the read is seen by the next poll.
        let marks = files.each_ref().map(|file| mark(file));
        let (config, expires_at) = read()?;
        Ok(Self {
            config,
            expires_at,
            files,
            marks,
            warned_at: 0,
        })
    }

    /// Whether a file has changed since the last call.
    pub fn poll_files(&mut self) -> bool {
        let marks = self.files.each_ref().map(|file| mark(file));
        std::mem::replace(&mut self.marks, marks) != marks
    }

    pub fn replace(&mut self, new: (T, i64)) {
        ((self.config, self.expires_at), self.warned_at) = (new, 0);
    }

    /// `verifiers` names the parties that reject an expired certificate.
    pub fn warn_of_expiry(&mut self, now: i64, verifiers: &str) {
        let (left, file) = (self.expires_at - now, self.files[0].display());
        let has_just_expired = (self.warned_at + 1..=now).contains(&self.expires_at);
        if left > WARN_SECONDS || now - self.warned_at < DAY_SECONDS && !has_just_expired {
            return;
        }
        self.warned_at = now;
        let days = left / DAY_SECONDS;
        match left {
            ..=0 => tracing::error!(%file, "the certificate has expired; {verifiers} reject it"),
            _ => tracing::warn!(%file, "the certificate expires in {days} days; renew it"),
        }
    }
}

fn mark(file: &Path) -> FileMark {
    let file = file.metadata().ok()?;
    Some((file.ino(), file.len(), file.mtime(), file.mtime_nsec()))
}

/// When a certificate from `file` expires, in Unix seconds.
pub(crate) fn expiry_of(file: &Path, certificate: &CertificateDer) -> Result<i64, SecurityError> {
    let parsed = x509_parser::parse_x509_certificate(certificate);
    let (_, parsed) = parsed.map_err(|error| in_file(file, error))?;
    Ok(parsed.validity().not_after.timestamp())
}
