//! The owner thread's main loop. It waits for inputs and ticks, and notifies the host when it
//! exits.

use std::{
    any::Any,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use base::{Clock, limits};
use crossbeam_channel::{Receiver, RecvError, Select, TryRecvError};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;

use super::{Halt, Owner, Step, failover::STEPS_PER_TICK, lending::Slot, start::Wires};
use crate::{
    Config, ConsensusError, Durable, Host, Raft, Status,
    shared::{Input, Shared},
};

/// The maximum number of inputs between two log writes.
const INPUTS_PER_ROUND_MAX: usize = 2048;
/// The capacity of the channel for configuration change results. The apply thread sends one at a
/// time.
const CHANGES_MAX: usize = 16;
const HELD: &str = "only the owner thread empties the slot";

/// Starts the thread.
pub(crate) fn start(
    config: &Config,
    durable: Durable,
    host: impl Host,
) -> Result<(Raft, JoinHandle<()>), ConsensusError> {
    let (inbox, inputs) = crossbeam_channel::bounded(limits::RAFT_INBOX_MAX);
    let (changes, verdicts) = crossbeam_channel::bounded(CHANGES_MAX);
    let shared = Arc::new(Shared::default());
    let (sender, status) = watch::channel(Status::default());
    let wires = Wires { host, shared: Arc::clone(&shared), changes: verdicts, status: sender };
    let owner = Owner::new(config, durable, wires)?;
    let pace = Pace::new(config);
    let slot = Arc::new(Mutex::new(Slot { owner: None, halt: None }));
    let lender = Arc::clone(&slot);
    let thread = thread::Builder::new()
        .name("raft".to_owned())
        .spawn(move || live(owner, &slot, &inputs, pace))
        .map_err(ConsensusError::Thread)?;
    Ok((Raft { inbox, changes, lender, shared, status }, thread))
}

/// When the next tick is due, and whether a single voter may elect itself at once.
struct Pace {
    clock: Arc<dyn Clock>,
    tick: Duration,
    next: Instant,
    /// When the next step of a failover is due, if one is in progress.
    step: Option<Instant>,
    fast_forward: bool,
}

impl Pace {
    fn new(config: &Config) -> Self {
        let clock = Arc::clone(&config.clock);
        let next = clock.now() + config.tick;
        Self {
            clock,
            tick: config.tick,
            next,
            step: None,
            fast_forward: config.fast_forward_election,
        }
    }

    /// Whether a tick is due. Ticks missed during a stall are skipped: the leader's heartbeats are
    /// still in the inbox, so an election would be pointless.
    fn due(&mut self) -> bool {
        let now = self.clock.now();
        if now < self.next {
            return false;
        }
        self.next += self.tick;
        if self.next <= now {
            self.next = now + self.tick;
        }
        true
    }

    /// Whether a step of a failover is due. As with ticks, a stall counts as one step.
    fn step_due(&mut self, is_failing_over: bool) -> bool {
        if !is_failing_over {
            self.step = None;
            return false;
        }
        let now = self.clock.now();
        let is_due = self.step.is_some_and(|step| step <= now);
        if is_due || self.step.is_none() {
            self.step = Some(now + self.tick / STEPS_PER_TICK);
        }
        is_due
    }

    fn deadline(&self) -> Instant {
        self.step.map_or(self.next, |step| step.min(self.next))
    }
}

fn live<H: Host>(owner: Owner<H>, slot: &Mutex<Slot<H>>, inputs: &Receiver<Input>, pace: Pace) {
    let mut slot = slot.lock();
    slot.owner = Some(owner);
    let outcome = catch_unwind(AssertUnwindSafe(|| rounds(&mut slot, inputs, pace)));
    let mut owner = slot.owner.take().expect(HELD);
    let reason = match outcome {
        Ok(Err(Halt::Stopped)) => owner.close(),
        Ok(Err(Halt::Failed(error))) => Err(error),
        Err(panic) => Err(panicked(panic.as_ref())),
    };
    owner.shared.stop();
    if let Err(error) = &reason {
        tracing::error!(error = %base::ErrorChain(error), "raft stopped with an error");
    }
    owner.host.stopped(reason);
}

fn rounds<H: Host>(
    slot: &mut MutexGuard<'_, Slot<H>>,
    inputs: &Receiver<Input>,
    mut pace: Pace,
) -> Step<std::convert::Infallible> {
    let mut owner = slot.owner.as_mut().expect(HELD);
    let mut more = owner.work()?;
    loop {
        if owner.shared.stopping() {
            return Err(Halt::Stopped);
        }
        if pace.fast_forward && !more {
            pace.fast_forward = false;
            owner.campaign_if_alone()?;
        } else {
            let first = next(slot, inputs, more, pace.deadline())?;
            owner = slot.owner.as_mut().expect(HELD);
            let mut count = 0;
            for input in first.into_iter().chain(inputs.try_iter().take(INPUTS_PER_ROUND_MAX)) {
                owner.handle(input)?;
                count += 1;
            }
            owner.shared.remove_inputs(count);
        }
        if pace.due() {
            owner.tick()?;
        }
        if pace.step_due(owner.is_failing_over()) {
            owner.step_failover()?;
        }
        more = owner.work()?;
    }
}

/// Waits for the next input until `deadline`, and lends the owner meanwhile. Does not wait if `more`
/// work is pending.
fn next<H>(
    slot: &mut MutexGuard<'_, Slot<H>>,
    inputs: &Receiver<Input>,
    more: bool,
    deadline: Instant,
) -> Step<Option<Input>> {
    match inputs.try_recv() {
        Ok(input) => Ok(Some(input)),
        Err(TryRecvError::Disconnected) => Err(Halt::Stopped),
        Err(TryRecvError::Empty) if more => Ok(None),
        Err(TryRecvError::Empty) => {
            // A selection sleeps at once. `recv` first spins and yields, which wastes CPU time.
            let mut select = Select::new();
            select.recv(inputs);
            let received = MutexGuard::unlocked(slot, || {
                select.select_deadline(deadline).ok().map(|ready| ready.recv(inputs)).transpose()
            });
            slot.halt.take().map_or(Ok(()), Err)?;
            received.map_err(|RecvError| Halt::Stopped)
        }
    }
}

pub(super) fn panicked(panic: &(dyn Any + Send)) -> ConsensusError {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    let text = text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("no text");
    ConsensusError::Panicked(text.to_owned())
}
