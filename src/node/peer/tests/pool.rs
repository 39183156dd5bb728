//! Standing connections: when they are reused, and what a request can conclude from their failures.

use std::sync::atomic::AtomicUsize;

use super::*;

/// A node that echoes requests, `slow` ones after half a second, and counts them.
fn echoing(address: &str, served: &Arc<AtomicUsize>) -> Remote {
    let served = served.clone();
    let make = move |home, incoming| {
        let control: ControlHandler = Rc::new(move |_, request| {
            served.fetch_add(1, Relaxed);
            Box::pin(async move {
                if request == b"slow" {
                    tokio::time::sleep(Duration::from_millis(500)).await;
                }
                request
            })
        });
        PeerServer::new(home, incoming, control, Rc::new(drop))
    };
    Remote::start_with(address, home(REMOTE, timing()), Box::new(make))
}

/// A node with one standing connection for requests and one for probes.
async fn connected_to(remote: &Remote) -> Arc<LocalNode> {
    let caller = home(LOCAL, timing());
    caller.listening.get_or_init(Handle::current);
    // The first handshake shows that it serves them.
    for _ in 0..2 {
        ask(&caller, at(&remote.address), b"x", TEST_TIMEOUT)
            .await
            .unwrap();
    }
    assert!(probe(&caller, REMOTE, remote.address.clone())
        .await
        .is_some());
    caller
}

#[test]
fn requests_and_probes_need_no_new_connection_even_after_a_timeout() {
    on_a_worker(async {
        let remote = echoing("127.0.0.1:0", &Arc::default());
        let (caller, closed) = (connected_to(&remote).await, at("127.0.0.1:1"));
        let late = ask(&caller, closed, b"slow", Duration::from_millis(200)).await;
        assert!(matches!(late, Err(RpcError::TooSlow)), "{late:?}");
        let both = tokio::join!(
            ask(&caller, closed, b"one", TEST_TIMEOUT),
            ask_repeatable(&caller, closed, b"two", TEST_TIMEOUT)
        );
        assert_eq!([both.0.unwrap().1, both.1.unwrap().1], [b"one", b"two"]);
        assert!(probe(&caller, REMOTE, closed.address.into())
            .await
            .is_some());
        assert_eq!(
            fetch_health(&caller, closed, TEST_TIMEOUT).await,
            Ok(Vec::new())
        );
    });
}

#[test]
fn a_connection_to_an_earlier_process_makes_no_outcome_unknown() {
    on_a_worker(async {
        let served = Arc::default();
        let remote = echoing("127.0.0.1:0", &served);
        let (caller, address) = (connected_to(&remote).await, remote.address.clone());
        drop(remote);
        let error = ask(&caller, at(&address), b"x", TEST_TIMEOUT).await;
        assert!(error.unwrap_err().is_certainly_unseen());
        assert_eq!(probe(&caller, REMOTE, address.clone()).await, None);
        for restarts in 1..3 {
            let _remote = echoing(&address, &served);
            ask(&caller, at(&address), b"x", TEST_TIMEOUT)
                .await
                .unwrap();
            assert_eq!(served.load(Relaxed), 2 + restarts);
        }
    });
}
