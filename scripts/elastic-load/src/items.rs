//! The load of `scripts/run memcached_cpu`, which speaks memcached's protocol: connections that each ask one thing at a time.
//!
//! `memcached-load HOST:PORT fill|set|get|binary-set|binary-get OPERATIONS KEYS-AT-ONCE` prints how many operations a second there were.

#![forbid(unsafe_code)]

use std::cell::Cell;
use std::io;
use std::rc::Rc;
use std::time::Instant;

use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::tcp::OwnedReadHalf;
use tokio::net::TcpStream;
use tokio::task::LocalSet;

/// As redis-benchmark and `scripts/run bench` have them.
const CONNECTIONS: u64 = 50;
const KEYS: u64 = 100_000;
const VALUE: [u8; 64] = [b'x'; 64];

struct Order {
    address: String,
    what: String,
    operations: u64,
    keys_at_once: u64,
}

fn usage() -> ! {
    eprintln!(
        "memcached-load HOST:PORT fill|set|get|binary-set|binary-get OPERATIONS KEYS-AT-ONCE"
    );
    std::process::exit(2);
}

fn order() -> Order {
    let words: Vec<String> = std::env::args().skip(1).collect();
    let [address, what, operations, keys_at_once] = &words[..] else {
        usage();
    };
    let number = |text: &String| text.parse().unwrap_or_else(|_| usage());
    Order {
        address: address.clone(),
        what: what.clone(),
        operations: number(operations),
        keys_at_once: number(keys_at_once).clamp(1, 100),
    }
}

/// Appends a request of the binary protocol.
fn put_packet(opcode: u8, [extras, key, value]: [&[u8]; 3], out: &mut Vec<u8>) {
    let body_bytes = (extras.len() + key.len() + value.len()) as u32;
    out.extend_from_slice(&[
        0x80,
        opcode,
        0,
        key.len() as u8,
        extras.len() as u8,
        0,
        0,
        0,
    ]);
    for part in [&body_bytes.to_be_bytes(), &[0; 12][..], extras, key, value] {
        out.extend_from_slice(part);
    }
}

/// Reads a binary response, which must report success.
async fn read_packet(read: &mut BufReader<OwnedReadHalf>, body: &mut Vec<u8>) -> io::Result<()> {
    let mut header = [0; 24];
    read.read_exact(&mut header).await?;
    let bytes = u32::from_be_bytes([header[8], header[9], header[10], header[11]]);
    body.resize(bytes as usize, 0);
    read.read_exact(body).await?;
    match header[6..8] {
        [0, 0] => Ok(()),
        _ => Err(io::Error::other(String::from_utf8_lossy(body).into_owned())),
    }
}

/// One connection: goes on until all have done enough together.
async fn ask(order: Rc<Order>, done: Rc<Cell<u64>>, mut chance: u64) -> io::Result<()> {
    let stream = TcpStream::connect(&order.address).await?;
    stream.set_nodelay(true)?;
    let (read, mut write) = stream.into_split();
    let mut read = BufReader::new(read);
    let (mut request, mut line) = (Vec::new(), Vec::new());
    while done.get() < order.operations {
        let number = done.replace(done.get() + 1);
        let mut key = || {
            // A linear congruential generator is good enough to choose keys.
            chance = chance
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1);
            match &*order.what {
                "fill" => number % KEYS,
                _ => (chance >> 33) % KEYS.min(order.operations),
            }
        };
        request.clear();
        if let Some(what) = order.what.strip_prefix("binary-") {
            let key = format!("key:{:012}", key());
            match what {
                "get" => put_packet(0x00, [b"", key.as_bytes(), b""], &mut request),
                _ => put_packet(0x01, [&[0; 8], key.as_bytes(), &VALUE], &mut request),
            }
            write.write_all(&request).await?;
            read_packet(&mut read, &mut line).await?;
            continue;
        }
        if order.what == "get" {
            request.extend_from_slice(b"get");
            for _ in 0..order.keys_at_once {
                request.extend_from_slice(format!(" key:{:012}", key()).as_bytes());
            }
        } else {
            let head = format!("set key:{:012} 0 0 {}\r\n", key(), VALUE.len());
            request.extend_from_slice(head.as_bytes());
            request.extend_from_slice(&VALUE);
        }
        request.extend_from_slice(b"\r\n");
        write.write_all(&request).await?;
        loop {
            line.clear();
            read.read_until(b'\n', &mut line).await?;
            match &line[..] {
                b"STORED\r\n" | b"END\r\n" => break,
                value if value.starts_with(b"VALUE ") => {
                    let mut value = [0; VALUE.len() + 2];
                    read.read_exact(&mut value).await?;
                }
                other => {
                    let text = String::from_utf8_lossy(other).into_owned();
                    return Err(io::Error::other(format!("the server says {text:?}")));
                }
            }
        }
    }
    Ok(())
}

fn main() -> io::Result<()> {
    let order = Rc::new(order());
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let started = Instant::now();
    LocalSet::new().block_on(&runtime, async {
        let done = Rc::new(Cell::new(0));
        let tasks: Vec<_> = (1..=CONNECTIONS)
            .map(|seed| tokio::task::spawn_local(ask(order.clone(), done.clone(), seed)))
            .collect();
        for task in tasks {
            task.await.map_err(io::Error::other)??;
        }
        Ok::<(), io::Error>(())
    })?;
    let rate = order.operations as f64 / started.elapsed().as_secs_f64();
    println!("{rate:.0}");
    Ok(())
}
