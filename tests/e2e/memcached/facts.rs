//! Files of lines that a client sends and of those that it must get. `README.md` tells the notation.

use std::collections::HashMap;
use std::fmt;
use std::io::{BufRead, BufReader, ErrorKind, Write};
use std::net::TcpStream;
use std::path::Path;
use std::time::Duration;

/// No answer takes longer.
const TEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The server that is asked.
pub struct Target {
    address: String,
    is_ringfort: bool,
}

impl Target {
    pub fn ringfort(address: String) -> Self {
        Self {
            address,
            is_ringfort: true,
        }
    }

    /// A memcached.
    pub fn running(address: String) -> Self {
        Self {
            address,
            is_ringfort: false,
        }
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = if self.is_ringfort {
            "ringfort"
        } else {
            "memcached"
        };
        write!(f, "{name} at {}", self.address)
    }
}

pub struct FactsFile {
    name: String,
    text: String,
}

impl FactsFile {
    pub fn read(path: &Path) -> Self {
        let name = path.file_name().unwrap_or_default();
        Self {
            name: name.to_string_lossy().into_owned(),
            text: std::fs::read_to_string(path).expect("a file of facts is text"),
        }
    }
}

#[derive(Default)]
pub struct FactsOutcome {
    pub steps: usize,
    /// Each names its file and line.
    pub mismatches: Vec<String>,
}

struct Client(BufReader<TcpStream>);

impl Client {
    fn connect(address: &str) -> Self {
        let stream = TcpStream::connect(address).expect("the server listens");
        stream
            .set_read_timeout(Some(TEST_TIMEOUT))
            .expect("a time limit");
        stream.set_nodelay(true).expect("no delay");
        Self(BufReader::new(stream))
    }

    /// The next line; what came instead where there is none.
    fn line(&mut self) -> String {
        let mut line = Vec::new();
        match self.0.read_until(b'\n', &mut line) {
            Ok(0) => "(closed)".into(),
            Ok(_) => String::from_utf8_lossy(&line)
                .trim_end_matches(['\r', '\n'])
                .into(),
            Err(error) if error.kind() == ErrorKind::ConnectionReset => "(closed)".into(),
            Err(error) => format!("(nothing: {error})"),
        }
    }
}

/// Plays a file on a fresh connection, after `flush_all`.
pub fn play(file: &FactsFile, target: &Target) -> FactsOutcome {
    let mut outcome = FactsOutcome::default();
    let mut client = Client::connect(&target.address);
    client
        .0
        .get_mut()
        .write_all(b"flush_all\r\n")
        .expect("the server reads");
    assert_eq!(client.line(), "OK", "flush_all");
    let (mut saved, mut is_for_target) = (HashMap::new(), true);
    for (number, line) in (1..).zip(file.text.lines()) {
        let Some((kind, rest)) = line.split_at_checked(1) else {
            continue;
        };
        let rest = rest.strip_prefix(' ').unwrap_or(rest);
        match kind {
            "!" => {
                let only = rest.strip_prefix("only ");
                match (rest, only) {
                    (_, Some("all")) => is_for_target = true,
                    (_, Some("ringfort")) => is_for_target = target.is_ringfort,
                    (_, Some("memcached")) => is_for_target = !target.is_ringfort,
                    _ if !is_for_target => {}
                    ("new", _) => client = Client::connect(&target.address),
                    ("sleep", _) => std::thread::sleep(Duration::from_millis(3100)),
                    _ => panic!("{}:{number}: what is {line:?}?", file.name),
                }
            }
            ">" if is_for_target => {
                let sent = expand(rest, &saved) + "\r\n";
                client
                    .0
                    .get_mut()
                    .write_all(sent.as_bytes())
                    .expect("the server reads");
            }
            "<" if is_for_target => {
                outcome.steps += 1;
                let got = client.line();
                if !matches(rest, &got, &mut saved) {
                    let wanted = expand(rest, &saved);
                    let text = format!(
                        "{}:{number}: expected {wanted:.200?}, got {got:.200?}",
                        file.name
                    );
                    outcome.mismatches.push(text);
                    if got.starts_with('(') {
                        return outcome;
                    }
                }
            }
            _ => {}
        }
    }
    outcome
}

/// With what was saved in the place of `%{name}`, and `%{x*3}` as `xxx`.
fn expand(text: &str, saved: &HashMap<String, String>) -> String {
    let mut parts = text.split("%{");
    let mut expanded = parts.next().unwrap_or_default().to_string();
    for part in parts {
        let (name, rest) = part.split_once('}').expect("a closed brace");
        match name.split_once('*') {
            Some((word, count)) => expanded += &word.repeat(count.parse().expect("a number")),
            None => expanded += saved.get(name).map_or("", String::as_str),
        }
        expanded += rest;
    }
    expanded
}

/// Lines are the same; seconds that are left (`t30`) may be one fewer, as one may have begun meanwhile.
fn is_same(wanted: &str, got: &str) -> bool {
    let seconds = |word: &str| word.strip_prefix('t')?.parse::<i64>().ok();
    let is_near = |wanted: &str, got: &str| {
        let (wanted, got) = (seconds(wanted), seconds(got));
        wanted
            .zip(got)
            .is_some_and(|(wanted, got)| wanted - got == 1)
    };
    let (wanted_words, got_words) = (wanted.split(' '), got.split(' '));
    wanted == got
        || wanted_words.clone().count() == got_words.clone().count()
            && wanted_words
                .zip(got_words)
                .all(|(wanted, got)| wanted == got || is_near(wanted, got))
}

/// Whether a line is the expected one. The last word may be `%{name}`, which is whatever came when that was not saved before, and is saved.
fn matches(wanted: &str, got: &str, saved: &mut HashMap<String, String>) -> bool {
    let name = wanted.rsplit_once("%{").and_then(|(before, name)| {
        let name = name.strip_suffix('}')?;
        (!name.contains('*') && !saved.contains_key(name)).then_some((before, name))
    });
    let Some((before, name)) = name else {
        return is_same(&expand(wanted, saved), got);
    };
    let Some(value) = got.strip_prefix(&expand(before, saved)) else {
        return false;
    };
    saved.insert(name.into(), value.into());
    !value.is_empty() && !value.contains(' ')
}
