//! Owns the terminal while `top` runs. Restores it on every return, on a signal, on a panic in any
//! thread, and while the process is suspended.

use std::{
    io::{self, BufWriter, IsTerminal as _, Stdout},
    mem::ManuallyDrop,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use futures::future::select_all;
use nix::{
    sys::{
        signal::{SigSet, Signal, killpg, raise},
        signalfd::{SfdFlags, SignalFd},
    },
    unistd::{getpgrp, tcgetpgrp},
};
use ratatui::{
    Frame, Terminal,
    backend::CrosstermBackend,
    crossterm::{
        cursor::Show,
        event::{self, Event, KeyEvent},
        execute,
        terminal::{EnterAlternateScreen, LeaveAlternateScreen, disable_raw_mode, enable_raw_mode},
    },
};
use tokio::{
    signal::unix::{self, SignalKind},
    sync::mpsc,
};

/// The time between frames without input. Only changed cells are sent to the terminal.
const TICK: Duration = Duration::from_millis(250);
const EVENTS_MAX: usize = 64;

#[derive(Debug)]
pub(super) enum Input {
    Key(KeyEvent),
    /// Time has passed or the size has changed.
    Tick,
    /// A signal has arrived or the terminal is gone.
    Quit,
}

#[derive(Debug)]
pub(super) struct Screen {
    /// Never dropped: its destructor panics if the terminal has hung up.
    terminal: ManuallyDrop<Terminal<CrosstermBackend<BufWriter<Stdout>>>>,
    modes: Arc<Modes>,
    events: mpsc::Receiver<Event>,
    quits: Vec<unix::Signal>,
    continues: unix::Signal,
    stops: SignalFd,
}

/// The state that the panic hook shares with the screen.
#[derive(Debug, Default)]
struct Modes {
    /// Whether raw mode and the alternate screen are on.
    are_set: AtomicBool,
    has_panicked: AtomicBool,
}

pub(super) fn is_usable() -> bool {
    let is_dumb = std::env::var_os("TERM").is_some_and(|name| name == "dumb");
    io::stdin().is_terminal() && io::stdout().is_terminal() && !is_dumb
}

/// Blocks SIGTSTP so that the terminal can be restored first. Threads inherit the mask, so call this
/// before starting any. A handler would replace the default action, which [`Screen::stop`] needs.
pub(super) fn block_stop_signal() -> io::Result<SignalFd> {
    let signals = SigSet::from(Signal::SIGTSTP);
    signals.thread_block()?;
    Ok(SignalFd::with_flags(&signals, SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC)?)
}

impl Screen {
    /// The first [`Screen::draw`] switches the terminal's modes.
    pub(super) fn start(stops: SignalFd) -> io::Result<Self> {
        let quits = [Signal::SIGINT, Signal::SIGTERM, Signal::SIGHUP, Signal::SIGQUIT];
        let listen = |signal: Signal| unix::signal(SignalKind::from_raw(signal as i32));
        let modes = Arc::new(Modes::default());
        let (shared, report) = (modes.clone(), std::panic::take_hook());
        std::panic::set_hook(Box::new(move |panic| {
            shared.has_panicked.store(true, Ordering::SeqCst);
            shared.restore();
            report(panic);
        }));
        let backend = CrosstermBackend::new(BufWriter::new(io::stdout()));
        Ok(Self {
            terminal: ManuallyDrop::new(Terminal::new(backend)?),
            modes,
            events: read_events()?,
            quits: quits.into_iter().map(listen).collect::<io::Result<_>>()?,
            continues: listen(Signal::SIGCONT)?,
            stops,
        })
    }

    /// Draws a frame, unless the shell has moved the process to the background.
    pub(super) fn draw(&mut self, render: impl FnOnce(&mut Frame<'_>)) -> io::Result<()> {
        if self.modes.has_panicked.load(Ordering::SeqCst) {
            return Err(io::Error::other("top has stopped because of an internal error"));
        }
        if is_in_background() {
            return Ok(());
        }
        if !self.modes.are_set.swap(true, Ordering::SeqCst) {
            enable_raw_mode()?;
            execute!(io::stdout(), EnterAlternateScreen)?;
            self.repaint()?;
        }
        self.terminal.draw(render).map(drop)
    }

    /// Makes the next frame overwrite the whole screen.
    pub(super) fn repaint(&mut self) -> io::Result<()> {
        // Unlike `clear`, this does not wait for the terminal to report its cursor position.
        let size = self.terminal.size()?;
        self.terminal.resize(size.into())
    }

    pub(super) async fn next(&mut self) -> io::Result<Input> {
        if self.stops.read_signal()?.is_some() {
            raise(Signal::SIGTSTP)?;
            self.stop()?;
        }
        let quit = select_all(self.quits.iter_mut().map(|signal| Box::pin(signal.recv())));
        Ok(tokio::select! {
            biased;
            _ = quit => Input::Quit,
            _ = self.continues.recv() => {
                // After SIGSTOP, the shell has changed the modes and written to the screen.
                if !is_in_background() {
                    self.modes.restore();
                }
                Input::Tick
            }
            event = self.events.recv() => match event {
                Some(Event::Key(key)) => Input::Key(key),
                Some(_) => Input::Tick,
                None => Input::Quit,
            },
            () = tokio::time::sleep(TICK) => Input::Tick,
        })
    }

    /// Does for Ctrl-Z what the terminal does outside raw mode. Returns after the job is continued.
    pub(super) fn suspend(&self) -> io::Result<()> {
        // A parent such as a shell script stops at once, and the shell then takes the terminal.
        self.modes.restore();
        killpg(getpgrp(), Signal::SIGTSTP)?;
        self.stop()
    }

    /// Lets the pending SIGTSTP take effect. The kernel discards it if no shell could continue the
    /// process, as under `ssh -t HOST etcd-manager top`.
    fn stop(&self) -> io::Result<()> {
        self.modes.restore();
        let signals = SigSet::from(Signal::SIGTSTP);
        signals.thread_unblock()?;
        Ok(signals.thread_block()?)
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        self.modes.restore();
    }
}

impl Modes {
    /// Ignores errors, because the terminal may have hung up.
    fn restore(&self) {
        if self.are_set.swap(false, Ordering::SeqCst) {
            drop(execute!(io::stdout(), LeaveAlternateScreen, Show));
            drop(disable_raw_mode());
        }
    }
}

fn is_in_background() -> bool {
    tcgetpgrp(io::stdin()).is_ok_and(|foreground| foreground != getpgrp())
}

/// Reads keys on a thread that exits with the screen or the process. Crossterm blocks while it
/// waits, and does not return from a terminal that has hung up.
fn read_events() -> io::Result<mpsc::Receiver<Event>> {
    let (sender, events) = mpsc::channel(EVENTS_MAX);
    std::thread::Builder::new().name("keys".to_owned()).spawn(move || {
        while let Ok(event) = event::read()
            && sender.blocking_send(event).is_ok()
        {}
    })?;
    Ok(events)
}
