//! What no server with a log can do without: it reads requests, finds their ends, writes what changes something into the log, and answers. It keeps
//! no data: a GET gets 64 bytes of nothing. It treats its sockets as ringfort does: it waits for a moment where few have asked, writes one record
//! a turn, and sends all replies in one call. `scripts/run bench --peers` shows by it how much of a server's time is the system's.
//!
//!     least-server PORT LOG

#[path = "../../../src/server/connection/ring.rs"]
mod ring;

use std::error::Error;
use std::fs::File;
use std::io::{ErrorKind, Read, Write};
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::AsFd;
use std::os::unix::fs::FileExt;
use std::time::Duration;

use mio::net::{TcpListener, TcpStream};
use mio::{Events, Interest, Poll, Token};

use ring::{SendRing, WRITES_MAX};

/// The log begins anew behind so many bytes.
const LOG_BYTES: u64 = 64 << 20;
const INPUT_BYTES: usize = 256 << 10;
/// Behind a turn that has answered fewer it waits so long.
const WORTH_A_LOOK: usize = 16;
const WAIT: Duration = Duration::from_micros(50);
const LISTENER: Token = Token(usize::MAX);

const VALUE: &[u8] = b"$64\r\n0123456789012345678901234567890123456789012345678901234567890123\r\n";

struct Connection {
    stream: TcpStream,
    input: Box<[u8]>,
    /// So much of it is filled.
    filled: usize,
    heard: Heard,
}

/// What the requests of one read come to.
#[derive(Default)]
struct Heard {
    replies: Vec<u8>,
    /// One of them would change something.
    writes: bool,
}

/// The number behind a type's letter, and what follows its line.
fn number(input: &[u8]) -> Option<(usize, &[u8])> {
    let end = input.iter().position(|&byte| byte == b'\r')?;
    let digits = input.get(1..end)?;
    let value = digits
        .iter()
        .fold(0, |value, digit| value * 10 + usize::from(digit & 15));
    Some((value, input.get(end + 2..)?))
}

/// The first word of the request that `input` begins with, and what follows the request. None where it has not come as a whole.
fn request(input: &[u8]) -> Option<(&[u8], &[u8])> {
    let (words, mut rest) = number(input)?;
    let mut first = &b""[..];
    for word in 0..words {
        let (length, behind) = number(rest)?;
        if word == 0 {
            first = behind.get(..length)?;
        }
        rest = behind.get(length + 2..)?;
    }
    Some((first, rest))
}

impl Heard {
    /// Takes in whatever has come as a whole, and says how many bytes that were.
    fn take(&mut self, input: &[u8]) -> usize {
        let mut rest = input;
        while let Some((word, behind)) = request(rest) {
            match word.first().map(u8::to_ascii_uppercase) {
                Some(b'G') => self.replies.extend_from_slice(VALUE),
                Some(b'P') => self.replies.extend_from_slice(b"+PONG\r\n"),
                // redis-benchmark asks for the server's settings.
                Some(b'C') => self.replies.extend_from_slice(b"*0\r\n"),
                _ => {
                    self.writes = true;
                    self.replies.extend_from_slice(b"+OK\r\n");
                }
            }
            rest = behind;
        }
        input.len() - rest.len()
    }
}

impl Connection {
    /// Reads what there is, and adds what changes something to the record. False where the connection has ended.
    fn read(&mut self, record: &mut Vec<u8>) -> bool {
        loop {
            let free = &mut self.input[self.filled..];
            let read = match self.stream.read(free) {
                Ok(0) => return false,
                Ok(read) => read,
                Err(error) => return error.kind() == ErrorKind::WouldBlock,
            };
            let is_all = read < free.len();
            self.filled += read;
            let taken = self.heard.take(&self.input[..self.filled]);
            if std::mem::take(&mut self.heard.writes) {
                record.extend_from_slice(&self.input[..taken]);
            }
            self.input.copy_within(taken..self.filled, 0);
            self.filled -= taken;
            if is_all {
                return true;
            }
        }
    }
}

/// Sends the replies of these connections. A benchmark's sockets take them whole.
fn answer(
    connections: &mut [Option<Connection>],
    asked: &[usize],
    ring: Option<Box<SendRing>>,
) -> Option<Box<SendRing>> {
    let open = asked.iter().filter_map(|&at| connections[at].as_ref());
    let open = open.filter(|it| !it.heard.replies.is_empty());
    let ring = match ring {
        Some(ring) => {
            let writes = open.map(|it| (0, it.stream.as_fd(), &it.heard.replies[..]));
            ring.write(writes, |_, _| {}).ok()
        }
        None => {
            open.for_each(|it| drop((&it.stream).write_all(&it.heard.replies)));
            None
        }
    };
    for &at in asked {
        connections[at]
            .iter_mut()
            .for_each(|it| it.heard.replies.clear());
    }
    ring
}

fn accept(
    listener: &TcpListener,
    poll: &Poll,
    connections: &mut Vec<Option<Connection>>,
) -> std::io::Result<()> {
    while let Ok((mut stream, _)) = listener.accept() {
        stream.set_nodelay(true)?;
        // Without it everything works as well.
        let _ = socket2::SockRef::from(&stream).set_tcp_congestion(b"reno");
        let token = Token(connections.len());
        poll.registry()
            .register(&mut stream, token, Interest::READABLE)?;
        connections.push(Some(Connection {
            stream,
            input: vec![0; INPUT_BYTES].into_boxed_slice(),
            filled: 0,
            heard: Heard::default(),
        }));
    }
    Ok(())
}

fn main() -> Result<(), Box<dyn Error>> {
    let mut arguments = std::env::args().skip(1);
    let (Some(port), Some(log)) = (arguments.next(), arguments.next()) else {
        return Err("usage: least-server PORT LOG".into());
    };
    let log = File::create(log)?;
    let mut listener = TcpListener::bind(SocketAddr::from((Ipv4Addr::LOCALHOST, port.parse()?)))?;
    let mut poll = Poll::new()?;
    poll.registry()
        .register(&mut listener, LISTENER, Interest::READABLE)?;
    let (mut events, mut connections) = (Events::with_capacity(WRITES_MAX), Vec::new());
    let (mut asked, mut record, mut at) = (Vec::new(), Vec::new(), 0);
    let mut ring = SendRing::open().ok();
    let mut write = |record: &mut Vec<u8>| {
        let written = log.write_all_at(record, at);
        at = (at + record.len() as u64) % LOG_BYTES;
        record.clear();
        written
    };
    loop {
        poll.poll(&mut events, None)?;
        for event in &events {
            if event.token() == LISTENER {
                accept(&listener, &poll, &mut connections)?;
                continue;
            }
            let place = &mut connections[event.token().0];
            match place.as_mut().is_some_and(|it| it.read(&mut record)) {
                true => asked.push(event.token().0),
                false => *place = None,
            }
            // While it is in the processor's cache.
            if record.len() > INPUT_BYTES / 2 {
                write(&mut record)?;
            }
        }
        write(&mut record)?;
        ring = answer(&mut connections, &asked, ring);
        if (1..WORTH_A_LOOK).contains(&asked.len()) {
            std::thread::sleep(WAIT);
        }
        asked.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_has_come_as_a_whole_is_answered_and_the_rest_waits() {
        let mut heard = Heard::default();
        let get = b"*2\r\n$3\r\nGET\r\n$1\r\na\r\n";
        let set = b"*3\r\n$3\r\nSET\r\n$1\r\na\r\n$12\r\n0123456789\r\n\r\n";
        assert_eq!(heard.take(&[&get[..], &get[..5]].concat()), get.len());
        assert!(heard.replies == VALUE && !heard.writes);
        heard.replies.clear();
        for end in 0..set.len() {
            assert_eq!(heard.take(&set[..end]), 0, "{end}");
        }
        assert_eq!(heard.take(set), set.len());
        assert!(heard.replies == b"+OK\r\n" && heard.writes);
    }
}
