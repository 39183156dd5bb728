//! An in-process RESP2 connection to a worker. Independent of HTTP and of specific commands.

use std::io;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;

use ringfort_node::auth::http_login::User;
use ringfort_node::handle::bridge::{HttpClient, OwnedArgs};
use ringfort_protocol::replies::{ReadError, ReplyReader};

/// Buffer space reserved for each read.
const READ_BYTES: usize = 16 << 10;

/// A connection to a worker. It must not be reused while a reply is outstanding.
pub struct CommandLine {
    stream: UnixStream,
    user: Arc<User>,
    database: u16,
    input: BytesMut,
}

impl CommandLine {
    /// # Errors
    /// The stream cannot be registered with the runtime.
    pub fn new(stream: std::os::unix::net::UnixStream, client: &HttpClient) -> io::Result<Self> {
        Ok(Self {
            stream: UnixStream::from_std(stream)?,
            user: client.user.clone(),
            database: client.database,
            input: BytesMut::new(),
        })
    }

    /// Whether it is open and matches this client's user and database. Permissions are checked when
    /// commands run.
    pub fn serves(&self, client: &HttpClient) -> bool {
        let is_quiet = || {
            let read = self.stream.try_read(&mut [0]);
            matches!(read, Err(error) if error.kind() == io::ErrorKind::WouldBlock)
        };
        self.database == client.database && self.user.name() == client.user.name() && is_quiet()
    }

    /// Pipelines the commands and returns one reply each. Calls `grows` with the size of each read.
    ///
    /// # Errors
    /// The connection was closed, or `grows` failed.
    pub async fn ask(
        &mut self,
        commands: &[OwnedArgs],
        mut grows: impl FnMut(usize) -> io::Result<()>,
    ) -> io::Result<Vec<Bytes>> {
        let request = written(commands);
        let (mut reader, mut writer) = self.stream.split();
        let input = &mut self.input;
        let read = async {
            let mut replies = Vec::with_capacity(commands.len());
            let mut end = ReplyEnd::default();
            while replies.len() < commands.len() {
                match end.find(input)? {
                    Some(bytes) => {
                        replies.push(input.split_to(bytes).freeze());
                        end = ReplyEnd::default();
                    }
                    None => {
                        input.reserve(READ_BYTES);
                        match reader.read_buf(input).await? {
                            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                            bytes => grows(bytes)?,
                        }
                    }
                }
            }
            Ok(replies)
        };
        // Read while writing, to avoid a deadlock with a worker that cannot send its replies.
        let (replies, ()) = tokio::try_join!(read, writer.write_all(&request))?;
        // An idle connection must not keep the buffer of a long reply.
        if self.input.is_empty() && replies.iter().map(Bytes::len).sum::<usize>() > READ_BYTES {
            self.input = BytesMut::new();
        }
        Ok(replies)
    }
}

/// The length of a command in RESP.
pub fn encoded_bytes(command: &OwnedArgs) -> usize {
    let line = |number: usize| 4 + number.checked_ilog10().unwrap_or(0) as usize;
    let args = command.as_args();
    let each = args.from(0).map(|arg| line(arg.len()) + arg.len() + 2);
    line(args.len()) + each.sum::<usize>()
}

fn written(commands: &[OwnedArgs]) -> Vec<u8> {
    use std::io::Write;
    let mut out = Vec::with_capacity(commands.iter().map(encoded_bytes).sum());
    for args in commands {
        let args = args.as_args();
        // Writing to a `Vec` cannot fail.
        let _ = write!(out, "*{}\r\n", args.len());
        for arg in args.from(0) {
            let _ = write!(out, "${}\r\n", arg.len());
            ringfort_copy::append_line(&mut out, arg);
        }
    }
    out
}

/// Finds the end of a reply incrementally.
struct ReplyEnd {
    at: usize,
    /// Values still to be read.
    values: usize,
}

impl Default for ReplyEnd {
    fn default() -> Self {
        Self { at: 0, values: 1 }
    }
}

impl ReplyEnd {
    /// The length of the reply, once it is complete.
    fn find(&mut self, input: &[u8]) -> io::Result<Option<usize>> {
        while self.values > 0 {
            let mut reader = ReplyReader::new(&input[self.at..]);
            match reader.frame() {
                Ok(frame) => self.values = (self.values - 1).saturating_add(frame.children()),
                Err(ReadError::Incomplete) => return Ok(None),
                Err(ReadError::Invalid) => return Err(io::ErrorKind::InvalidData.into()),
            }
            self.at = input.len() - reader.rest().len();
        }
        Ok(Some(self.at))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reply_ends_where_all_that_belongs_to_it_is_there() {
        for reply in [
            "+OK\r\n",
            "-ERR no\r\n",
            "$-1\r\n",
            "$4\r\na\r\nb\r\n",
            "*0\r\n",
            "*-1\r\n",
            "*3\r\n:1\r\n*2\r\n$1\r\na\r\n*0\r\n$-1\r\n",
        ] {
            let mut end = ReplyEnd::default();
            for bytes in 0..reply.len() {
                let found = end.find(&reply.as_bytes()[..bytes]).unwrap();
                assert_eq!(found, None, "{reply:?} {bytes}");
            }
            let all = format!("{reply}+NEXT\r\n");
            assert_eq!(end.find(all.as_bytes()).unwrap(), Some(reply.len()));
        }
        assert!(ReplyEnd::default().find(b"$x\r\n").is_err());
    }

    #[test]
    fn commands_are_written_as_a_client_would() {
        let commands = [OwnedArgs::new(["GET", "a b"]), OwnedArgs::new(["PING"])];
        let lengths = commands.iter().map(encoded_bytes);
        assert_eq!(lengths.sum::<usize>(), written(&commands).len());
        assert_eq!(
            written(&commands),
            b"*2\r\n$3\r\nGET\r\n$3\r\na b\r\n*1\r\n$4\r\nPING\r\n"
        );
    }
}
