//! The calls that a host makes to the agents of other hosts.

use futures::{future::BoxFuture, stream::BoxStream};
use wire::agentpb::{ImageChunk, ImageRequest};

use crate::error::BoxError;

/// The interface through which a host reaches the other hosts.
pub trait OtherHosts: std::fmt::Debug + Send + Sync {
    /// Resolves once the other hosts have been asked whether they have moved on without this one.
    fn requested(&self) -> BoxFuture<'_, ()>;
    /// If they have moved on, the reason why no node may run here.
    fn keeps_nodes_down(&self) -> Option<String>;
    /// The highest epoch that another host has reported; 0 if none has.
    fn epoch_elsewhere(&self) -> u64;
    /// Streams a recovery image from the agent of `host`.
    fn image(
        &self,
        host: String,
        address: String,
        request: ImageRequest,
    ) -> BoxFuture<'_, Result<ImageChunks, BoxError>>;
}

/// The chunks of a recovery image.
pub type ImageChunks = BoxStream<'static, Result<ImageChunk, BoxError>>;
