//! What no server with a log can do without: it reads requests, finds their ends, writes what changes something into the log, and answers. It keeps
//! no data: a GET gets 64 bytes of nothing. `scripts/bench.sh --peers` shows by it how much of a server's time is the system's.
//!
//!     least-server PORT LOG

use std::error::Error;
use std::fs::File;
use std::io::{ErrorKind, Read, Write};
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::fs::FileExt;

use mio::net::{TcpListener, TcpStream};
use mio::{Events, Interest, Poll, Token};

/// The log begins anew behind so many bytes.
const LOG_BYTES: u64 = 64 << 20;
const INPUT_BYTES: usize = 256 << 10;
const LISTENER: Token = Token(usize::MAX);

const VALUE: &[u8] = b"$64\r\n0123456789012345678901234567890123456789012345678901234567890123\r\n";

struct Connection {
    stream: TcpStream,
    input: Box<[u8]>,
    /// So much of it is filled.
    filled: usize,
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

/// Reads and answers once; false where the connection has ended.
fn serve(
    connection: &mut Connection,
    heard: &mut Heard,
    log: &File,
    at: &mut u64,
) -> std::io::Result<bool> {
    loop {
        let free = &mut connection.input[connection.filled..];
        let read = match connection.stream.read(free) {
            Ok(0) => return Ok(false),
            Ok(read) => read,
            Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(true),
            Err(error) => return Err(error),
        };
        let is_all = read < free.len();
        connection.filled += read;
        heard.replies.clear();
        heard.writes = false;
        let taken = heard.take(&connection.input[..connection.filled]);
        if heard.writes {
            log.write_all_at(&connection.input[..taken], *at)?;
            *at = (*at + taken as u64) % LOG_BYTES;
        }
        connection.input.copy_within(taken..connection.filled, 0);
        connection.filled -= taken;
        connection.stream.write_all(&heard.replies)?;
        if is_all {
            return Ok(true);
        }
    }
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
    let (mut events, mut connections) = (Events::with_capacity(1024), Vec::new());
    let (mut heard, mut at) = (Heard::default(), 0);
    loop {
        poll.poll(&mut events, None)?;
        for event in &events {
            if event.token() != LISTENER {
                let place: &mut Option<Connection> = &mut connections[event.token().0];
                let goes_on = place
                    .as_mut()
                    .map(|it| serve(it, &mut heard, &log, &mut at));
                if !matches!(goes_on, Some(Ok(true))) {
                    *place = None;
                }
                continue;
            }
            while let Ok((mut stream, _)) = listener.accept() {
                stream.set_nodelay(true)?;
                let token = Token(connections.len());
                poll.registry()
                    .register(&mut stream, token, Interest::READABLE)?;
                let input = vec![0; INPUT_BYTES].into_boxed_slice();
                connections.push(Some(Connection {
                    stream,
                    input,
                    filled: 0,
                }));
            }
        }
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
