//! The interface that replaces a host's processes, data directories and etcd clients.

use std::{io, path::Path};

use base::{ClusterId, Epoch, MemberId, versions::Release};
use client::{Client, ClientOptions};
use control::Task;
use lineage::{Attestation, Blueprint, FenceRequest};
use spec::Launch;
use uuid::Uuid;

use crate::{Restored, error::BoxError, membership::MembershipClient, observe::report::HostFacts};

/// A replacement for the local machine. Each method replaces the function of this crate that has the same name.
#[tonic::async_trait]
pub trait Machine: std::fmt::Debug + Send + Sync {
    async fn observe(&self) -> HostFacts;
    async fn perform(&self, node: &str, task: &Task) -> Result<String, BoxError>;
    /// The report that fencing the member would produce, and the highest epoch in its fence.
    fn preview(
        &self,
        member: MemberId,
        request: &FenceRequest,
    ) -> (Result<Attestation, String>, Option<Epoch>);
    fn client_of(&self, members: &[Launch], options: ClientOptions) -> Option<Client>;
    async fn try_backup(
        &self,
        snapshot: &Path,
        revision: i64,
        compacted: i64,
    ) -> io::Result<Restored>;
    fn membership_client(&self, members: &[Launch]) -> Box<dyn MembershipClient>;
    fn transfer_leadership(&self, leader: &Launch, target: MemberId) -> Result<(), BoxError>;
    /// Replaces the prepared data directory, or removes it.
    async fn build_prepared(&self, blueprint: Option<&Blueprint>);
    fn cluster_release(&self) -> Option<Release>;
    fn node_names(&self) -> Vec<String>;
    fn running_member(&self, node: &str) -> Option<(ClusterId, MemberId)>;
    fn reset_backoff(&self);
    fn boot_id(&self) -> String;
    fn new_uuid(&self) -> Uuid;

    /// What a test member finds in the snapshot of a restore.
    fn image_facts(&self, snapshot: &Path) -> crate::ImageFacts;
}
