//! Notifies a listener's open connections when their certificates are revoked.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::{certificate::Certificate, io::TlsIo, revoked::Revoked, server::ServerTls};

const POLL_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug)]
struct Connection {
    serials: Vec<Vec<u8>>,
    notify: oneshot::Sender<()>,
}

/// The open connections of one listener. Cheap to clone.
#[derive(Debug, Clone)]
pub struct RevocationWatch(Option<Arc<Mutex<Vec<Connection>>>>);

impl RevocationWatch {
    /// If the listener has a revocation list, spawns a task that polls it until the last clone is
    /// dropped.
    #[must_use]
    pub fn start(tls: Option<&ServerTls>) -> Self {
        let Some(list) = tls.and_then(|tls| tls.revoked.clone()) else { return Self(None) };
        let open = Arc::new(Mutex::new(Vec::new()));
        let weak = Arc::downgrade(&open);
        tokio::spawn(async move {
            loop {
                tokio::time::sleep(POLL_INTERVAL).await;
                let Some(open) = weak.upgrade() else { return };
                sweep(&list.current(), &mut open.lock());
            }
        });
        Self(Some(open))
    }

    /// Completes when a certificate that the client presented is revoked.
    pub fn revoked(&self, io: &TlsIo) -> impl Future<Output = ()> + use<> {
        let notified = self.0.as_ref().map(|open| {
            let chain = io.peer_certificates().iter();
            let serials = chain.filter_map(|der| Some(Certificate::parse(der).ok()?.serial));
            let (serials, (notify, notified)) = (serials.collect(), oneshot::channel());
            open.lock().push(Connection { serials, notify });
            notified
        });
        async move {
            if let Some(notified) = notified
                && notified.await.is_ok()
            {
                return;
            }
            std::future::pending::<()>().await;
        }
    }
}

fn sweep(list: &Revoked, open: &mut Vec<Connection>) {
    open.retain(|connection| !connection.notify.is_closed());
    let revoked = open.extract_if(.., |it| it.serials.iter().any(|serial| list.contains(serial)));
    let connections = revoked.filter_map(|it| it.notify.send(()).ok()).count();
    if connections > 0 {
        tracing::warn!(connections, "closing connections whose certificates are revoked");
    }
}
