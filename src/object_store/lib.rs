//! Opens a backup location: a directory, or a prefix in S3, Google Cloud Storage or Azure Blob
//! Storage. Used by the command line and by the server's `backup-log`.
//!
//! The `object_store` crate implements the providers' protocols, credentials and signatures. It
//! sends its requests through `transport`, which blocks, so its futures need no runtime.

#![forbid(unsafe_code)]

mod agents;
mod azure;
mod bucket;
pub mod ca_roots;
mod environment;
mod failure;
mod google;
mod google_emulator;
#[cfg(test)]
mod mock;
mod proxy;
mod refreshing;
mod s3;
mod signer;
#[cfg(test)]
mod tests;
mod transport;

use std::path::{Path, PathBuf};

use ringfort_backup::{BackupStore, CachingStore, DirectoryStore, ReadAheadStore};

use bucket::StoreLocation;
use environment::Environment;

/// Opens a backup location. Sends no request yet.
///
/// # Errors
/// An invalid name or environment variable.
pub fn open(place: &Path) -> Result<Box<dyn BackupStore>, String> {
    Ok(object_store(place, &Environment::of_process())?.unwrap_or_else(|| directory(place)))
}

/// Like [`open`], for a caller that reads everything twice: objects are downloaded once and cached
/// in a temporary directory.
///
/// # Errors
/// The same as `open`, or the directory cannot be created.
pub fn open_to_read(place: &Path) -> Result<Box<dyn BackupStore>, String> {
    let Some(store) = object_store(place, &Environment::of_process())? else {
        return Ok(directory(place));
    };
    let kept = CachingStore::new(store);
    Ok(Box::new(kept.map_err(|error| {
        format!("cannot create a temporary directory: {error}")
    })?))
}

fn directory(place: &Path) -> Box<dyn BackupStore> {
    Box::new(DirectoryStore::new(PathBuf::from(place)))
}

/// None if the place is a directory.
fn object_store(place: &Path, env: &Environment) -> Result<Option<Box<dyn BackupStore>>, String> {
    let text = place.to_str().unwrap_or_default();
    let Some((scheme, name)) = text.split_once("://") else {
        return Ok(None);
    };
    let open = match scheme {
        "s3" => s3::open,
        "az" => azure::open,
        "gs" => google::open,
        _ => return Ok(None),
    };
    let store = open(StoreLocation::parse(scheme, name)?, env)?;
    Ok(Some(Box::new(ReadAheadStore::new(store))))
}
