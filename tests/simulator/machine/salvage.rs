//! Runs the agent's real salvage on the log of a fake seed.

use std::{io, path::Path, sync::Arc};

use backup::{Catalog, read_snapshot};
use base::Epoch;
use disk::Disk;
use host::{BoxError, ImageFacts, LogImage, SeedLog};
use lineage::{Access, Attempt, Point, SeedState};

use super::FakeMachine;
use crate::storage::keys::KeySpace;

/// The keys that a member has stored. All its entries are committed.
struct FakeLog {
    disk: Arc<dyn Disk>,
    keys: KeySpace,
}

#[tonic::async_trait]
impl SeedLog for FakeLog {
    fn draft(&self) -> &Path {
        "/simulated/image.part".as_ref()
    }

    async fn image(&self, until: Option<i64>) -> io::Result<LogImage> {
        let snapshot = self.keys.until(until.unwrap_or(i64::MAX)).snapshot();
        disk::replace(&*self.disk, self.draft(), &snapshot)?;
        let (facts, backup::Content { bytes, sha256 }) = read_snapshot(&*self.disk, self.draft())?;
        let access = Access { revision: Some(facts.auth_revision), enabled: false };
        let end = Point { revision: self.keys.revision, access };
        let file = ImageFacts { sha256, bytes, revision: facts.revision, is_unverified: false };
        Ok(LogImage { file, log: SeedState { committed: end, end } })
    }
}

impl FakeMachine {
    /// Makes the image from which the generation `new` starts.
    pub(super) async fn salvage(
        &self,
        attempt: Attempt,
        new: Epoch,
    ) -> Result<ImageFacts, BoxError> {
        let (log, salvager, recorded) = {
            let world = &mut *self.world.lock();
            let keys = world.etcd().keys.until(world.nodes[self.index].revision.max(1));
            let recorded = world.surely_listed().map(Catalog::new).and_then(|it| it.ranges().pop());
            let recorded =
                recorded.map(|it| it.last).filter(|it| it.epoch == world.etcd().epoch.get());
            let log = FakeLog { disk: self.host().settings.disk.clone(), keys };
            (log, world.agents[&self.index].handle.salvager(), recorded)
        };
        let facts = salvager.salvage(attempt, &log).await?;
        let salvage = self.control.state().recovery.as_ref().and_then(|it| it.salvage.clone());
        let world = &mut *self.world.lock();
        if let Some((salvage, recorded)) = salvage.zip(recorded)
            && world.surely_listed().is_some()
        {
            let says_so = [salvage.unread_sources, salvage.warnings].concat().len()
                + salvage.objections.len()
                > 0;
            assert!(
                facts.revision >= recorded.revision || says_so,
                "invariant 6: a recovery omits {recorded} without a word"
            );
        }
        world.storage().images.insert(new, KeySpace::read(&*log.disk, log.draft())?);
        Ok(ImageFacts { is_unverified: false, ..facts })
    }
}
