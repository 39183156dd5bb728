//! Why an import has failed.

use crate::link::LinkError;
use crate::walk::FileError;

/// Why an import failed.
#[derive(Debug, thiserror::Error)]
pub enum ImportError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error("{0}")]
    Connection(#[from] LinkError),
    #[error("{0}")]
    Refused(String),
}
