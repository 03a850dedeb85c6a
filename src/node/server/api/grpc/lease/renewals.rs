//! Serves a keepalive stream. Requests that have arrived together are renewed as one batch, and
//! several batches are in flight, so that no renewal waits for the round trip of another.
//! [`super::responses`] keeps the order of the requests.

use std::{collections::VecDeque, sync::Arc};

use futures::{
    FutureExt, StreamExt,
    stream::{self, BoxStream},
};
use port::admission::{Account, Charge};
use state::{ApiError, Identity};
use tonic::{Request, Status, Streaming};
use wire::etcdserverpb::LeaseKeepAliveRequest;

use super::responses::{self, Answer, Attempt, Batch};
use crate::{
    api::grpc::{
        guard::{credentials, leader_lost, wants_leader},
        status::refuse,
    },
    auth::Credentials,
    server::{RENEWALS_MAX, Renewed, Server},
};

/// The approximate memory of a batch in flight, and of each renewal in it.
const BATCH_BYTES: usize = 4096;
const RENEWAL_BYTES: usize = 128;

/// The responses of a keepalive stream.
pub(super) type Renewals = BoxStream<'static, Answer>;

struct Reader {
    server: Arc<Server>,
    caller: Credentials,
    account: Option<Account>,
    requests: stream::Fuse<Streaming<LeaseKeepAliveRequest>>,
}

pub(super) fn serve(
    server: &Arc<Server>,
    request: Request<Streaming<LeaseKeepAliveRequest>>,
) -> Renewals {
    let end = Box::pin(must_end(Arc::clone(server), wants_leader(&request)));
    let reader = Reader {
        server: Arc::clone(server),
        caller: credentials(&request),
        account: request.extensions().get().cloned(),
        requests: request.into_inner().fuse(),
    };
    let batches = stream::unfold(Some(reader), async |reader| {
        let mut reader = reader?;
        let batch = reader.next().await?;
        let goes_on = batch.end.is_none();
        Some((batch, goes_on.then_some(reader)))
    });
    let server = Arc::clone(server);
    let renew = move |ids, renewed| renew(Arc::clone(&server), ids, renewed);
    let answers: Renewals = responses::in_order(batches.boxed(), renew).boxed();
    // An error ends the stream.
    Box::pin(stream::unfold(Some((answers, end)), async |state| {
        let (mut answers, mut end) = state?;
        let answer = tokio::select! {
            answer = answers.next() => answer?,
            error = &mut end => Err(refuse(&error)),
        };
        let goes_on = answer.is_ok();
        Some((answer, goes_on.then_some((answers, end))))
    }))
}

async fn must_end(server: Arc<Server>, wants_leader: bool) -> ApiError {
    tokio::select! {
        () = leader_lost(&server, wants_leader) => ApiError::NoLeader,
        () = server.streams_end() => ApiError::Stopped,
    }
}

impl Reader {
    /// Waits for a request, and adds those that have arrived with it. Returns `None` when the
    /// client has no more.
    async fn next(&mut self) -> Option<Batch> {
        let first = self.requests.next().await?;
        let mut ids = VecDeque::new();
        let end = match first {
            Ok(first) => self.collect(first.id, &mut ids).await.err(),
            Err(status) => Some(status),
        };
        let mut charge = Charge::new(self.account.as_ref());
        charge.set(BATCH_BYTES + ids.len() * RENEWAL_BYTES);
        // As in etcd, take the header before the renewal, so that its revision is not newer than the
        // renewal.
        Some(Batch { ids, header: self.server.header(), end, _charge: charge })
    }

    async fn collect(&mut self, mut id: i64, ids: &mut VecDeque<i64>) -> Result<(), Status> {
        let who = self.server.identify_somebody(&self.caller).await;
        let who = who.map_err(|error| refuse(&error))?;
        loop {
            may_renew(&self.server, who.as_ref(), id).map_err(|error| refuse(&error))?;
            ids.push_back(id);
            if ids.len() == RENEWALS_MAX {
                return Ok(());
            }
            let Some(Some(request)) = self.requests.next().now_or_never() else { return Ok(()) };
            id = request?.id;
        }
    }
}

/// Renewing a lease keeps its keys alive, so the caller must be allowed to write all of them.
fn may_renew(server: &Server, who: Option<&Identity>, id: i64) -> Result<(), ApiError> {
    let auth = server.auth();
    if !auth.is_enabled() || auth.is_admin(who).is_ok() {
        return Ok(());
    }
    auth.may_put_all(who, &server.lessor().keys(id))?;
    auth.is_current(who)
}

fn renew(server: Arc<Server>, ids: Vec<i64>, renewed: Arc<Renewed>) -> Attempt {
    async move { server.renew_leases(&ids, &renewed).await.map_err(|error| refuse(&error)) }.boxed()
}
