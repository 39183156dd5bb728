//! Opens a TCP connection to a node's `host:port`. The IP address at which the node last answered is tried first, so a name
//! service that fails, is slow or gives wrong answers matters only for nodes that have moved.

use std::collections::BTreeMap;
use std::future::Future;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ringfort_cluster::NodeId;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::timeout;

use super::address_book::Remembered;
use super::LocalNode;
use crate::os::lock::Lock;

/// How long the last address is tried alone. The old address of a node that has moved may drop packets.
const VERIFIED_HEAD_START: Duration = Duration::from_millis(150);
/// The same for the name, if the last address is in doubt.
const NAME_HEAD_START: Duration = Duration::from_secs(1);

pub(super) async fn connect(
    home: &LocalNode,
    node: NodeId,
    address: &str,
) -> io::Result<TcpStream> {
    if let Ok(literal) = address.parse::<SocketAddr>() {
        return TcpStream::connect(literal).await;
    }
    let by_name = async { TcpStream::connect(&home.lookups.resolve(address).await?[..]).await };
    let (of_name, of_last) = match home.address_book.remembered(node, address) {
        None => return by_name.await,
        Some(Remembered::Verified(last)) => {
            match first_success(TcpStream::connect(last), VERIFIED_HEAD_START, by_name).await {
                Ok(stream) => return Ok(stream),
                Err((of_last, of_name)) => (of_name, Some(of_last)),
            }
        }
        Some(Remembered::Doubtful(last)) => {
            match first_success(by_name, NAME_HEAD_START, TcpStream::connect(last)).await {
                Ok(stream) => return Ok(stream),
                Err((of_name, _)) => (of_name, None),
            }
        }
    };
    // A refusal at the last address still shows that the process has exited.
    Err(match of_last {
        Some(of_last) if of_name.kind() == UNRESOLVED => io::Error::new(
            of_last.kind(),
            format!("{of_last} at its last address, and {of_name}"),
        ),
        _ => of_name,
    })
}

/// Starts `second` once `first` has failed or has taken `head_start`. If both fail, returns their errors in that order.
async fn first_success<T>(
    first: impl Future<Output = io::Result<T>>,
    head_start: Duration,
    second: impl Future<Output = io::Result<T>>,
) -> Result<T, (io::Error, io::Error)> {
    let (mut first, mut second) = (pin!(first), pin!(second));
    let of_first = match timeout(head_start, &mut first).await {
        Ok(result) => result,
        Err(_) => tokio::select! {
            biased;
            result = &mut first => result,
            result = &mut second => return match result {
                Ok(value) => Ok(value),
                Err(of_second) => first.await.map_err(|of_first| (of_first, of_second)),
            },
        },
    };
    match of_first {
        Ok(value) => Ok(value),
        Err(of_first) => second.await.map_err(|of_second| (of_first, of_second)),
    }
}

/// The kind of the error of a failed lookup.
const UNRESOLVED: io::ErrorKind = io::ErrorKind::NotFound;

type Answer = Option<Result<Vec<SocketAddr>, String>>;

/// The lookups in progress. Each blocks a thread for as long as the name service takes, so all dials of an address share one.
#[derive(Default)]
pub struct Lookups(Arc<Mutex<BTreeMap<String, watch::Receiver<Answer>>>>);

impl Lookups {
    /// `address` is `host:port`.
    pub async fn resolve(&self, address: &str) -> io::Result<Vec<SocketAddr>> {
        let mut pending = self.begin(address)?;
        let answer = pending.wait_for(Option::is_some).await.ok();
        let answer = answer.and_then(|it| it.clone());
        let answer = answer.unwrap_or_else(|| Err("the lookup has ended early".into()));
        answer
            .map_err(|why| io::Error::new(UNRESOLVED, format!("the name does not resolve: {why}")))
    }

    fn begin(&self, address: &str) -> io::Result<watch::Receiver<Answer>> {
        let mut all = self.0.locked();
        if let Some(pending) = all.get(address) {
            return Ok(pending.clone());
        }
        let (sender, pending) = watch::channel(None);
        let (lookups, name) = (self.0.clone(), address.to_owned());
        std::thread::Builder::new()
            .name("resolver".into())
            .spawn(move || {
                let found = name.to_socket_addrs().map(Vec::from_iter);
                lookups.locked().remove(&name);
                sender.send_replace(Some(found.map_err(|error| error.to_string())));
            })?;
        all.insert(address.to_owned(), pending.clone());
        Ok(pending)
    }
}
