//! Repeats a step's line where there is no live line, so that a long step does not look hung.

use std::{
    sync::mpsc::{self, RecvTimeoutError, Sender},
    thread::{self, JoinHandle},
    time::Duration,
};

/// The longest time without output during a step.
pub(super) const SILENCE_MAX: Duration = Duration::from_secs(10);

/// Prints on its own thread, because the step may block. Nothing is printed after the drop.
#[derive(Debug)]
pub(super) struct Reminder(Option<(Sender<()>, JoinHandle<()>)>);

impl Reminder {
    pub(super) fn start(interval: Duration, print: impl Fn() + Send + 'static) -> Self {
        let (running, stopped) = mpsc::channel();
        let thread = thread::Builder::new().spawn(move || {
            while stopped.recv_timeout(interval) == Err(RecvTimeoutError::Timeout) {
                print();
            }
        });
        Self(thread.ok().map(|thread| (running, thread)))
    }
}

impl Drop for Reminder {
    fn drop(&mut self) {
        if let Some((running, thread)) = self.0.take() {
            drop(running);
            drop(thread.join());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reminder_repeats_until_it_is_dropped() {
        let (line, lines) = mpsc::channel();
        let reminder = Reminder::start(Duration::from_millis(1), move || line.send(()).unwrap());
        assert_eq!(lines.iter().take(2).count(), 2);
        drop(reminder);
        lines.try_iter().for_each(drop);
        assert_eq!(lines.try_recv(), Err(mpsc::TryRecvError::Disconnected));
    }
}
