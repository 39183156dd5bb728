//! Translates the lines of a redis.conf into settings and warnings.

use std::path::{Path, PathBuf};

use super::super::error::{SettingOrigin, SettingsError};
use super::super::kind::SettingKind;
use super::super::table::{self, Id, Row, TABLE};
use super::super::units::{format_bytes, parse_bytes, parse_integer};
use super::directives::{self, Directive, Meaning};
use super::lines::{ConfLine, LineReader};
use super::words::quote;

/// Before the name of a setting that is ringfort's own: `ringfort.cluster-port`.
pub const OWN: &str = "ringfort.";

const ARGUMENTS: &str = "wrong number of arguments";

/// One setting as the table's kinds read it.
pub struct TakenSetting {
    pub row: &'static Row,
    pub value: String,
    pub origin: SettingOrigin,
}

/// The settings of the modules that come with Redis 8 have no dot in their names.
const MODULE_PREFIXES: [&str; 4] = ["search-", "ts-", "bf-", "cf-"];
/// Stands for the 0 with which Redis sets no limit.
const SEARCH_TIMEOUT_MAX: &str = "3600000";

/// What a file comes to.
#[derive(Default)]
pub struct RedisConf {
    /// In the order in which they count.
    pub settings: Vec<TakenSetting>,
    /// Directives that stand in the file and say nothing to a node.
    pub unused: Vec<String>,
    /// What is not as its author may expect, a sentence each.
    pub explained: Vec<String>,
    pub mistakes: Vec<SettingsError>,
    /// The line that asks for data on disk (`appendonly yes`, or `save` with a schedule), if any does.
    pub persistence: Option<SettingOrigin>,
}

/// Whose line it is.
#[derive(Clone, Copy)]
enum Known {
    Redis(&'static Directive),
    Own(&'static Row),
}

/// What the last lines of one directive say.
struct Said {
    known: Known,
    /// As it is written in the file.
    name: String,
    /// The words of each line that counts: of most directives that is the last one.
    lines: Vec<Vec<String>>,
    origin: SettingOrigin,
}

/// Reads a file, and those that it includes.
pub fn read(path: &Path, text: &str) -> RedisConf {
    let mut reader = LineReader::default();
    reader.read(path, text);
    take_all(reader)
}

/// Reads lines that stand on the command line, as options.
pub fn read_options<'a>(lines: impl Iterator<Item = &'a str>) -> RedisConf {
    let mut reader = LineReader::default();
    lines.for_each(|line| reader.read_option(line));
    take_all(reader)
}

fn take_all(reader: LineReader) -> RedisConf {
    let mut conf = RedisConf {
        mistakes: reader.mistakes,
        ..RedisConf::default()
    };
    let mut all: Vec<Said> = Vec::new();
    for line in reader.lines {
        match known(&line) {
            Ok(Some(known)) => note(&mut all, known, line),
            // A setting of a module.
            Ok(None) => conf.unused.push(line.words[0].clone()),
            Err(mistake) => conf.mistakes.push(mistake),
        }
    }
    for said in &all {
        if let Err(reason) = conf.take(said, &dir_of(&all)) {
            let mistake = SettingsError::line(&said.origin, &reason);
            conf.mistakes.push(mistake);
        }
    }
    conf.take_durability(&all);
    conf
}

fn known(line: &ConfLine) -> Result<Option<Known>, SettingsError> {
    let (name, values) = (&*line.words[0], &line.words[1..]);
    let failed = |reason: &str| Err(SettingsError::line(&line.origin, reason));
    if values.first().is_some_and(|word| word == "=") {
        return failed(&format!("'{name}' is followed by `=`, but the file is read as a redis.conf, with lines like `port 7000`; in TOML every line needs a `=`"));
    }
    let own = name.strip_prefix(OWN);
    if let Some(directive) = directives::find(name).filter(|_| own.is_none()) {
        let fits = match directive.names[0] {
            "rename-command" => values.len() == 2,
            _ if directive.takes_many() => !values.is_empty(),
            _ => values.len() == 1,
        };
        return match fits {
            true => Ok(Some(Known::Redis(directive))),
            false => failed(&format!("'{name}': {ARGUMENTS}")),
        };
    }
    match table::find(own.unwrap_or(name)).filter(|row| row.is_operable()) {
        Some(row) if !values.is_empty() => Ok(Some(Known::Own(row))),
        Some(_) => failed(&format!("'{name}': {ARGUMENTS}")),
        None if name == "include" => failed(&format!("'{name}': {ARGUMENTS}")),
        None if name == "sentinel" => failed("sentinel directive while not in sentinel mode"),
        None if (name.contains('.') || MODULE_PREFIXES.iter().any(|it| name.starts_with(it)))
            && own.is_none() =>
        {
            Ok(None)
        }
        None => Err(SettingsError::unknown(
            own.unwrap_or(name),
            line.origin.clone(),
        )),
    }
}

/// Later lines take the place of earlier ones, but for directives that say one thing with each line.
fn note(all: &mut Vec<Said>, known: Known, mut line: ConfLine) {
    let key = |known: &Known| match known {
        Known::Redis(directive) => directive.names[0],
        Known::Own(row) => row.name,
    };
    let name = line.words.remove(0);
    let before = all.iter().position(|said| key(&said.known) == key(&known));
    let mut lines = before.map_or(Vec::new(), |at| all.remove(at).lines);
    let adds_up = [
        "client-output-buffer-limit",
        "dir",
        "loadmodule",
        "rename-command",
        "user",
    ];
    if !adds_up.contains(&key(&known)) {
        lines.clear();
    }
    lines.push(line.words);
    all.push(Said {
        known,
        name,
        lines,
        origin: line.origin,
    });
}

impl Said {
    fn is(&self, name: &str) -> bool {
        matches!(self.known, Known::Redis(directive) if directive.names[0] == name)
    }

    /// The words of the last line.
    fn value(&self) -> String {
        self.lines
            .last()
            .map_or(String::new(), |line| line.join(" "))
    }
}

/// Where relative paths begin: Redis goes to each `dir` from the one before.
fn dir_of(all: &[Said]) -> PathBuf {
    let dirs = all.iter().find(|said| said.is("dir"));
    let lines = dirs.map_or(&[][..], |said| &said.lines);
    lines.iter().map(|line| &line[0]).collect()
}

impl RedisConf {
    fn take(&mut self, said: &Said, dir: &Path) -> Result<(), String> {
        let directive = match said.known {
            Known::Own(row) if row.name == "search-timeout" && said.value() == "0" => {
                self.put(row, SEARCH_TIMEOUT_MAX.into(), said);
                return Ok(());
            }
            Known::Own(row)
                if row.id == Id::SearchDefaultDialect && ["3", "4"].contains(&&*said.value()) =>
            {
                let why = "dialects 3 and 4 are not supported: the node uses 2, which has the same syntax";
                self.explain(&said.name, said, why);
                self.put(row, "2".into(), said);
                return Ok(());
            }
            Known::Own(row) => {
                self.put(row, said.value(), said);
                return Ok(());
            }
            Known::Redis(directive) => directive,
        };
        match directive.meaning {
            Meaning::Taken | Meaning::TakenInPart { .. } => {
                let row = table::find(directive.names[0]).expect("the setting is in the table");
                if let Some(value) = value_of(row, said, dir)? {
                    let value = self.closest_policy(row, value, said);
                    self.put(row, value, said);
                }
                if let Meaning::TakenInPart { harmless, why } = directive.meaning {
                    self.explain_unless(harmless, why, said);
                }
            }
            Meaning::TakenAs(id) => {
                if let Some(value) = translated(id, &said.value())? {
                    self.put(&TABLE[id as usize], value, said);
                }
            }
            Meaning::Combined => {}
            Meaning::Unused => self.unused.push(said.name.clone()),
            Meaning::Explained { harmless, why } => self.explain_unless(harmless, why, said),
        }
        Ok(())
    }

    /// Replaces the LRM eviction policies of Redis 8 with LRU.
    fn closest_policy(&mut self, row: &Row, value: String, said: &Said) -> String {
        match value.to_ascii_lowercase().strip_suffix("-lrm") {
            Some(keys) if row.id == Id::MaxmemoryPolicy => {
                let why = format!("LRM is not supported: the node uses {keys}-lru");
                self.explain(&said.name, said, &why);
                format!("{keys}-lru")
            }
            _ => value,
        }
    }

    fn explain_unless(&mut self, harmless: &[&str], why: &str, said: &Said) {
        let value = said.value().to_ascii_lowercase();
        if !harmless.contains(&&*value) {
            self.explain(&said.name, said, why);
        }
    }

    fn put(&mut self, row: &'static Row, value: String, said: &Said) {
        let value = match most(row, &value) {
            Some((most, shown)) => {
                let why = format!("using the maximum, {shown}");
                self.explain(&said.name, said, &why);
                most.to_string()
            }
            None => value,
        };
        let origin = said.origin.clone();
        self.settings.push(TakenSetting { row, value, origin });
    }

    /// The value is not repeated: it may be a secret.
    fn explain(&mut self, what: &str, said: &Said, why: &str) {
        let text = format!("'{what}' ({}): {why}", said.origin);
        self.explained.push(text);
    }

    /// What `appendonly`, `appendfsync` and `save` say together. A node keeps its data as safe as they ask, or safer.
    fn take_durability(&mut self, all: &[Said]) {
        let find = |name: &str| all.iter().find(|said| said.is(name));
        let is = |name: &str, value: &str| {
            find(name).filter(|said| said.value().eq_ignore_ascii_case(value))
        };
        let mut taken = self.settings.iter();
        let has_own_format = taken.any(|taken| taken.row.id == Id::RedisDataFormat);
        let saves = find("save").filter(|said| !said.value().is_empty());
        let persistence = is("appendonly", "yes").or(saves);
        self.persistence = persistence.map(|said| said.origin.clone());
        // With `appendonly no`, Redis loads the dump, and append-only files next to it are out of date.
        for (value, format) in [("yes", "aof"), ("no", "rdb")] {
            if let Some(said) = is("appendonly", value).filter(|_| !has_own_format) {
                self.put(&TABLE[Id::RedisDataFormat as usize], format.into(), said);
            }
        }
        if is("appendonly", "yes").is_some() {
            if let Some(said) = is("appendfsync", "always") {
                self.put(&TABLE[Id::Durability as usize], "always".into(), said);
            }
            if let Some(said) = is("appendfsync", "no") {
                let why = "the log is still synced every second; `durability none` keeps data in memory only";
                self.explain("appendfsync no", said, why);
            }
        } else if let Some(said) = is("save", "") {
            let why =
                "data is still kept on disk, unless `durability none` or `profile cache` is set";
            self.explain("save \"\"", said, why);
        }
    }
}

/// The value of a setting that Redis has too; none where it says what holds anyway.
fn value_of(row: &Row, said: &Said, dir: &Path) -> Result<Option<String>, String> {
    let value = said.value();
    Ok(Some(match row.id {
        Id::Dir => dir.to_string_lossy().into_owned(),
        Id::Aclfile
        | Id::Logfile
        | Id::TlsCertFile
        | Id::TlsKeyFile
        | Id::TlsCaCertFile
        | Id::TlsClientCertFile
        | Id::TlsClientKeyFile
        | Id::Unixsocket
            if !value.is_empty() =>
        {
            dir.join(&value).to_string_lossy().into_owned()
        }
        // The text formats of Valkey.
        Id::LogFormat if ["legacy", "logfmt"].contains(&&*value.to_ascii_lowercase()) => {
            "text".into()
        }
        Id::TlsProtocols if value.is_empty() => return Ok(None),
        Id::ClientOutputBufferLimit => said.lines.concat().join(" "),
        Id::User => {
            if said
                .lines
                .iter()
                .flatten()
                .any(|word| word.contains(char::is_whitespace))
            {
                return Err("'user': a password with a space is not supported here; give its SHA-256 as #DIGEST".into());
            }
            let lines = said.lines.iter().map(|line| line.join(" "));
            lines.collect::<Vec<_>>().join("\n")
        }
        Id::RenameCommand => {
            let line = |line: &Vec<String>| format!("{} {}", quote(&line[0]), quote(&line[1]));
            let lines = said.lines.iter().map(line);
            lines.collect::<Vec<_>>().join("\n")
        }
        // Lengths have units there.
        Id::HashMaxListpackValue | Id::SetMaxListpackValue | Id::ZsetMaxListpackValue => {
            parse_bytes(&value).map_or(value, |bytes| bytes.to_string())
        }
        _ => value,
    }))
}

/// A value in the words of another setting; none where it says nothing.
fn translated(id: Id, value: &str) -> Result<Option<String>, String> {
    if id != Id::LogLevel {
        return Ok((!["", "0"].contains(&value)).then(|| value.to_string()));
    }
    let level = match value.to_ascii_lowercase().as_str() {
        "debug" => "debug",
        "verbose" | "notice" => "info",
        "warning" => "warn",
        "nothing" => "error",
        _ => return Err("'loglevel': argument(s) must be one of the following: debug, verbose, notice, warning, nothing".into()),
    };
    Ok(Some(level.into()))
}

/// The greatest value of a setting, as a number and for people, where Redis allows the greater one that is given.
fn most(row: &Row, value: &str) -> Option<(i64, String)> {
    match row.kind {
        SettingKind::Integer { max, .. } => {
            let is_more = parse_integer(value).is_some_and(|number| number > max);
            (is_more && !row.name.ends_with("port")).then(|| (max, max.to_string()))
        }
        SettingKind::Bytes { max, .. } => {
            let is_more = parse_bytes(value).is_some_and(|bytes| bytes > max);
            is_more.then(|| (max, format_bytes(max)))
        }
        _ => None,
    }
}
