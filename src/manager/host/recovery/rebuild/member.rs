//! Restores an image into a new data directory next to a node's current one.

use std::{
    io,
    path::{Path, PathBuf},
};

use base::MemberId;
use disk::{Disk, RealDisk};
use lineage::Blueprint;
use spec::{Binary, DataPaths};
use supervise::{
    child::Account,
    dirs::{give, make_parents},
};

use crate::{
    error::PathError,
    host::{
        Host,
        preparation::{Cancellation, PreparedMember},
    },
    recovery::{
        error::RecoveryError,
        rebuild::RebuildPaths,
        scratch_member::{DISCARD_V2_KEYS, ScratchMember, abandons_v2_keys, stock::StockEtcd},
        watched_tool::{self, RECOVERY_RESERVE},
    },
    storage::scratch::clear,
};

pub(super) struct NewMember<'a> {
    pub(super) name: &'a str,
    pub(super) rebuild: RebuildPaths,
    pub(super) blueprint: &'a Blueprint,
    /// The node with whose binary the image is tested.
    pub(super) seed: Option<&'a str>,
    /// The member whose log the image was made from.
    pub(super) source_member: Option<MemberId>,
    pub(super) cache_flag: Option<String>,
    /// Set in a preparation, during which the node runs.
    pub(super) cancellation: Option<&'a Cancellation>,
}

impl NewMember<'_> {
    /// Replaces leftovers of an earlier attempt. `bytes` is the size of the image.
    pub(super) async fn build(
        self,
        host: &Host,
        image: &Path,
        bytes: u64,
    ) -> Result<PreparedMember, RecoveryError> {
        let Self { name, rebuild, cache_flag, .. } = &self;
        let user = host.spec()?.and_then(|spec| spec.user.clone());
        let account = user.as_deref().map(Account::find).transpose()?;
        let stock = StockEtcd::of(host, name).await?;
        let stock_flag = stock.as_ref().map(StockEtcd::restore_flag);
        if !runs_as_seed(host, name, self.seed)? {
            let _activity = host.activities.start("testing the snapshot", &rebuild.verified, bytes);
            let member =
                ScratchMember::new(host, rebuild.verified.clone(), &format!("image-{name}"));
            let member = match self.cancellation {
                Some(it) => member.in_preparation(cache_flag.clone(), it),
                None => member.in_recovery(cache_flag.clone()),
            };
            serve(member.run_by(stock), image.to_owned()).await?;
        }
        let mut arguments = self.arguments(stock_flag.clone())?;
        arguments.extend(abandons_v2_keys(host).then(|| DISCARD_V2_KEYS.to_owned()));
        arguments.extend(cache_flag.clone());
        arguments.push(image.display().to_string());
        let program = Binary::InTree.resolve(&host.settings.manager);
        let (staged, cancellation) =
            (self.rebuild.staged, self.cancellation.cloned().unwrap_or_default());
        let _activity =
            host.activities.start("building the data directory", &staged.data_dir, bytes);
        let made = tokio::task::spawn_blocking(move || {
            clear(&staged)?;
            let output = watched_tool::run(
                &program,
                &arguments,
                &staged.data_dir,
                RECOVERY_RESERVE,
                &cancellation,
            );
            let output = output.inspect_err(|_| clear(&staged).unwrap_or_default())?;
            give_staged(&staged, account.as_ref())?;
            Ok::<_, io::Error>(output)
        });
        let output = String::from_utf8_lossy(&made.await??).trim().to_owned();
        Ok(PreparedMember { stock_flag, output })
    }

    fn arguments(&self, stock_flag: Option<String>) -> Result<Vec<String>, RecoveryError> {
        let Blueprint { lineage, members, revision_bump, index_bump, etcd_version, .. } =
            self.blueprint;
        let staged = &self.rebuild.staged;
        let own = members.get(self.name).ok_or(RecoveryError::NotNewMember)?;
        let urls: Vec<String> = members
            .iter()
            .flat_map(|(name, urls)| urls.iter().map(move |url| format!("{name}={url}")))
            .collect();
        let mut arguments = vec![
            "restore".to_owned(),
            format!("--name={}", self.name),
            format!("--data-dir={}", staged.data_dir.display()),
            format!("--initial-cluster={}", urls.join(",")),
            format!("--initial-cluster-token={}", lineage.token),
            format!("--initial-advertise-peer-urls={}", own.join(",")),
            format!("--bump-revision={revision_bump}"),
            "--mark-compacted".to_owned(),
        ];
        arguments.extend(staged.wal_dir.iter().map(|dir| format!("--wal-dir={}", dir.display())));
        // Without either flag, the directory is for `etcd-node` as 3.5.
        let ours = || etcd_version.as_ref().map(|version| format!("--etcd-version={version}"));
        arguments.extend(stock_flag.or_else(ours));
        arguments.extend(index_bump.map(|bump| format!("--bump-index={bump}")));
        if self.blueprint.clears_alarms {
            arguments.push("--clear-alarms".to_owned());
            arguments.extend(self.source_member.map(|it| format!("--source-member={it}"))); // R5
        }
        Ok(arguments)
    }
}

pub(super) async fn serve(member: ScratchMember, image: PathBuf) -> Result<(), RecoveryError> {
    Ok(tokio::task::spawn_blocking(move || member.verify(&image)).await??)
}

/// Whether the node's binary is the seed's, with which the seed's host verifies the image.
pub(super) fn runs_as_seed(
    host: &Host,
    name: &str,
    seed: Option<&str>,
) -> Result<bool, RecoveryError> {
    let spec = host.spec()?.ok_or(RecoveryError::NoSpec)?;
    let binary = |name: &str| spec.node(name).map(|node| node.binary.clone());
    Ok(seed.is_some_and(|seed| binary(seed) == binary(name)))
}

/// Detects a full disk, or a directory that cannot be archived, while the recovery can still be
/// aborted.
pub(super) fn can_be_replaced(rebuild: &RebuildPaths, bytes: u64) -> Result<(), RecoveryError> {
    check_replaceable(rebuild)?;
    check_space(rebuild, bytes.saturating_add(RECOVERY_RESERVE))
}

pub(super) fn check_replaceable(rebuild: &RebuildPaths) -> Result<(), RecoveryError> {
    for dir in std::iter::once(&rebuild.home).chain(&rebuild.log) {
        let paths = dir.path();
        if let Some(reason) = dir.blocker().map_err(PathError::at(paths))? {
            return Err(RecoveryError::CannotArchive { path: paths.to_owned(), reason });
        }
        if let Some(reason) = dir.obstacle().map_err(PathError::at(paths))? {
            return Err(RecoveryError::CannotCreate { reason });
        }
        make_parents(&RealDisk, paths).map_err(PathError::at(paths))?;
    }
    Ok(())
}

/// Checks the free space next to the image.
pub(crate) fn check_space(rebuild: &RebuildPaths, needed: u64) -> Result<(), RecoveryError> {
    let above = rebuild.image.parent().unwrap_or(&rebuild.image);
    let free = RealDisk.free_bytes(above).map_err(PathError::at(above))?;
    if free < needed {
        return Err(RecoveryError::NoSpace { path: above.to_owned(), free, needed });
    }
    Ok(())
}

/// Transfers the staged directories to the node's user.
fn give_staged(staged: &DataPaths, account: Option<&Account>) -> io::Result<()> {
    let may_give = nix::unistd::Uid::effective().is_root();
    let Some(account) = account.filter(|account| may_give && !account.is_own()) else {
        return Ok(());
    };
    for dir in std::iter::once(&staged.data_dir).chain(&staged.wal_dir) {
        if !give(dir, account)? {
            let text = format!(
                "cannot change the owner of {}: the path contains a symlink that a non-root user could have created",
                dir.display()
            );
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, text));
        }
    }
    Ok(())
}
