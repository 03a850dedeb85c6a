//! Detects that a peer's process is gone: no stream from it is open, and all its URLs refuse
//! connections. A timeout, a reset or an HTTP error is no such evidence.

use std::io::ErrorKind;

use parking_lot::Mutex;

use crate::urls::{PeerUrl, UrlPicker};

/// The results of the dials to one peer. Changes are reported under the lock, so that the reports
/// of the two stream readers stay in order.
#[derive(Debug, Default)]
pub(crate) struct Listening {
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    open_streams: usize,
    /// The URLs whose last dial was refused.
    refused: Vec<PeerUrl>,
    is_reported: bool,
}

impl Listening {
    /// Records an opened stream. Calls `report` if the peer was reported as refusing.
    pub(crate) fn opened(&self, report: impl FnOnce()) {
        let mut state = self.state.lock();
        state.open_streams += 1;
        state.refused.clear();
        if std::mem::take(&mut state.is_reported) {
            report();
        }
    }

    /// Records the end of a stream, after its last message was delivered.
    pub(crate) fn closed(&self) {
        let mut state = self.state.lock();
        state.open_streams = state.open_streams.saturating_sub(1);
    }

    /// Records a failed dial. Calls `report` if the peer has now started to refuse connections.
    pub(crate) fn failed(
        &self,
        (url, urls): (&PeerUrl, &UrlPicker),
        connect_error: Option<ErrorKind>,
        report: impl FnOnce(),
    ) {
        let urls = urls.all();
        let mut state = self.state.lock();
        state.refused.retain(|other| other != url && urls.contains(other));
        if connect_error != Some(ErrorKind::ConnectionRefused) {
            return;
        }
        state.refused.push(url.clone());
        let is_gone = state.open_streams == 0 && urls.iter().all(|url| state.refused.contains(url));
        if is_gone && !std::mem::replace(&mut state.is_reported, true) {
            report();
        }
    }
}

#[cfg(test)]
mod tests {
    use ErrorKind::{ConnectionRefused, ConnectionReset, HostUnreachable, TimedOut};

    use super::*;

    fn url(port: u16) -> PeerUrl {
        PeerUrl::parse(&format!("http://a:{port}")).unwrap()
    }

    /// Whether a failed dial to one of `ports` is reported.
    fn fail(listening: &Listening, ports: &[u16], port: u16, kind: ErrorKind) -> bool {
        let urls = UrlPicker::new(ports.iter().copied().map(url).collect());
        let mut is_reported = false;
        listening.failed((&url(port), &urls), Some(kind), || is_reported = true);
        is_reported
    }

    fn open(listening: &Listening) -> bool {
        let mut is_reported = false;
        listening.opened(|| is_reported = true);
        is_reported
    }

    #[test]
    fn refusals_are_reported_once_and_only_without_an_open_stream() {
        let listening = Listening::default();
        for is_return in [false, true] {
            assert_eq!((open(&listening), open(&listening)), (is_return, false));
            listening.closed();
            assert!(!fail(&listening, &[1], 1, ConnectionRefused));
            listening.closed();
            assert!(fail(&listening, &[1], 1, ConnectionRefused));
            assert!(!fail(&listening, &[1], 1, ConnectionRefused));
        }
    }

    #[test]
    fn other_errors_are_no_evidence() {
        for kind in [TimedOut, ConnectionReset, HostUnreachable] {
            assert!(!fail(&Listening::default(), &[1], 1, kind));
        }
    }

    #[test]
    fn the_last_dial_to_every_url_must_be_refused() {
        let listening = Listening::default();
        assert!(!fail(&listening, &[1, 2], 1, ConnectionRefused));
        assert!(!fail(&listening, &[1, 2], 1, TimedOut));
        assert!(!fail(&listening, &[1, 2], 2, ConnectionRefused));
        assert!(fail(&listening, &[1, 2], 1, ConnectionRefused));
    }
}
