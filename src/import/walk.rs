//! Validates a server's persistence files and iterates over their keys and commands.

use std::fs::File;
use std::path::{Path, PathBuf};

use crate::commands::{CommandFileError, CommandReader};
use crate::rdb::{RdbError, RdbItem, RdbReader, RdbValue};
use crate::source::{ByteSource, SourceError};
use crate::tally::shown;

/// Why a file cannot be imported, with its path and the position in it.
#[derive(Debug, thiserror::Error)]
#[error("{}: {reason}", path.display())]
pub struct FileError {
    pub path: PathBuf,
    pub reason: FileProblem,
}

impl FileError {
    /// Whether the file ends in the middle of a command, as after a power cut.
    pub fn is_cut_off(&self) -> bool {
        matches!(&self.reason, FileProblem::Commands(error) if error.is_cut_off())
    }
}

#[derive(Debug, thiserror::Error)]
pub enum FileProblem {
    #[error(transparent)]
    Dump(#[from] RdbError),
    #[error(transparent)]
    Commands(#[from] CommandFileError),
    #[error(transparent)]
    Source(#[from] SourceError),
    #[error("{0}")]
    Io(#[from] std::io::Error),
    #[error("it is empty")]
    Empty,
}

/// The current item of a file reader.
pub enum FileItem<'a> {
    Dump(RdbItem<'a>),
    Command(&'a CommandReader<File>),
}

enum Open {
    Dump(Box<RdbReader<File>>),
    Commands(Box<CommandReader<File>>),
}

/// One file: a dump, commands, or a dump followed by commands.
struct DataFile {
    open: Option<Open>,
}

impl DataFile {
    fn open(path: &Path) -> Result<Self, FileProblem> {
        let mut source = ByteSource::new(File::open(path)?);
        let begin = source.peek()?;
        let open = match begin.first() {
            // An append-only file that has not been written to yet.
            None if path.extension().is_some_and(|end| end == "aof") => {
                return Ok(Self { open: None })
            }
            None => return Err(FileProblem::Empty),
            Some(b'*' | b'#') => Open::Commands(Box::new(CommandReader::new(source))),
            Some(_) => Open::Dump(Box::new(RdbReader::begin_with(source)?)),
        };
        Ok(Self { open: Some(open) })
    }

    fn taken(&self) -> u64 {
        match &self.open {
            Some(Open::Dump(reader)) => reader.taken(),
            Some(Open::Commands(reader)) => reader.taken(),
            None => 0,
        }
    }

    fn advance(&mut self) -> Result<bool, FileProblem> {
        if let Some(Open::Dump(reader)) = &mut self.open {
            if reader.advance()? {
                return Ok(true);
            }
        }
        self.open = match self.open.take() {
            Some(Open::Dump(reader)) => {
                let commands = CommandReader::new(reader.into_source());
                Some(Open::Commands(Box::new(commands)))
            }
            open => open,
        };
        match &mut self.open {
            Some(Open::Commands(reader)) => Ok(reader.advance()?),
            _ => Ok(false),
        }
    }

    fn item(&self) -> Option<FileItem<'_>> {
        match self.open.as_ref()? {
            Open::Dump(reader) => Some(FileItem::Dump(reader.item())),
            Open::Commands(reader) => Some(FileItem::Command(reader)),
        }
    }
}

/// Reads all of a server's files as if they were one.
pub struct FilesReader {
    files: std::vec::IntoIter<PathBuf>,
    path: PathBuf,
    file: Option<DataFile>,
    /// The bytes consumed from the files that are finished.
    taken: u64,
    /// The offset at which to stop reading the last file, because an incomplete command or transaction follows.
    last_ends: Option<u64>,
}

impl FilesReader {
    /// `last_ends` comes from [`FilesView`].
    pub fn new(files: Vec<PathBuf>, last_ends: Option<u64>) -> Self {
        Self {
            files: files.into_iter(),
            path: PathBuf::new(),
            file: None,
            taken: 0,
            last_ends,
        }
    }

    /// How many files remain after the current one.
    pub fn files_left(&self) -> usize {
        self.files.len()
    }

    /// The number of bytes consumed from all files.
    pub fn taken(&self) -> u64 {
        self.taken + self.file.as_ref().map_or(0, DataFile::taken)
    }

    /// Advances to the next key or command. Returns false at the end.
    ///
    /// # Errors
    /// If a file is corrupt, has an unknown format or cannot be read.
    pub fn advance(&mut self) -> Result<bool, FileError> {
        loop {
            let is_last = self.files.len() == 0;
            if let Some(file) = &mut self.file {
                let is_over = is_last && self.last_ends.is_some_and(|end| file.taken() >= end);
                if !is_over && file.advance().map_err(|reason| self.failed(reason))? {
                    return Ok(true);
                }
                self.taken = self.taken();
                self.file = None;
            }
            let Some(path) = self.files.next() else {
                return Ok(false);
            };
            self.path = path;
            let file = DataFile::open(&self.path).map_err(|reason| self.failed(reason))?;
            self.file = Some(file);
        }
    }

    fn failed(&self, reason: FileProblem) -> FileError {
        FileError {
            path: self.path.clone(),
            reason,
        }
    }

    /// The item that [`advance`](Self::advance) has moved to.
    pub fn item(&self) -> Option<FileItem<'_>> {
        self.file.as_ref()?.item()
    }
}

/// A summary of the files' contents.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FilesView {
    pub keys: u64,
    pub commands: u64,
    /// Describes the first key that cannot be imported, if there is one.
    pub unsupported: Option<String>,
    /// The highest database number in use, plus one.
    pub databases: u64,
    /// The first command that flushes or swaps whole databases, if any.
    pub sweeping: Option<&'static str>,
    pub bytes: u64,
    /// If the last file ends in the middle of a command or transaction, as after a power cut: the offset up to which it
    /// is valid.
    pub last_ends: Option<u64>,
}

/// The database that a SELECT command selects.
pub fn selected<R: std::io::Read>(command: &CommandReader<R>) -> Option<u64> {
    let number = command
        .arguments()
        .nth(1)
        .filter(|_| command.is_named("SELECT"))?;
    std::str::from_utf8(number).ok()?.parse().ok()
}

/// The command's name, if it changes keys without naming them.
pub fn sweeping<R: std::io::Read>(command: &CommandReader<R>) -> Option<&'static str> {
    const SWEEPING: [&str; 3] = ["FLUSHALL", "FLUSHDB", "SWAPDB"];
    SWEEPING.into_iter().find(|name| command.is_named(name))
}

/// Reads and validates all files. `progress` receives the number of bytes read.
///
/// # Errors
/// If a file is corrupt, has an unknown format or cannot be read. Only the last file may be truncated, and only within
/// its commands.
pub fn check(files: &[PathBuf], progress: &mut dyn FnMut(u64)) -> Result<FilesView, FileError> {
    const PROGRESS_INTERVAL: u64 = 1 << 16;
    let mut view = FilesView::default();
    let mut reader = FilesReader::new(files.to_vec(), None);
    let (mut sound_until, mut in_transaction, mut seen) = (0, false, 0u64);
    loop {
        match reader.advance() {
            Ok(true) => {}
            Ok(false) => break,
            Err(FileError {
                reason: FileProblem::Commands(error),
                ..
            }) if error.is_cut_off() && reader.files.len() == 0 => {
                let end = if in_transaction {
                    sound_until
                } else {
                    error.offset
                };
                view.last_ends = Some(end);
                break;
            }
            Err(error) => return Err(error),
        }
        match reader.item() {
            Some(FileItem::Dump(RdbItem::Key(key))) => {
                view.keys += 1;
                if let (RdbValue::OfModule(name), None) = (&key.value, &view.unsupported) {
                    let key = shown(key.key);
                    view.unsupported =
                        Some(format!("the key '{key}' is a value of the module '{name}'"));
                }
                view.databases = view.databases.max(key.database.saturating_add(1));
            }
            Some(FileItem::Command(command)) => {
                view.commands += 1;
                view.sweeping = view.sweeping.or(sweeping(command));
                if let Some(database) = selected(command) {
                    view.databases = view.databases.max(database.saturating_add(1));
                }
                if command.is_named("MULTI") {
                    in_transaction = true;
                    sound_until = command.taken() - command.bytes().len() as u64;
                } else if command.is_named("EXEC") {
                    in_transaction = false;
                }
            }
            _ => {}
        }
        seen += 1;
        if seen % PROGRESS_INTERVAL == 0 {
            progress(reader.taken());
        }
    }
    // The file may end on a command boundary in the middle of a transaction.
    if in_transaction && view.last_ends.is_none() {
        view.last_ends = Some(sound_until);
    }
    view.bytes = reader.taken();
    Ok(view)
}
