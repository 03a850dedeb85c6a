//! Finds the API v2 keys, users, roles and requests in a member's newest snapshot and in the
//! WAL after it. The files are read because a member that has the API disabled does not reveal them.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use base::{ErrorChain, Index, v2::V2Keys};
use disk::Disk;
use parking_lot::Mutex;
use plan::{Fact, V2Data};
use prost::Message as _;
use serde::{Deserialize, de::IgnoredAny};
use spec::DataPaths;
use tokio::{sync::watch, time::Instant};
use wal::{WalError, snap::SnapDir};
use wire::{
    etcdserverpb::InternalRaftRequest,
    raftpb::{Entry, EntryType},
    v2pb, walpb,
};

/// How long an observation waits for a scan, which then continues in the background.
const WAIT_MAX: Duration = Duration::from_millis(700);
/// The same limit if no further observation follows.
const SINGLE_WAIT_MAX: Duration = Duration::from_secs(20);
/// A busy member's result is reused for this multiple of the time that the scan took.
const REUSE_FACTOR: u32 = 5;
/// The number of keys that are reported by name.
const NAMES_MAX: usize = 5;
const METHODS: [&str; 5] = ["PUT", "POST", "DELETE", "QGET", "SYNC"];

/// The latest scan of each data directory.
#[derive(Debug, Default)]
pub(crate) struct V2Scans {
    latest: Mutex<BTreeMap<PathBuf, Scan>>,
    is_single: bool,
}

/// The names in a v2 store that matter for a change of binary.
#[derive(Debug, Default)]
struct Names {
    /// The top-level keys and directories.
    keys: BTreeSet<String>,
    /// `users/NAME` and `roles/NAME`.
    accounts: BTreeSet<String>,
}

/// The state of a member when it is scanned.
#[derive(Debug, Clone, Copy)]
pub(super) struct Moment {
    /// `None` if it is not running.
    pub(super) pid: Option<u32>,
    /// `None` if it does not answer.
    pub(super) applied: Option<Index>,
}

#[derive(Debug)]
struct Scan {
    started: Moment,
    /// The result and the time until which it may be reused; `None` while the scan runs.
    outcome: watch::Receiver<Option<(Fact<V2Data>, Instant)>>,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum ScanError {
    #[error(transparent)]
    Wal(#[from] WalError),
    #[error("the snapshot does not hold a v2 store")]
    Store(#[from] serde_json::Error),
}

impl V2Scans {
    /// Scans for a command that observes only once, and so must wait for them.
    pub(super) fn for_one_observation() -> Self {
        Self { is_single: true, ..Self::default() }
    }

    pub(super) async fn of(
        &self,
        data_dir: &Path,
        read: impl FnOnce() -> Result<V2Data, ScanError> + Send + 'static,
        now: Moment,
    ) -> Fact<V2Data> {
        let mut outcome = self.current(data_dir, read, now);
        let limit = if self.is_single { SINGLE_WAIT_MAX } else { WAIT_MAX };
        let waited = tokio::time::timeout(limit, outcome.wait_for(Option::is_some)).await;
        let found = waited.ok().and_then(|ready| Some(ready.ok()?.as_ref()?.0.clone()));
        found.unwrap_or_else(|| Fact::Unknown("its WAL is being read".to_owned()))
    }

    /// Returns the latest scan, after starting a new one if that is outdated.
    fn current(
        &self,
        data_dir: &Path,
        read: impl FnOnce() -> Result<V2Data, ScanError> + Send + 'static,
        now: Moment,
    ) -> watch::Receiver<Option<(Fact<V2Data>, Instant)>> {
        let mut scans = self.latest.lock();
        let is_current = |scan: &&Scan| match &*scan.outcome.borrow() {
            _ if scan.started.pid != now.pid => false,
            None => scan.outcome.has_changed().is_ok(),
            Some((found, until)) => {
                let is_idle = now.applied.is_some() && now.applied == scan.started.applied;
                Instant::now() < *until || is_idle && found.known().is_some_and(V2Data::is_empty)
            }
        };
        if let Some(scan) = scans.get(data_dir).filter(is_current) {
            return scan.outcome.clone();
        }
        let (publish, outcome) = watch::channel(None);
        scans.insert(data_dir.to_owned(), Scan { started: now, outcome: outcome.clone() });
        tokio::task::spawn_blocking(move || {
            let started = Instant::now();
            let found = read()
                .map_or_else(|error| Fact::Unknown(ErrorChain(&error).to_string()), Fact::Known);
            publish.send_replace(Some((found, Instant::now() + started.elapsed() * REUSE_FACTOR)));
        });
        outcome
    }
}

/// A read that races with the member's writes may fail. The next observation repeats it.
pub(crate) fn scan(
    disk: &Arc<dyn Disk>,
    paths: &DataPaths,
    replayed_keys: impl FnOnce() -> Option<V2Keys>,
) -> Result<V2Data, ScanError> {
    let snapshots = SnapDir::new(disk.clone(), &paths.data_dir.join("member/snap")).examine()?;
    let (mut mark, mut names) = (walpb::Snapshot::default(), Names::default());
    if let Some(newest) = snapshots.into_iter().rev().find_map(|file| file.content.ok()) {
        (mark.term, mark.index) = (newest.metadata.term, newest.metadata.index);
        names = stored_names(&newest.data.unwrap_or_default())?;
    }
    let replay = wal::read_live(&**disk, &paths.log(), &mark)?;
    let mut found = summarize(names, &replay.entries);
    // Only a replay shows which writes failed and which keys have expired. Without `etcd-node`, the
    // estimate stands.
    let changes_keys = |it: v2pb::Request| it.method == "SYNC" || it.path.starts_with("/1/");
    if replay.entries.iter().filter_map(v2_request).any(changes_keys)
        && let Some(exact) = replayed_keys()
    {
        let top = exact.nodes.iter().filter_map(|node| node.key.split('/').nth(1));
        let names = Names { keys: top.map(str::to_owned).collect(), ..Names::default() };
        let replayed = replay.entries.partition_point(|entry| entry.index <= exact.raft_index);
        let V2Data { keys, examples, .. } = summarize(names, &replay.entries[replayed..]);
        (found.keys, found.examples) = (keys, examples);
    }
    Ok(found)
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Store {
    root: Directory<Directory<Directory<IgnoredAny>>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Directory<T> {
    children: Option<BTreeMap<String, T>>,
}

/// etcd keeps keys under `/1`, and users and roles in two directories under `/2`.
fn stored_names(store: &[u8]) -> Result<Names, serde_json::Error> {
    let store: Store = serde_json::from_slice(store)?;
    let mut root = store.root.children.unwrap_or_default();
    let mut below = |name: &str| root.remove(name).and_then(|it| it.children).unwrap_or_default();
    let keys = below("1").into_keys().collect();
    let accounts = below("2").into_iter().flat_map(|(kind, all)| {
        all.children.unwrap_or_default().into_keys().map(move |name| format!("{kind}/{name}"))
    });
    Ok(Names { keys, accounts: accounts.collect() })
}

/// Applies the entries to the names. Every write counts as successful.
fn summarize(names: Names, entries: &[Entry]) -> V2Data {
    let Names { mut keys, mut accounts } = names;
    let mut requests = 0;
    for request in entries.iter().filter_map(v2_request) {
        // `/0` holds the members and the cluster version, which every 3.5 writes this way.
        requests += usize::from(request.method != "PUT" || !request.path.starts_with("/0/"));
        let is_account = |path: &&str| path.split_once('/').is_some_and(|(_, it)| !it.is_empty());
        match (request.method.as_str(), request.path.strip_prefix("/2/").filter(is_account)) {
            ("PUT", Some(account)) => {
                accounts.insert(account.to_owned());
            }
            ("DELETE", Some(account)) => {
                accounts.remove(account);
            }
            _ => {}
        }
        let Some(path) = request.path.strip_prefix("/1/") else { continue };
        let (top, below) = path.split_once('/').unwrap_or((path, ""));
        match request.method.as_str() {
            "PUT" | "POST" if !top.is_empty() => {
                keys.insert(top.to_owned());
            }
            "DELETE" if below.is_empty() => {
                keys.remove(top);
            }
            _ => {}
        }
    }
    V2Data {
        keys: keys.len(),
        examples: keys.iter().take(NAMES_MAX).map(|key| format!("/{key}")).collect(),
        accounts: accounts.into_iter().take(NAMES_MAX).collect(),
        requests,
        entries: entries.len(),
    }
}

fn v2_request(entry: &Entry) -> Option<v2pb::Request> {
    let payload = entry.data.clone().filter(|_| entry.r#type() == EntryType::EntryNormal)?;
    let decode = |payload: bytes::Bytes| {
        let request = v2pb::Request::decode(payload).ok()?;
        METHODS.contains(&request.method.as_str()).then_some(request)
    };
    decode(payload.clone()).or_else(|| decode(InternalRaftRequest::decode(payload).ok()?.v2))
}

#[cfg(test)]
mod tests {
    use wire::etcdserverpb::PutRequest;

    use super::*;

    fn entry(payload: Vec<u8>) -> Entry {
        Entry { data: Some(payload.into()), ..Entry::default() }
    }

    fn v2(method: &str, path: &str) -> Entry {
        let (method, path) = (method.to_owned(), path.to_owned());
        entry(v2pb::Request { id: 1, method, path, ..Default::default() }.encode_to_vec())
    }

    #[test]
    fn membership_entries_and_v3_writes_are_not_v2_data() {
        let put = PutRequest { key: "k".into(), ..Default::default() };
        let put = InternalRaftRequest { put: Some(put), ..Default::default() };
        let entries = [v2("PUT", "/0/version"), entry(put.encode_to_vec()), Entry::default()];
        assert!(summarize(Names::default(), &entries).is_empty());
    }

    #[test]
    fn users_and_roles_count_but_their_directories_do_not() {
        let store = br#"{"Root":{"Children":{"2":{"Children":{"enabled":{"Children":null},
            "users":{"Children":{"app":{},"gone":{}}},"roles":{"Children":{}}}}}}}"#;
        let entries = [
            v2("PUT", "/2/roles/"),
            v2("PUT", "/2/enabled"),
            v2("PUT", "/2/roles/guest"),
            v2("DELETE", "/2/users/gone"),
        ];
        let found = summarize(stored_names(store).unwrap(), &entries);
        assert_eq!(found.accounts, ["roles/guest", "users/app"]);
    }

    #[test]
    fn the_log_is_applied_to_the_keys_of_the_snapshot() {
        let store = br#"{"Root":{"Children":{"0":{"Children":{"members":{}}},
            "1":{"Children":{"old":{"Children":null},"gone":{"Children":null}}}}}}"#;
        let entries = [
            v2("DELETE", "/1/gone"),
            v2("PUT", "/1/dir/key"),
            v2("DELETE", "/1/dir/key"),
            v2("QGET", ""),
        ];
        let found = summarize(stored_names(store).unwrap(), &entries);
        assert_eq!(found.examples, ["/dir", "/old"], "an emptied directory remains");
        assert_eq!((found.keys, found.requests, found.entries), (2, 4, 4));
    }
}
