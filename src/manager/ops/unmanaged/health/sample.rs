//! Scrapes each member's metrics twice, so that a long healthy past does not hide the present.

use std::time::Duration;

use agent::doctor::metrics::Metrics;
use futures::future::join_all;
use plan::known_faults::can_list_alarms;
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::endpoints::{answer::MemberAnswer, view::ClusterView};

/// The pause between scrapes that wait for a sync.
const PAUSE: Duration = Duration::from_millis(500);

#[derive(Debug, Clone, Copy)]
pub(super) enum Window {
    /// Ends as soon as the disk is known to be fast.
    AtMost(Duration),
    Whole(Duration),
}

#[derive(Debug)]
pub(super) struct Sample {
    pub(super) url: String,
    pub(super) first: Metrics,
    pub(super) last: Metrics,
}

impl Sample {
    fn recent_fsync(&self) -> Option<Duration> {
        self.last.counters.fsync_since(&self.first.counters)
    }

    /// The mean between the scrapes, or else since the start.
    pub(super) fn fsync(&self) -> Option<Duration> {
        self.recent_fsync().or_else(|| self.last.counters.fsync_since_start())
    }

    /// `None` if neither the member's URL nor one of `urls` has its metrics.
    pub(super) async fn take(
        view: &ClusterView,
        answer: &MemberAnswer,
        urls: &[String],
        window: Window,
    ) -> Option<Self> {
        let (reader, id) = (&answer.reader, answer.status.member);
        let sources = std::iter::once(&reader.url).chain(urls);
        let pages =
            join_all(sources.map(async |url| Some((url, reader.metrics(url, id).await?)))).await;
        let (url, first) = pages.into_iter().flatten().next()?;
        let mut sample = Self { url: url.clone(), last: first.clone(), first };
        let (Window::AtMost(length) | Window::Whole(length)) = window;
        let end = Instant::now() + length;
        let can_sync = answer.fault.is_none() && can_cause_syncs(view);
        while sample.first.had_slow_sync()
            && sample.recent_fsync().is_none_or(|it| it > host::SLOW_FSYNC)
            && Instant::now() < end
        {
            if !can_sync || !matches!(timeout_at(end, reader.cause_syncs()).await, Ok(Ok(()))) {
                sleep_until(end.min(Instant::now() + PAUSE)).await;
            }
            let Some(last) = reader.metrics(url, id).await else { break };
            sample.last = last;
        }
        if matches!(window, Window::Whole(_)) {
            sleep_until(end).await;
            sample.last = reader.metrics(url, id).await.unwrap_or(sample.last);
        }
        Some(sample)
    }
}

/// Every member applies the entries, so every version must be known to tolerate them.
fn can_cause_syncs(view: &ClusterView) -> bool {
    let mut answers = view.members.iter().map(|it| view.answer_of(it.id));
    !view.members.is_empty()
        && answers.all(|it| it.is_some_and(|it| can_list_alarms(&it.status.version)))
}
