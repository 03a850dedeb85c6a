//! Handles the exit of a node or its shim: classifies the exit, schedules the restart and carries it out after the backoff.

use std::{path::Path, time::Duration};

use nix::{
    sys::wait::{WaitPidFlag, waitpid},
    unistd::Pid,
};

use crate::{
    compat,
    exits::{Cause, ExitAction},
    process::port_owner,
    record::{ExitRecord, Record, RunRecord, ShimConfig, StopRecord},
    restarts::{Decision, End},
    state::{EndSeen, Phase},
    supervisor::{Live, Task},
};

/// Interval between checks for a data directory that is missing.
const DATA_POLL: Duration = Duration::from_secs(1);

impl Task {
    pub(super) async fn on_pause_over(&mut self) {
        let Live::Pausing { config, .. } = std::mem::replace(&mut self.live, Live::Idle) else {
            return;
        };
        // The policy is asked afterwards, because an inspection can take long.
        let guard = self.context.start_lock.for_start().await;
        // Checked first, so that data which appears between the two checks is not missed.
        let is_data_missing = self.context.policy.is_data_missing(&config);
        match self.context.policy.restart_config(&config) {
            // The start that was being retried is no longer wanted.
            Ok(_) if !self.context.policy.is_desired(&self.node) => self.set_phase(Phase::Stopped),
            Ok(config) => {
                let is_counted = !std::mem::take(&mut self.follows_shutdown);
                self.publish.send_modify(|state| state.restarts += u64::from(is_counted));
                if let Err(error) = self.launch(config, guard).await {
                    tracing::warn!(node = self.node, "cannot restart the node: {error}");
                }
            }
            Err(reason) => {
                let is_reported = matches!(self.publish.borrow().phase, Phase::Held);
                if !(is_data_missing && is_reported) {
                    self.event(compat::restart_refused_event(&reason.to_string()));
                    self.publish.send_modify(|state| {
                        state.phase = Phase::Held;
                        state.obstacle = Some(reason.to_string());
                    });
                }
                if is_data_missing {
                    let until = tokio::time::Instant::now() + DATA_POLL;
                    self.live = Live::Pausing { until, config };
                }
            }
        }
    }

    /// Handles the shim's exit. The node has exited too, unless the shim was killed.
    pub(super) async fn on_shim_end(&mut self) {
        let Live::Watching { run, .. } = std::mem::replace(&mut self.live, Live::Idle) else {
            return;
        };
        if self.shim.is_none() {
            // The shim may still be a child, spawned before this agent re-executed itself.
            let _reaped = waitpid(Pid::from_raw(run.shim.pid), Some(WaitPidFlag::WNOHANG));
        }
        self.reap();
        match self.dir.exit(&*self.context.disk) {
            Record::Known(exit) if exit.run == run.run => self.on_node_end(&exit),
            _ if run.process.is_alive().unwrap_or(true) => {
                self.event(format!("shim process {} was killed; starting a new one", run.shim.pid));
                self.take_over(*run).await;
            }
            _ => self.on_node_end(&self.unseen_end(&run)),
        }
    }

    /// Publishes an exit and schedules the restart, if one is due.
    pub(super) fn on_node_end(&mut self, exit: &ExitRecord) {
        let mut observed = EndSeen::of(exit);
        let port = exit.facts().port_refused();
        if let Some(owner) = port.and_then(|port| Some((port, port_owner(port)?))) {
            // The node's last message only repeats this.
            observed.text = format!("port {} is in use by {}", owner.0, owner.1);
        }
        let text = observed.text.clone();
        let requested =
            !self.stop_answers.is_empty() || !self.context.policy.is_desired(&self.node);
        let (live, phase, then) = if requested {
            (Live::Idle, Phase::Stopped, String::new())
        } else if observed.cause == Cause::Stopped {
            // Something else signalled the shim, usually a system shutdown.
            self.decide(ExitAction::Retry, exit)
        } else {
            self.decide(observed.action, exit)
        };
        self.live = live;
        self.publish.send_modify(|state| {
            state.phase = phase;
            state.note_exit(observed);
            state.obstacle = None;
        });
        for answer in self.stop_answers.drain(..) {
            answer.send(Ok(())).unwrap_or_default();
        }
        if exit.run > self.journaled_end {
            self.journaled_end = exit.run;
            self.event_of(compat::exit_event(&format!("{text}{then}")), Some(exit.run));
        }
    }

    /// Schedules another attempt after a start that failed before spawning the node.
    pub(super) fn retry_later(&mut self, config: ShimConfig, phase: Phase, obstacle: String) {
        let after = match self.next_pause(ExitAction::Retry, Duration::ZERO) {
            Decision::Restart { after } | Decision::CrashLoop { after, .. } => after,
            Decision::StayDown => return,
        };
        let until = tokio::time::Instant::now() + after;
        self.live = Live::Pausing { until, config: Box::new(config) };
        self.publish.send_modify(|state| {
            state.phase = phase;
            state.obstacle = Some(obstacle);
            // This attempt does not count as a restart.
            state.restarts = state.restarts.saturating_sub(1);
        });
    }

    fn next_pause(&mut self, action: ExitAction, lasted: Duration) -> Decision {
        let end = End {
            action,
            lasted,
            at: self.context.clock.now().saturating_duration_since(self.origin),
            random: rand::random(),
        };
        self.history.decide(&self.context.policy.limits(), end)
    }

    fn decide(&mut self, action: ExitAction, exit: &ExitRecord) -> (Live, Phase, String) {
        let (after, crash_loop) = match self.next_pause(action, exit.lasted()) {
            Decision::StayDown => return (Live::Idle, Phase::Held, "; not restarting".to_owned()),
            Decision::Restart { after } => (after, false),
            Decision::CrashLoop { after, .. } => (after, true),
        };
        let Record::Known(config) = self.dir.read_config(&*self.context.disk) else {
            let reason = "cannot read the configuration of the node's last start".to_owned();
            let then = format!("; {reason}");
            return (Live::unknown(), Phase::Unknown { reason }, then);
        };
        let phase = Phase::BackingOff { launch: config.launch.clone(), crash_loop };
        let until = tokio::time::Instant::now() + after;
        let looping = if crash_loop { "; crash loop" } else { "" };
        let then = format!("{looping}; restarting in {after:.1?}");
        (Live::Pausing { until, config: Box::new(config) }, phase, then)
    }

    /// Synthesises the exit record that the shim could not write, usually because the disk was
    /// full.
    pub(super) fn unseen_end(&self, run: &RunRecord) -> ExitRecord {
        let free = |path: &Path| self.context.disk.free_bytes(path).ok();
        ExitRecord {
            run: run.run,
            code: None,
            signal: None,
            spawn_error: None,
            stop: StopRecord::NotAsked,
            oom_counter_rose: false,
            free_bytes: [free(&run.data_dir), free(self.dir.root())].into_iter().flatten().min(),
            lasted_ms: 0,
            ended_at_ms: base::unix_ms(self.context.clock.wall()),
            tail: Vec::new(),
        }
    }
}
