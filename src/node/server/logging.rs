//! Logs one JSON object per line with the keys of etcd's zap logger, so that tools for etcd's log
//! work unchanged. `--log-format=console` selects zap's columns instead.

mod journal;
mod line;
mod rotation;

use std::{
    fs::{File, OpenOptions},
    io::{self, Write},
    path::PathBuf,
    sync::Arc,
};

use base::Clock;
use parking_lot::Mutex;
use tracing::{Event, Level, Subscriber, level_filters::LevelFilter};
use tracing_subscriber::{
    Layer, filter::Targets, layer::Context, layer::SubscriberExt, util::SubscriberInitExt,
};

use self::{journal::Journal, line::Line, rotation::RotatedFile};
use crate::config::LogConfig;

/// Why logging could not be set up.
#[derive(Debug, thiserror::Error)]
pub enum LoggingError {
    /// A file of `--log-outputs` cannot be opened.
    #[error("cannot open the log file {}", path.display())]
    Open {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    /// The output is `systemd/journal`, but journald is not listening.
    #[error("cannot reach journald at {}", journal::SOCKET)]
    Journal(#[source] io::Error),
    /// The process already has a global subscriber.
    #[error("cannot set up logging")]
    Taken(#[source] tracing_subscriber::util::TryInitError),
}

/// Installs the global logger.
///
/// # Errors
/// See [`LoggingError`].
pub fn init(config: &LogConfig, clock: Arc<dyn Clock>) -> Result<(), LoggingError> {
    let outputs = config.outputs.iter().map(|output| Output::open(output, config, &clock));
    let outputs: Vec<Output> = outputs.collect::<Result<_, _>>()?;
    let level = level(&config.level);
    // Messages from dependencies below the warning level are of no use to an operator.
    let libraries = level.min(LevelFilter::WARN);
    let ours = [
        "node",
        "port",
        "peer",
        "datadir",
        "consensus",
        "wal",
        "backend",
        "bolt",
        "state",
        "disk",
        "etcd_node",
    ];
    let filter = Targets::new()
        .with_default(libraries)
        .with_targets(ours.into_iter().map(|target| (target, level)));
    let layer = Lines { outputs: Mutex::new(outputs), is_console: config.is_console, clock };
    tracing_subscriber::registry()
        .with(layer.with_filter(filter))
        .try_init()
        .map_err(LoggingError::Taken)
}

fn level(name: &str) -> LevelFilter {
    match name {
        "debug" => LevelFilter::DEBUG,
        "warn" => LevelFilter::WARN,
        "error" | "dpanic" | "panic" | "fatal" => LevelFilter::ERROR,
        _ => LevelFilter::INFO,
    }
}

/// A destination for log lines.
#[derive(Debug)]
enum Output {
    Stderr,
    Stdout,
    File(File),
    Rotated(RotatedFile),
    Journal(Journal),
}

impl Output {
    fn open(name: &str, config: &LogConfig, clock: &Arc<dyn Clock>) -> Result<Self, LoggingError> {
        let failed = |source| LoggingError::Open { path: PathBuf::from(name), source };
        match name {
            "default" | "stderr" => Ok(Self::Stderr),
            "stdout" => Ok(Self::Stdout),
            "systemd/journal" => {
                let journal = Journal::open(journal::SOCKET.as_ref());
                journal.map(Self::Journal).map_err(LoggingError::Journal)
            }
            path => {
                if let Some(rotation) = &config.rotation {
                    let file = RotatedFile::open(path.as_ref(), rotation, Arc::clone(clock));
                    return file.map(Self::Rotated).map_err(failed);
                }
                let file = OpenOptions::new().create(true).append(true).open(path);
                file.map(Self::File).map_err(failed)
            }
        }
    }

    fn write(&mut self, level: Level, file: &str, line: &[u8]) -> io::Result<()> {
        match self {
            Self::Journal(journal) => journal.write(level, file, line),
            Self::Stderr => io::stderr().lock().write_all(line),
            Self::Stdout => io::stdout().lock().write_all(line),
            Self::File(output) => output.write_all(line),
            Self::Rotated(output) => output.write(line),
        }
    }
}

/// Writes each event as a line to all outputs.
#[derive(Debug)]
struct Lines {
    outputs: Mutex<Vec<Output>>,
    is_console: bool,
    clock: Arc<dyn Clock>,
}

impl<S: Subscriber> Layer<S> for Lines {
    fn on_event(&self, event: &Event<'_>, _context: Context<'_, S>) {
        let metadata = event.metadata();
        let mut line = Line::begin(level_name(*metadata.level()), self.clock.wall());
        if let (Some(file), Some(number)) = (metadata.file(), metadata.line()) {
            line.caller(file, number);
        }
        event.record(&mut line);
        let line = if self.is_console { line.columns() } else { line.json() };
        let source = metadata.file().unwrap_or_default();
        for output in self.outputs.lock().iter_mut() {
            // A failed write must not stop the member, and there is nowhere to report it.
            drop(output.write(*metadata.level(), source, line.as_bytes()));
        }
    }
}

const fn level_name(level: Level) -> &'static str {
    match level {
        Level::ERROR => "error",
        Level::WARN => "warn",
        Level::INFO => "info",
        Level::DEBUG | Level::TRACE => "debug",
    }
}
