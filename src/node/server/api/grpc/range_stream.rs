//! `KV.RangeStream` of etcd 3.7: a range at one revision, sent in pages. A page is read only when
//! the connection can take it, and no view of the store is held in between, so a slow client costs
//! one page of memory.

use std::sync::Arc;

use futures::{StreamExt, stream::BoxStream};
use port::admission::Reservation;
use state::{ApiError, Identity, validate};
use tonic::Status;
use wire::etcdserverpb::{
    RangeRequest, RangeResponse, RangeStreamResponse,
    range_request::{SortOrder, SortTarget},
};

use super::{keys_only, status::refuse};
use crate::{auth::Credentials, server::Server};

/// A page ends with the record that reaches this size.
const PAGE_BYTES: usize = 512 * 1024;

pub(super) type Responses = BoxStream<'static, Result<RangeStreamResponse, Status>>;

/// Checks the request and reads the first page, which fixes the revision.
///
/// # Errors
/// As `Range`, or `Unimplemented` for an order or filter that needs the whole range.
pub(super) async fn open(
    server: Arc<Server>,
    caller: &Credentials,
    request: RangeRequest,
    memory: Reservation,
) -> Result<Responses, Status> {
    check(&request)?;
    let opened = async {
        if !request.serializable {
            server.linearizable_read().await?;
        }
        let who = server.identify(caller).await?;
        server.auth().may_range(who.as_ref(), &request.key, &request.range_end)?;
        let left = usize::try_from(request.limit).ok().filter(|limit| *limit > 0);
        let left = left.unwrap_or(usize::MAX);
        Cursor { server, who, memory, rest: request, left, sent: 0, first_revision: None }
            .advance()
            .await
    };
    let (first, cursor) = opened.await.map_err(|error| refuse(&error))?;
    let rest = futures::stream::try_unfold(cursor, |cursor| async move {
        let Some(cursor) = cursor else { return Ok(None) };
        // Let the connection's other calls run between pages.
        tokio::task::yield_now().await;
        cursor.advance().await.map(Some)
    });
    let pages = futures::stream::iter([Ok(first)]).chain(rest);
    let responses = pages.map(|page: Result<RangeResponse, ApiError>| match page {
        Ok(page) => Ok(RangeStreamResponse { range_response: Some(page) }),
        Err(error) => Err(refuse(&error)),
    });
    Ok(responses.boxed())
}

/// The texts are etcd's.
fn check(request: &RangeRequest) -> Result<(), Status> {
    let limits = validate::Limits { checks_sort_options: true, ..validate::Limits::default() };
    validate::range(request, &limits).map_err(|error| refuse(&error))?;
    let filters = [
        request.min_mod_revision,
        request.max_mod_revision,
        request.min_create_revision,
        request.max_create_revision,
    ];
    match (SortOrder::try_from(request.sort_order), SortTarget::try_from(request.sort_target)) {
        (Ok(SortOrder::None | SortOrder::Ascend), Ok(SortTarget::Key)) if filters == [0; 4] => {
            Ok(())
        }
        (Ok(SortOrder::None | SortOrder::Ascend), Ok(SortTarget::Key)) => {
            Err(Status::unimplemented("RangeStream does not support revision filters"))
        }
        _ => Err(Status::unimplemented("RangeStream does not support custom sort orders")),
    }
}

/// The position of a stream.
struct Cursor {
    server: Arc<Server>,
    who: Option<Identity>,
    /// Stays empty. It lets a long count run in the client's turn.
    memory: Reservation,
    /// The part of the range that has not been sent.
    rest: RangeRequest,
    /// The number of keys that the limit still allows.
    left: usize,
    sent: usize,
    /// The store's revision when the first page was read.
    first_revision: Option<i64>,
}

impl Cursor {
    /// Returns the next response, and the cursor unless that response is the last.
    async fn advance(mut self) -> Result<(RangeResponse, Option<Self>), ApiError> {
        if self.rest.count_only {
            let mut response = self.server.range(self.rest.clone(), &mut self.memory).await?;
            self.server.auth().is_current(self.who.as_ref())?;
            self.server.fill(&mut response.header);
            return Ok((response, None));
        }
        let page = self.server.range_page(&self.rest, self.left, PAGE_BYTES)?;
        self.server.auth().is_current(self.who.as_ref())?;
        let revision = *self.first_revision.get_or_insert(page.current);
        if self.rest.revision <= 0 {
            self.rest.revision = revision;
        }
        if let Some(last) = page.kvs.last() {
            self.rest.key = [last.key.as_ref(), b"\0".as_slice()].concat().into();
        }
        self.left -= page.kvs.len();
        self.sent += page.kvs.len();
        let mut response = RangeResponse { kvs: page.kvs, ..RangeResponse::default() };
        if keys_only::omits_leases(self.server.version(), &self.rest) {
            keys_only::remove_leases(&mut response);
        }
        if page.more && self.left > 0 {
            return Ok((response, Some(self)));
        }
        response.more = page.more;
        response.count = i64::try_from(self.sent).unwrap_or(i64::MAX);
        if page.more {
            let rest = RangeRequest { count_only: true, limit: 0, ..self.rest };
            response.count += self.server.range(rest, &mut self.memory).await?.count;
        }
        response.header.insert(self.server.header()).revision = revision;
        Ok((response, None))
    }
}
