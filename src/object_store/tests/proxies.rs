//! Which way requests take when proxy variables are set.

use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::thread;

use super::*;

/// Like Squid, it relays plain requests and refuses tunnels to other ports than 443.
fn http_proxy(bucket: &MockBucket, store_url: &str) -> MockServer {
    let (bucket, store_url) = (bucket.clone(), store_url.to_string());
    MockServer::start(move |request| match request.path.strip_prefix(&store_url) {
        Some(path) => {
            let mut request = request.clone();
            request.path = path.into();
            bucket.handle(&request)
        }
        None => reply("403 -", ""),
    })
}

#[test]
fn plain_requests_go_to_the_proxy_with_their_absolute_url() {
    let bucket = MockBucket::default();
    let server = bucket.serve();
    let proxy = http_proxy(&bucket, &server.url);
    let store = s3(
        &server,
        &[("http_proxy", &format!("http://me:p%40ss@{}", proxy.address))],
    );
    let large = b"a/b ".repeat(100_000);
    for name in ["log/1", "log/2"] {
        store.write(name, &large).unwrap();
        assert_eq!(store.read(name).unwrap().unwrap(), large);
    }
    assert_eq!(store.list("log").unwrap(), ["1", "2"]);
    assert_eq!(proxy.last().header("host"), server.address.to_string());
    assert_eq!(
        proxy.last().header("proxy-authorization"),
        "Basic bWU6cEBzcw=="
    );
    assert!(server.requests().is_empty());
}

#[test]
fn a_proxy_is_used_only_for_its_scheme_and_outside_no_proxy() {
    let bucket = MockBucket::default();
    let server = bucket.serve();
    let proxy = http_proxy(&bucket, &server.url);
    for variables in [
        &[("HTTPS_PROXY", &*proxy.url)][..],
        &[
            ("HTTP_PROXY", &proxy.url),
            ("NO_PROXY", "localhost, 127.0.0.0/8"),
        ],
        &[("https_proxy", "ftp://invalid")],
    ] {
        s3(&server, variables).write("a", b"").unwrap();
    }
    assert_eq!((server.requests().len(), proxy.requests().len()), (3, 0));

    let tls_url = format!("https://{}", server.address);
    let store = s3(
        &server,
        &[
            ("AWS_ENDPOINT_URL_S3", &tls_url),
            ("HTTPS_PROXY", &proxy.url),
        ],
    );
    let error = store.write("a", b"").unwrap_err().to_string();
    assert!(
        error.contains(&format!("through the proxy {}", proxy.address)),
        "{error}"
    );
    assert_eq!(proxy.last().method, "CONNECT");
}

#[test]
fn an_invalid_proxy_is_not_bypassed() {
    let server = MockBucket::default().serve();
    let store = s3(&server, &[("ALL_PROXY", "ftp://me:hush@127.0.0.1")]);
    let error = store.write("a", b"").unwrap_err().to_string();
    assert!(
        error.contains("ALL_PROXY is not a valid") && !error.contains("hush"),
        "{error}"
    );
    assert!(server.requests().is_empty());
}

#[test]
fn a_socks_proxy_is_used() {
    let server = MockBucket::default().serve();
    let (listener, store_address) = (TcpListener::bind("127.0.0.1:0").unwrap(), server.address);
    let url = format!("socks5://{}", listener.local_addr().unwrap());
    let (sender, targets) = std::sync::mpsc::channel();
    thread::spawn(move || -> io::Result<u64> {
        let (mut client, mut bytes) = (listener.accept()?.0, [0; 10]);
        client.read_exact(&mut bytes[..2])?;
        client.read_exact(&mut vec![0; bytes[1].into()])?;
        client.write_all(&[5, 0])?;
        client.read_exact(&mut bytes)?;
        sender
            .send(u16::from_be_bytes([bytes[8], bytes[9]]))
            .unwrap();
        client.write_all(&[5, 0, 0, 1, 0, 0, 0, 0, 0, 0])?;
        let mut store = TcpStream::connect(store_address)?;
        let (mut from, mut to) = (store.try_clone()?, client.try_clone()?);
        thread::spawn(move || io::copy(&mut from, &mut to));
        io::copy(&mut client, &mut store)
    });
    s3(&server, &[("ALL_PROXY", &url)]).write("a", b"").unwrap();
    assert_eq!(targets.try_recv(), Ok(store_address.port()));
}
