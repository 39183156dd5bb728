//! The `ringfort` program: reads the command line, then runs a node until it is told to stop.

// They panic if the output cannot be written; `cli::print` does not.
#![deny(clippy::print_stdout, clippy::print_stderr)]

mod allocator;

use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::Arc;

use ringfort::cli::check::Checkup;
use ringfort::cli::print::complain;
use ringfort::cli::{self, CliAction, CliError};
use ringfort::commands::CommandNames;
use ringfort::daemon::{self, preflight, AnyError, StopSignals};
use ringfort::node::os::{background, process};
use ringfort::settings::{find, Id, Settings};
use tokio::signal::unix::{signal, SignalKind};

const EXIT_FAILURE: u8 = 1;
/// The cluster rejects this node permanently, so a process manager should not restart it.
const EXIT_REJECTED: u8 = 3;

fn main() -> ExitCode {
    let action = cli::parse(
        std::env::args_os(),
        std::env::vars_os(),
        option_env!("BUILD_COMMIT"),
    );
    process::hide_arguments(|name| {
        ["a", "password"].contains(&name) || find(name).is_some_and(|row| row.kind.is_secret())
    });
    let settings = match action {
        Ok(CliAction::Serve(settings)) => match check_renamed_commands(&settings) {
            None => settings,
            Some(mistake) => return fail(mistake, CliError::EXIT_CODE as u8),
        },
        Ok(CliAction::Check(found)) => return check(*found),
        Ok(CliAction::Demo(demo)) => return run_demo(&demo),
        Ok(CliAction::Certify(order)) => return certify(&order),
        Ok(CliAction::Import(order)) => return ExitCode::from(cli::import::run(&order)),
        Ok(CliAction::Restore(order)) => return ExitCode::from(cli::restore::run(&order)),
        Ok(CliAction::Operate(operation)) => return ExitCode::from(cli::operator::run(&operation)),
        Ok(CliAction::Print(text)) => return print(&text),
        Err(error) => {
            complain(error.message());
            return ExitCode::from(CliError::EXIT_CODE as u8);
        }
    };
    match serve(daemon::beside_a_store(*settings)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            tracing::error!("{error}");
            match daemon::is_rejection(&error) {
                true => fail(error, EXIT_REJECTED),
                false => fail(error, EXIT_FAILURE),
            }
        }
    }
}

/// Sets up the process, and runs a node in it.
fn serve(settings: Settings) -> Result<(), AnyError> {
    process::end_with_any_panic();
    process::ignore_signals();
    process::adopt_processes();
    allocator::introduce();
    let (startup, level) = (settings.startup(), settings.live().log_level);
    let logs = cli::logging::start(startup.log_format, level, &startup.log_file)?;
    background::start_freeing_thread();
    daemon::serve(&Arc::new(settings), logs, None)
}

fn fail(error: impl std::fmt::Display, code: u8) -> ExitCode {
    complain(format_args!("ringfort: {error}"));
    ExitCode::from(code)
}

fn print(text: &str) -> ExitCode {
    match cli::print::print(text) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => fail(format!("cannot write the output: {error}"), EXIT_FAILURE),
    }
}

fn certify(order: &cli::cert::CertOrder) -> ExitCode {
    match order.carry_out() {
        Ok(text) => print(&text),
        Err(error) => fail(error, EXIT_FAILURE),
    }
}

/// Validates `rename-command`. The settings crate does not know the command table.
fn check_renamed_commands(settings: &Settings) -> Option<String> {
    let names = CommandNames::new(&settings.startup().renamed_commands);
    let origin = settings.origin(Id::RenameCommand)?;
    names.err().map(|reason| format!("{origin}: {reason}"))
}

/// `config check`: prints the settings, or their errors.
fn check(mut found: Checkup) -> ExitCode {
    found.settings = daemon::beside_a_store(found.settings);
    for remark in found.settings.remarks() {
        complain(format_args!("ringfort: {remark}"));
    }
    let mut mistakes = found.mistakes;
    mistakes.extend(check_renamed_commands(&found.settings));
    if mistakes.is_empty() {
        let preflight = preflight::run(&found.settings);
        for warning in preflight.warnings {
            complain(format_args!("ringfort: {warning}"));
        }
        mistakes = preflight.errors;
    }
    if mistakes.is_empty() {
        return print(&found.settings.listing());
    }
    for mistake in mistakes {
        complain(format_args!("ringfort: {mistake}"));
    }
    ExitCode::from(EXIT_FAILURE)
}

/// Runs a local demo cluster until Ctrl-C.
fn run_demo(demo: &cli::demo::Demo) -> ExitCode {
    let stopped = Arc::new(AtomicBool::new(false));
    let restart = Arc::new(AtomicBool::new(false));
    let (stop_flag, restart_flag) = (stopped.clone(), restart.clone());
    // The child nodes do not exit on a terminal hangup by themselves.
    let ends_with_terminal = !process::ignores_hangup();
    let watch = std::thread::spawn(move || -> std::io::Result<()> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        runtime.block_on(async {
            let mut hangup = match ends_with_terminal {
                true => Some(signal(SignalKind::hangup())?),
                false => None,
            };
            let mut stop = StopSignals::catch()?;
            let mut user = signal(SignalKind::user_defined1())?;
            loop {
                tokio::select! {
                    () = stop.caught() => break,
                    Some(_) = async { hangup.as_mut()?.recv().await } => break,
                    _ = user.recv() => restart_flag.store(true, Relaxed),
                }
            }
            stop_flag.store(true, Relaxed);
            Ok(())
        })
    });
    let signals = cli::demo::DemoSignals {
        stop: &|| stopped.load(Relaxed),
        restart: &|| restart.swap(false, Relaxed),
    };
    let program = std::env::current_exe();
    let done = program
        .map_err(AnyError::from)
        .and_then(|program| cli::demo::run(demo, &program, &signals));
    drop(watch);
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => fail(error, EXIT_FAILURE),
    }
}
