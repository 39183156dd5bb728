//! Puts a changed cluster secret, peer certificate or CA into use, once a trial connection to each running node has shown that it
//! would not cut this node off. Until then the node accepts the old and the new, and presents the old. So a wrong file has no
//! effect, and the right one can reach the nodes in any order.

use std::sync::Arc;
use std::time::Duration;

use ringfort_cluster::NodeId;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::certificates::{Material, PeerTls};
use super::dial::{dial_with, server_name, DialTarget};
use super::security::{Credentials, Secret};
use super::{probe, LocalNode, PeerWarning, Purpose};
use crate::os::tasks::join_bounded;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// After a refusal, because every trial adds a line to the other nodes' logs.
const RETRY_INTERVAL: Duration = Duration::from_secs(3);
const TRIALS_IN_FLIGHT_MAX: usize = 16;

/// Follows the files for as long as the node runs. `address` is its own `host:port`.
pub async fn follow_credentials(home: Arc<LocalNode>, address: String) {
    let secret = home.security.secret.as_ref().filter(|it| it.file.is_some());
    let tls = home.security.tls.as_deref();
    while secret.is_some() || tls.is_some() {
        let mut is_refused = false;
        if let Some(tls) = tls {
            let refusal = rotate_certificates(&home, tls, &address).await.err();
            is_refused |= refusal.is_some();
            home.set_warning(PeerWarning::Certificate, refusal);
        }
        if let Some(secret) = secret {
            let refusal = rotate_secret(&home, secret).await.err();
            is_refused |= refusal.is_some();
            home.set_warning(PeerWarning::Secret, refusal);
        }
        sleep(if is_refused {
            RETRY_INTERVAL
        } else {
            POLL_INTERVAL
        })
        .await;
    }
}

pub(super) async fn rotate_secret(home: &Arc<LocalNode>, secret: &Secret) -> Result<(), String> {
    let reloading = secret.clone();
    let reloaded = spawn_blocking(move || reloading.reload()).await;
    reloaded.map_err(|error| error.to_string())??;
    let Some(next) = home.security.next_secret() else {
        return Ok(());
    };
    let credentials = Credentials {
        secret: next,
        ..home.security.credentials()
    };
    try_with_all(home, &credentials).await?;
    secret.advance();
    tracing::info!("this node now uses the new cluster secret");
    Ok(())
}

pub(super) async fn rotate_certificates(
    home: &Arc<LocalNode>,
    tls: &PeerTls,
    address: &str,
) -> Result<(), String> {
    let Some((current, staged)) = tls.staged()? else {
        return Ok(());
    };
    let advance = |next: &Arc<Material>| tls.advance(next).map_err(|error| error.to_string());
    if !staged.has_certificate_of(&current) {
        let next = staged.trusting(&current);
        // A trial shows only how others judge this node as a dialer. Not every working setup passes this check.
        if let Some(host) = server_name(address)
            .ok()
            .filter(|it| current.verify(it).is_ok())
        {
            next.verify(&host).map_err(|error| error.to_string())?;
        }
        try_material(home, &next).await?;
        advance(&Arc::new(staged.with_roots_of(&current)))?;
    }
    try_material(home, &staged).await?;
    advance(&staged)?;
    tracing::info!("this node now uses the new peer certificate and CA");
    Ok(())
}

async fn try_material(home: &Arc<LocalNode>, material: &Material) -> Result<(), String> {
    let credentials = Credentials {
        tls: Some(material.sides().map_err(|error| error.to_string())?.1),
        ..home.security.credentials()
    };
    try_with_all(home, &credentials).await
}

/// Fails if these credentials would lose a node that this one reaches now.
async fn try_with_all(home: &Arc<LocalNode>, credentials: &Credentials) -> Result<(), String> {
    let peers = home.routes.peers().into_iter();
    let trials: Vec<_> = peers
        .map(|(node, address)| try_with(home, credentials, node, address))
        .collect();
    join_bounded(trials, TRIALS_IN_FLIGHT_MAX)
        .await
        .into_iter()
        .collect()
}

async fn try_with(
    home: &Arc<LocalNode>,
    credentials: &Credentials,
    node: NodeId,
    address: String,
) -> Result<(), String> {
    let address = home.address_book.last_address(node, address);
    let target = DialTarget {
        address: &address,
        node,
        worker: 0,
    };
    let purpose = match home.address_book.has_pool(node) {
        true => Purpose::Probes,
        false => Purpose::Control,
    };
    let Err(error) = dial_with(home, credentials, target, purpose).await else {
        return Ok(());
    };
    let would_be_lost = match dial_with(home, &home.security.credentials(), target, purpose).await {
        Ok(_) => true,
        // For example after an expiry: the change cannot make that worse.
        Err(now) if now.is_unauthorized() => false,
        Err(_) => probe(home, node, address.clone()).await.is_some(),
    };
    match would_be_lost {
        true => Err(format!(
            "a trial with the node at {address} failed: {error}"
        )),
        false => Ok(()),
    }
}
