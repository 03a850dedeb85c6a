//! The standard streams, password prompts, progress bars and signals.

use std::{
    fmt::Display,
    io::{self, Read, Write},
    time::Duration,
};

use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use nix::sys::termios::{self, LocalFlags, SetArg, SpecialCharacterIndices};
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::failure::Failure;

/// The statuses that a shell reports for a process that these signals killed.
const SIGINT_STATUS: u8 = 130;
const SIGPIPE_STATUS: u8 = 141;
const CONTROL_C: u8 = 3;

pub(crate) fn write(bytes: &[u8]) -> Result<(), Failure> {
    let mut output = io::stdout().lock();
    output.write_all(bytes).and_then(|()| output.flush()).map_err(|error| match error.kind() {
        io::ErrorKind::BrokenPipe => Failure::silent(SIGPIPE_STATUS),
        _ => Failure::failed(format!("cannot write to standard output: {error}")),
    })
}

pub(crate) fn line(text: impl Display) -> Result<(), Failure> {
    write(format!("{text}\n").as_bytes())
}

/// Prints a line to standard error. If that is closed, there is nowhere to report it.
pub(crate) fn warn(text: impl Display) {
    drop(writeln!(io::stderr().lock(), "{text}"));
}

/// Reads a value that the command line does not have from standard input. `None` if it is empty.
pub(crate) fn read_value() -> Result<Option<Vec<u8>>, Failure> {
    let mut value = Vec::new();
    io::stdin().lock().read_to_end(&mut value).map_err(|error| unreadable(&error))?;
    Ok(Some(value).filter(|value| !value.is_empty()))
}

pub(crate) fn unreadable(error: &io::Error) -> Failure {
    Failure::failed(format!("cannot read standard input: {error}"))
}

/// Reads one line of standard input. A terminal shows `prompt`, and does not echo the line.
pub(crate) fn password(prompt: &str) -> Result<String, Failure> {
    let input = io::stdin();
    let original = termios::tcgetattr(&input).ok();
    if let Some(mut hidden) = original.clone() {
        // Ctrl-C ends the line instead of the process, so that echo is always turned on again.
        hidden.local_flags.remove(LocalFlags::ECHO | LocalFlags::ISIG);
        hidden.control_chars[SpecialCharacterIndices::VEOL as usize] = CONTROL_C;
        termios::tcsetattr(&input, SetArg::TCSANOW, &hidden)
            .map_err(|error| Failure::failed(format!("cannot hide the password: {error}")))?;
        drop(write!(io::stderr().lock(), "{prompt}"));
    }
    let typed = read_password(input.lock());
    if let Some(original) = original {
        termios::tcsetattr(&input, SetArg::TCSANOW, &original)
            .map_err(|error| Failure::failed(format!("cannot restore the terminal: {error}")))?;
        warn("");
    }
    typed
}

fn read_password(input: impl io::BufRead) -> Result<String, Failure> {
    let mut typed = Vec::new();
    for byte in input.bytes() {
        match byte.map_err(|error| unreadable(&error))? {
            b'\n' => break,
            CONTROL_C => return Err(Failure::silent(SIGINT_STATUS)),
            byte => typed.push(byte),
        }
    }
    let typed = String::from_utf8(typed);
    let typed = typed.map_err(|_error| Failure::arguments("the password is not valid UTF-8"))?;
    Ok(typed.trim_end_matches('\r').to_owned())
}

/// A line on standard error in indicatif's `template`. It is drawn only on a terminal, and
/// disappears when it is dropped.
pub(crate) fn progress(template: &str, length: u64) -> ProgressBar {
    let style = ProgressStyle::with_template(template).expect("the template is a constant");
    let bar = ProgressBar::new(length).with_style(style).with_finish(ProgressFinish::AndClear);
    if !bar.is_hidden() {
        bar.enable_steady_tick(Duration::from_millis(200));
    }
    bar
}

/// Runs `work`, and treats SIGINT as its successful end. SIGTERM still kills the process.
pub(crate) async fn until_control_c(
    work: impl Future<Output = Result<(), Failure>>,
) -> Result<(), Failure> {
    let mut interrupt = catch(SignalKind::interrupt())?;
    tokio::select! {
        result = work => result,
        _ = interrupt.recv() => Ok(()),
    }
}

fn catch(kind: SignalKind) -> Result<Signal, Failure> {
    signal(kind).map_err(|error| Failure::failed(format!("cannot catch signals: {error}")))
}

/// SIGINT and SIGTERM. Once this exists, they no longer end the process.
pub(crate) struct Interrupts([Signal; 2]);

impl Interrupts {
    pub(crate) fn catch() -> Result<Self, Failure> {
        Ok(Self([catch(SignalKind::interrupt())?, catch(SignalKind::terminate())?]))
    }

    pub(crate) async fn next(&mut self) {
        let [interrupt, terminate] = &mut self.0;
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
    }
}
