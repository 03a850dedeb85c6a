//! The keys, disks and bucket of a simulated cluster with backups. `referee` checks each deletion as
//! it happens.

pub(super) mod bucket;
pub(super) mod disks;
pub(super) mod excuses;
pub(super) mod keys;
pub(super) mod objects;
pub(super) mod oracle;
pub(super) mod referee;
pub(super) mod settings;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use backup::{BackupId, Keyring, Revisions};
use base::Epoch;
use disk::{Disk as _, sim::SimDisk};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use tokio::sync::watch;

use self::{
    bucket::SimBucket,
    disks::Disks,
    keys::KeySpace,
    objects::Memory,
    oracle::{Decoded, Oracle},
    referee::Referee,
    settings::{KEY_FILE, Settings},
};
use super::node::Node;

/// The part of the world that exists only if the cluster has backups.
pub(super) struct Storage {
    pub(super) settings: Settings,
    /// By host.
    pub(super) disks: Vec<Arc<Disks>>,
    pub(super) bucket_faults: Arc<Mutex<bucket::Faults>>,
    pub(super) workstation: Arc<SimDisk>,
    /// The content of the key file.
    key: String,
    pub(super) keyring: Keyring,
    pub(super) referee: Arc<Referee>,
    pub(super) promises: Promises,
    pub(super) oracle: Oracle,
    /// The readable files of each location when it last had power.
    pub(super) surveyed: Vec<Vec<Arc<Decoded>>>,
    /// The content of each recovery's image, by the epoch that it starts.
    pub(super) images: BTreeMap<Epoch, KeySpace>,
    /// Signals a write to etcd.
    pub(super) written: watch::Sender<()>,
    /// While this is set, the clients write nothing.
    pub(super) is_quiet: bool,
    /// The host whose new connections to the members wait.
    pub(super) stalled: Option<usize>,
}

impl Storage {
    pub(super) fn new(seed: u64, rng: &mut StdRng, nodes: &[Node]) -> Self {
        let settings = Settings::choose(seed, rng);
        Self::with(settings, backup::generate_key().0, Arc::default(), nodes)
    }

    pub(super) fn on_new_hosts(&self, nodes: &[Node]) -> Self {
        Self::with(self.settings, self.key.clone(), self.referee.bucket.clone(), nodes)
    }

    fn with(settings: Settings, key: String, bucket: Arc<Memory>, nodes: &[Node]) -> Self {
        let (referee, workstation) =
            (Arc::new(Referee::new(settings, nodes.len(), bucket)), Arc::<SimDisk>::default());
        workstation.create_dir_all(&std::env::temp_dir()).unwrap();
        for disk in nodes.iter().map(|it| &it.system_disk).chain([&workstation]) {
            disk.create_dir_all("/simulated".as_ref()).unwrap();
            disk::replace(&**disk, KEY_FILE.as_ref(), key.as_bytes()).unwrap();
        }
        let keyring =
            settings.encrypts.then(|| Keyring::for_reading(&*workstation, KEY_FILE.as_ref()));
        let disks = nodes.iter().enumerate().map(|(host, node)| {
            Arc::new(Disks::new(host, node.system_disk.clone(), referee.clone()))
        });
        Self {
            settings,
            disks: disks.collect(),
            bucket_faults: Arc::default(),
            workstation,
            key,
            keyring: keyring.unwrap_or_default(),
            referee,
            promises: Promises::default(),
            oracle: Oracle::default(),
            surveyed: vec![Vec::new(); nodes.len() + usize::from(settings.has_bucket())],
            images: BTreeMap::new(),
            written: watch::Sender::new(()),
            is_quiet: false,
            stalled: None,
        }
    }

    /// The bucket as the agent on a host reaches it.
    pub(super) fn bucket_from(&self, host: usize) -> SimBucket {
        SimBucket { host, faults: self.bucket_faults.clone(), referee: self.referee.clone() }
    }
}

/// What the agents owe.
#[derive(Debug, Default)]
pub(super) struct Promises {
    /// Every state that `status` has reported as restorable.
    pub(super) reported: Vec<Revisions>,
    /// The states whose last copy a fault has destroyed.
    pub(super) excused: Vec<Revisions>,
    /// Since when the bucket has had a wrong write without a warning.
    pub(super) contradicted_ms: Option<u64>,
    /// The epoch and revision of each backup that has been listed.
    pub(super) backups: BTreeSet<(u64, i64)>,
    /// The verified backups that have been compared with the model.
    pub(super) compared: BTreeSet<(BackupId, String)>,
    /// The revisions at which a test member has read the keys.
    pub(super) tested: BTreeSet<i64>,
    /// While this is set, no test member can read its keys.
    pub(super) fails_tests: bool,
    /// The epoch that the last restore has opened.
    pub(super) restored: Option<Epoch>,
}
