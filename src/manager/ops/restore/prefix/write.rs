//! Sends the planned writes in guarded transactions and accounts for every key. A key that cannot be written leaves its batch, and the
//! rest of the batch is sent again.

use std::{collections::BTreeSet, io};

use backup::SpoolReader;
use bytes::Bytes;
use client::{Advice, ClientError, Rejection};
use wire::{etcdserverpb::TxnResponse, mvccpb::KeyValue};

use super::{
    cluster::{ClusterError, Connection},
    plan,
    report::Report,
};

#[derive(Debug, thiserror::Error)]
pub(crate) enum WriteError {
    #[error("cannot write to the cluster: {0}. Check `etcd-manager status`")]
    Cluster(#[from] ClusterError),
    #[error(
        "the space quota is exhausted. Free space with `etcd-manager defrag --compact` (docs/handbook/full-database.md)"
    )]
    NoSpace,
    #[error("cannot read the plan from its temporary file: {0}")]
    Spool(#[from] io::Error),
}

pub(crate) struct Writer {
    cluster: Connection,
    report: Report,
    /// Writes that were read from the plan and have no result yet. The next batch is taken from the front.
    pending: Vec<KeyValue>,
    /// The pending keys that were sent without a definite response, and so may have been written.
    unconfirmed: BTreeSet<Bytes>,
}

impl Writer {
    pub(crate) const fn new(cluster: Connection, report: Report) -> Self {
        Self { cluster, report, pending: Vec::new(), unconfirmed: BTreeSet::new() }
    }

    pub(crate) const fn report(&self) -> &Report {
        &self.report
    }

    /// The error, with advice that works for this cluster.
    pub(super) fn describe(&self, error: &WriteError) -> String {
        let cause = match error {
            WriteError::Cluster(cause) if !self.cluster.is_managed => cause.to_string(),
            WriteError::NoSpace if !self.cluster.is_managed => {
                "the space quota is exhausted".to_owned()
            }
            _ => return error.to_string(),
        };
        format!(
            "cannot write to the cluster: {cause}. Check `etcd-manager status --endpoints URLS`"
        )
    }

    pub(super) fn into_report(mut self) -> Report {
        for key in &self.unconfirmed {
            self.report.unknown.add(key);
            self.report.remaining -= 1;
        }
        self.report
    }

    /// Sends one transaction and handles its result. The report stays accurate if this is cancelled.
    pub(crate) async fn write_batch(&mut self, writes: &mut SpoolReader) -> Result<(), WriteError> {
        self.refill(writes)?;
        let length = self.cluster.limits.batch_length(self.pending.iter());
        let member = self.cluster.members.current().await?;
        let before = self.unconfirmed.clone();
        self.unconfirmed.extend(self.pending[..length].iter().map(|write| write.key.clone()));
        let result = member.txn(plan::transaction(&self.pending[..length])).await;
        if !result.as_ref().is_err_and(may_have_been_applied) {
            self.unconfirmed = before;
        }
        match result {
            Ok(response) => {
                self.cluster.members.record_success();
                self.settle(length, &response).await
            }
            Err(error) => self.recover(length, error).await,
        }
    }

    fn refill(&mut self, writes: &mut SpoolReader) -> io::Result<()> {
        let limits = self.cluster.limits;
        let mut bytes: usize = self.pending.iter().map(plan::request_bytes).sum();
        while self.pending.len() < limits.operations
            && bytes < limits.bytes
            && (self.pending.len() as u64) < self.report.remaining
        {
            let write = writes.next_pair()?.ok_or(io::ErrorKind::UnexpectedEof)?;
            bytes += plan::request_bytes(&write);
            self.pending.push(write);
        }
        Ok(())
    }

    async fn settle(&mut self, length: usize, response: &TxnResponse) -> Result<(), WriteError> {
        if response.succeeded {
            let revision = response.header.as_ref().map_or(0, |header| header.revision);
            for write in self.take(0..length) {
                self.report.record_write(&write, revision);
            }
            return Ok(());
        }
        let conflicts = plan::conflicts(&self.pending[..length], response);
        if conflicts.is_empty() {
            return Err(ClusterError::Inconsistent.into());
        }
        for (removed, at) in conflicts.into_iter().enumerate() {
            let at = at - removed;
            let own_revision = self.own_write(at).await?;
            for write in self.take(at..at + 1) {
                match own_revision {
                    Some(revision) => self.report.record_write(&write, revision),
                    None => self.report.conflicts.add(&write.key),
                }
            }
        }
        Ok(())
    }

    /// If a guard failed because an earlier attempt succeeded unnoticed, returns the revision of that write.
    async fn own_write(&mut self, at: usize) -> Result<Option<i64>, ClusterError> {
        let write = &self.pending[at];
        if !self.unconfirmed.contains(&write.key) {
            return Ok(None);
        }
        let found = self.cluster.read(async |member| member.get(write.key.clone()).await).await?;
        Ok(found
            .kvs
            .first()
            .filter(|pair| plan::is_same(pair, write))
            .map(|pair| pair.mod_revision))
    }

    /// Prepares the next attempt. Members may run with lower limits than the spec states, for example during a rolling change.
    async fn recover(&mut self, length: usize, error: ClientError) -> Result<(), WriteError> {
        match error.rejection() {
            Some(Rejection::TooManyOperations) if length > 1 => {
                self.cluster.limits.operations = length / 2;
            }
            Some(Rejection::TooLarge) if length > 1 => {
                self.cluster.limits.bytes =
                    self.pending[..length].iter().map(plan::request_bytes).sum::<usize>() / 2;
            }
            Some(Rejection::TooLarge) => {
                for write in self.take(0..1) {
                    self.report.too_large.add(&write.key);
                }
            }
            Some(Rejection::LeaseNotFound) if self.drop_expired().await? => {}
            Some(Rejection::NoSpace) => return Err(WriteError::NoSpace),
            _ => self.cluster.members.fail_over(error.into()).await?,
        }
        Ok(())
    }

    /// Skips the pending writes whose lease has expired since the preview. Returns whether there were any.
    async fn drop_expired(&mut self) -> Result<bool, ClusterError> {
        let leases = self.pending.iter().map(|write| write.lease).filter(|id| *id != 0).collect();
        let expired = self.cluster.expired(&leases).await?;
        while let Some(at) = self.pending.iter().position(|write| expired.contains(&write.lease)) {
            for write in self.take(at..at + 1) {
                self.report.lease_expired.add(&write.key);
            }
        }
        Ok(!expired.is_empty())
    }

    /// Removes pending writes that have a result. The caller records that result.
    fn take(&mut self, range: std::ops::Range<usize>) -> Vec<KeyValue> {
        let taken: Vec<KeyValue> = self.pending.drain(range).collect();
        for write in &taken {
            self.unconfirmed.remove(&write.key);
            self.report.remaining -= 1;
        }
        taken
    }
}

fn may_have_been_applied(error: &ClientError) -> bool {
    match error.rejection() {
        Some(rejection) => rejection == Rejection::NoSpace,
        None => {
            error.advice() != Advice::Correct && !matches!(error, ClientError::Unreachable { .. })
        }
    }
}
