//! Ends a client's wait at its `--timeout`, even if the leader agent is in the middle of a step.

use tokio::{
    sync::mpsc,
    time::{Duration, Instant, sleep_until},
};
use tokio_stream::{StreamExt, wrappers::ReceiverStream};
use wire::agentpb::{
    Progress,
    progress::{Kind, Outcome},
};

use crate::{
    progress::{PREPARING, PROGRESS_QUEUE_MAX, ProgressStream},
    requests::Call,
};

/// The leader agent gets this much longer to report the timeout itself, because it knows the cause.
const GRACE: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Copy)]
pub(super) struct TimeLimit {
    timeout: Duration,
    /// A restore must not start after its command has exited and removed the unpacked snapshot.
    cancels: bool,
}

impl TimeLimit {
    /// `None` for a request without an overall limit.
    pub(super) fn of(call: &Call) -> Option<Self> {
        match call {
            Call::Apply(request) if request.timeout_per_step => None,
            // `relay_drain` enforces the limit of a drain.
            Call::MoveLeader(_) | Call::Defragment(_) | Call::Drain(_) => None,
            _ => Some(Self {
                timeout: call.timeout(),
                cancels: matches!(call, Call::Recover(request) if request.restores),
            }),
        }
    }

    /// Passes `lines` on until the limit. Dropping the result earlier interrupts the request.
    pub(super) fn enforce(self, mut lines: ProgressStream) -> ProgressStream {
        let (client, limited) = mpsc::channel(PROGRESS_QUEUE_MAX);
        let started = Instant::now();
        tokio::spawn(async move {
            let (mut last, mut since) = (Progress::default(), started);
            loop {
                let line = tokio::select! {
                    biased;
                    () = client.closed() => return,
                    line = lines.next() => line,
                    () = sleep_until(since + self.timeout + GRACE) => break,
                };
                let Some(line) = line else { return };
                last = line.clone().unwrap_or_default();
                // A preparation ends when it makes no progress.
                if last.code == PREPARING {
                    since = Instant::now();
                }
                if client.send(line).await.is_err() || last.kind() == Kind::End {
                    return;
                }
            }
            drop(client.send(Ok(self.final_line(&last, started.elapsed()))).await);
            drop(client);
            // Keep listening, so that the step is not interrupted.
            while !self.cancels && lines.next().await.is_some() {}
        });
        Box::pin(ReceiverStream::new(limited))
    }

    fn final_line(self, last: &Progress, elapsed: Duration) -> Progress {
        let activity =
            if last.text.is_empty() { String::new() } else { format!(" ({})", last.text) };
        let next = if self.cancels {
            "If `etcd-manager status` shows the restore in progress, it continues. Otherwise check `etcd-manager report`, and repeat the command with a longer --timeout"
        } else {
            "The current step continues in the background; `etcd-manager status` shows the result and what remains"
        };
        Progress {
            kind: Kind::End.into(),
            outcome: Outcome::Failed.into(),
            text: format!("timed out{activity}. {next}"),
            elapsed_ms: base::millis(elapsed),
            goal: last.goal,
            ..Progress::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use wire::agentpb::{RecoverRequest, RestartRequest};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_limit_ends_the_wait_and_cancels_only_a_restore() {
        let restart = RestartRequest { timeout_ms: 1000, ..Default::default() };
        let restore = RecoverRequest { timeout_ms: 1000, restores: true, ..Default::default() };
        for (call, cancels) in [(Call::Restart(restart), false), (Call::Recover(restore), true)] {
            let (leader, lines) = mpsc::channel(1);
            let limited =
                TimeLimit::of(&call).unwrap().enforce(Box::pin(ReceiverStream::new(lines)));
            let received: Vec<Progress> = limited.map(Result::unwrap).collect().await;
            assert_eq!((received[0].outcome(), received[0].elapsed_ms), (Outcome::Failed, 6000));
            tokio::time::sleep(GRACE).await;
            assert_eq!(leader.is_closed(), cancels);
        }
    }
}
