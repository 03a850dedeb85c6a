//! Progress notifications, both requested and periodic.

use super::{Groups, watcher::WatcherState};
use crate::watch::{keys::Number, outbox::Reply};

impl Groups {
    pub(in crate::watch) fn request_progress(&mut self, stream: Number) {
        if let Some(entry) = self.streams.get_mut(&stream) {
            entry.progress_requests = entry.progress_requests.saturating_add(1);
            self.asking.insert(stream);
        }
    }

    /// Answers the progress requests of streams whose watchers are all synced.
    pub(in crate::watch) fn answer_progress(&mut self) {
        let (streams, position) = (&mut self.streams, self.position);
        let watchers = &self.watchers;
        let is_ahead = |number| watchers.get(&number).is_some_and(|it| it.starts_after(position));
        self.asking.retain(|key| {
            let Some(stream) = streams.get_mut(key) else { return false };
            if stream.ids.is_empty() {
                // As in etcd, a stream without watchers gets no response.
                stream.progress_requests = 0;
            }
            let progress = || Reply::Progress { watch_id: -1, revision: position };
            let is_synced = stream.behind == 0 && !stream.ids.values().copied().any(is_ahead);
            while stream.progress_requests > 0 && is_synced {
                if !stream.outbox.offer(progress()) {
                    break;
                }
                stream.progress_requests -= 1;
            }
            stream.progress_requests > 0
        });
    }

    /// Notifies the stream's watchers that requested progress and have received no events since the
    /// last call.
    pub(in crate::watch) fn report_progress(&mut self, stream: Number) {
        let Some(stream) = self.streams.get(&stream) else { return };
        for number in &stream.reporting {
            let Some(watcher) = self.watchers.get_mut(number) else { continue };
            if watcher.quiet
                && watcher.state == WatcherState::Synced
                && !watcher.starts_after(self.position)
            {
                let (watch_id, revision) = (watcher.id, self.position);
                if !stream.outbox.offer(Reply::Progress { watch_id, revision }) {
                    break;
                }
            }
            watcher.quiet = true;
        }
    }
}
