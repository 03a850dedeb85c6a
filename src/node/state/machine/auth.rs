//! Applies requests about users, roles and auth itself.

use wire::{etcdserverpb::InternalRaftRequest, raftpb::Entry};

use super::{Machine, Response};
use crate::{auth::PlainText, error::ApiError};

impl Machine {
    /// Applies an auth request. Returns `None` for other kinds of request.
    pub(super) fn execute_auth(
        &mut self,
        entry: &Entry,
        request: &InternalRaftRequest,
    ) -> Option<Result<Response, ApiError>> {
        let plain = PlainText {
            cost: self.options.bcrypt_cost,
            cluster: self.options.cluster.get(),
            index: entry.index,
        };
        let outcome = self.auth.apply(request, plain, &mut self.writer.batch)?;
        let header = self.header();
        Some(outcome.map(|event| Response::Auth { header, event }))
    }
}
