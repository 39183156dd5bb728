//! `config check`: runs the checks of a start without starting a node. Creates and changes nothing.

use std::fs::OpenOptions;
use std::io;
use std::path::Path;

use ringfort_control_plane::configured_users;
use ringfort_node::recovery::{check_writable_directory, inspect_directory};
use ringfort_settings::{Settings, Startup};

use crate::first_load::FirstLoad;
use crate::{durability_change, ports, start};

#[derive(Default)]
pub struct Preflight {
    /// Reasons for which a node would not start.
    pub errors: Vec<String>,
    pub warnings: Vec<String>,
}

/// Checks everything that the settings refer to: files, directories, addresses and limits.
pub fn run(settings: &Settings) -> Preflight {
    let startup = settings.startup();
    let mut found = Preflight {
        errors: ports::mistakes(startup),
        ..Preflight::default()
    };
    ports::probe(startup, &mut found);
    let results = [
        configured_users(settings).map(drop),
        check_log_file(startup),
        start::fit_clients(settings).map_err(|error| error.to_string()),
        check_data(startup),
    ];
    let errors = results.into_iter().filter_map(Result::err);
    found.errors.extend(errors);
    if durability_change::would_empty_a_store(startup) {
        let dir = startup.dir.display();
        found.warnings.push(format!(
            "{dir} belongs to a store: a node with durability none starts there only if it has no keys"
        ));
    }
    found
}

fn check_log_file(startup: &Startup) -> Result<(), String> {
    let path = Path::new(&startup.log_file);
    let checked = match path.metadata() {
        _ if startup.log_file.is_empty() => Ok(()),
        // Opening a pipe would wait for its reader.
        Ok(about) if !about.is_file() && !about.is_dir() => Ok(()),
        Ok(_) => OpenOptions::new().append(true).open(path).map(drop),
        Err(_) => check_creatable(path),
    };
    checked.map_err(|error| format!("logfile: {}: {error}", path.display()))
}

/// Checks that the file's directory exists and is writable.
pub fn check_creatable(path: &Path) -> io::Result<()> {
    check_writable_directory(path.parent().unwrap_or(path))
}

fn check_data(startup: &Startup) -> Result<(), String> {
    let has_run = inspect_directory(startup).map_err(|error| error.to_string())?;
    let load = FirstLoad::plan(startup, !has_run);
    load.map(drop).map_err(|error| error.to_string())
}
