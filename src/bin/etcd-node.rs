//! `etcd-node`: an etcd member, and the offline commands `inspect`, `image`, `v2-keys`, `restore`,
//! `convert` and `export`. A member exits as etcd does: by the signal that it received, with status 0 if it was removed, and with
//! status 1 if it failed.

use std::{
    ffi::OsStr,
    io::{self, Write},
    path::PathBuf,
    process::ExitCode,
    sync::Arc,
};

use base::SystemClock;
use datadir::{
    Layout, image,
    inspect::{self, command},
    v2_keys,
};
use node::{
    config::{self, Command, Config},
    convert, logging, restore,
    run::{self, Ended, Signals},
};

fn main() -> ExitCode {
    node::allocator::share_one_arena();
    let arguments: Vec<String> =
        std::env::args_os().skip(1).map(|argument| text(&argument)).collect();
    if let Some((word, rest)) = arguments.split_first() {
        match word.as_str() {
            "inspect" => return finish(&command::run(rest)),
            "image" => return finish(&image::command::run(rest)),
            "v2-keys" => return finish(&v2_keys::command::run(rest)),
            "restore" => return finish(&restore::command::run(rest)),
            "convert" => return finish(&convert::run(convert::Command::Convert, rest)),
            "export" => return finish(&convert::run(convert::Command::Export, rest)),
            _ => {}
        }
    }
    let environment: Vec<(String, String)> =
        std::env::vars_os().map(|(name, value)| (text(&name), text(&value))).collect();
    match config::load(&arguments, &environment) {
        Ok(Command::Run { config, notes }) => run_member(&config, &notes),
        Ok(Command::Help) => print(&config::help()),
        Ok(Command::Version(selected)) => print(&config::version(selected)),
        Err(refusal) => {
            print_error(&format!("{refusal}\nSee 'etcd-node --help'."));
            ExitCode::from(refusal.exit)
        }
    }
}

/// Prints the output of an offline command and returns its exit status.
fn finish(outcome: &command::Outcome) -> ExitCode {
    if !outcome.err.is_empty() {
        print_error(&outcome.err);
    }
    match print(&outcome.out) {
        ExitCode::SUCCESS => ExitCode::from(outcome.exit),
        failed => failed,
    }
}

fn run_member(config: &Config, notes: &[String]) -> ExitCode {
    if let Err(error) = logging::init(&config.log, Arc::new(SystemClock)) {
        print_error(&base::ErrorChain(&error).to_string());
        return ExitCode::FAILURE;
    }
    abort_on_panic(Layout::new(&config.data_dir, &config.wal_dir).reading_note());
    let signals = match Signals::block() {
        Ok(signals) => signals,
        Err(error) => {
            print_error(&format!("cannot wait for signals: {error}"));
            return ExitCode::FAILURE;
        }
    };
    match run::run(config, notes, &signals) {
        Ok(Ended::Signal(signal)) => {
            signals.end_by(signal);
            ExitCode::SUCCESS
        }
        Ok(Ended::Removed) => ExitCode::SUCCESS,
        Ok(Ended::Failed(reason)) => {
            print_error(&reason);
            ExitCode::FAILURE
        }
        Err(error) => {
            print_error(&run::describe(&error));
            ExitCode::from(error.exit())
        }
    }
}

/// Makes any panic abort the process, because the member's state may be inconsistent. The next
/// start recovers acknowledged writes from the WAL.
fn abort_on_panic(reading: PathBuf) {
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        if inspect::is_inspecting() {
            return;
        }
        print(panic);
        if reading.exists() {
            print_error(
                "the key space cannot be read; the next start will check it and, if it is damaged, copy it from another member",
            );
        }
        std::process::abort();
    }));
}

fn text(text: &OsStr) -> String {
    text.to_string_lossy().into_owned()
}

fn print(text: &str) -> ExitCode {
    match io::stdout().lock().write_all(text.as_bytes()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(_) => ExitCode::FAILURE,
    }
}

/// Prints a final error as plain text, for readers who do not parse the JSON log.
fn print_error(text: &str) {
    // If standard error is closed, there is nowhere to report that.
    drop(writeln!(io::stderr().lock(), "etcd-node: {text}"));
}
