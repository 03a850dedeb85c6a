//! One cluster's backups in a directory, or under a prefix in an object store.
//!
//! Each backup consists of the compressed snapshot `ID.db.zst` and the manifest `ID.json`. The
//! manifest is written last, and a backup exists only if it has one. A test restore adds
//! `ID.verified.json`.

mod deltas;
mod files;
mod remote;
mod survey;

pub(crate) use deltas::{deltas_in, quarantined_in, set_aside_in};
pub(crate) use files::{NOT_READ_BACK, if_found};
pub use remote::{PIECE_BYTES, RemoteFiles};
pub use survey::Survey;

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use bucket::{Bucket, StoreError};
use disk::{Disk, DiskFile, Open};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::{
    chain::reach,
    delta::DeltaId,
    id::BackupId,
    keyring::{ENCRYPTED, Keyring},
    manifest::{Manifest, PACKED, SCHEMA, SCHEMA_ENCRYPTED, Verified},
    packing::{Sequential, pack, unpack},
};

const MANIFEST: &str = ".json";
const VERIFIED: &str = ".verified.json";
/// Marks an unfinished file. The name of the writing host follows.
const PART: &str = ".part-";
/// The number of UUID digits that distinguish clusters with the same name.
const UUID_DIGITS: usize = 8;
/// Files left by a crash are deleted once they are this much older than the newest backup.
const LEFT_OVER_S: u64 = 24 * 60 * 60;

/// One cluster's backups in one location. Backups are written to directories, and an
/// [`crate::Uploader`] copies them to object stores.
#[derive(Debug, Clone)]
pub struct Store {
    pub(crate) disk: Arc<dyn Disk>,
    folder: PathBuf,
    bucket: Option<Bucket>,
    /// Set if the files are read through an agent.
    remote: Option<Arc<dyn RemoteFiles>>,
    keyring: Keyring,
}

/// One copy of a backup, as listed by its store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backup {
    pub id: BackupId,
    /// The manifest, or why the manifest or the snapshot file is unusable.
    pub manifest: Result<Manifest, String>,
    /// Set if the copy passed a test restore.
    pub verified: Option<Verified>,
    /// Why the copy failed a check, although its files look complete.
    pub fault: Option<String>,
}

impl Backup {
    /// The manifest, unless the copy is known to be damaged.
    #[must_use]
    pub fn whole(&self) -> Option<&Manifest> {
        self.manifest.as_ref().ok().filter(|_| self.fault.is_none())
    }

    /// Whether a verification found that the intact snapshot does not match the cluster. The stored text is the only record of that.
    pub(crate) fn differs_from_cluster(&self) -> bool {
        self.fault.as_ref().is_some_and(|fault| fault.contains(", and the cluster's was "))
    }

    /// The last state reachable from this backup through `deltas`.
    #[must_use]
    pub fn reach(&self, deltas: &[DeltaId]) -> BackupId {
        let is_followed = self.manifest.as_ref().is_ok_and(|it| it.facts.puts.is_some());
        if is_followed { reach(self.id, deltas) } else { self.id }
    }
}

/// Finds the stores of all clusters in `to` and its immediate subdirectories.
///
/// # Errors
/// `to` itself cannot be read.
pub fn stores_in(disk: &Arc<dyn Disk>, to: &Path) -> io::Result<Vec<Store>> {
    let below = disk.list(to)?.into_iter().filter(|item| item.is_dir).map(|item| item.path);
    let folders = std::iter::once(to.to_owned()).chain(below);
    let stores = folders.map(|folder| Store::in_folder(disk.clone(), folder));
    // Skip unreadable subdirectories, which may belong to other users.
    let is_ours = |name: &String| id_of(name).is_some() || name.parse::<DeltaId>().is_ok();
    Ok(stores.filter(|store| store.files().is_ok_and(|files| files.keys().any(is_ours))).collect())
}

/// Like [`stores_in`], for an object store. Prefixes are selected by name and are not listed. Also
/// returns a warning about skipped keys.
pub fn stores_at(disk: &Arc<dyn Disk>, to: &Bucket) -> io::Result<(Vec<Store>, Option<String>)> {
    let listing = to.list()?;
    let itself = listing.objects.keys().any(|name| id_of(name).is_some()).then(|| to.clone());
    let below = listing.folders.iter().filter(|name| cluster_of(name).is_some());
    let all = itself.into_iter().chain(below.map(|name| to.join(name)));
    Ok((all.map(|bucket| Store::in_bucket(disk.clone(), bucket)).collect(), listing.warning()))
}

impl Store {
    /// The store of a cluster under the directory `to`, which need not exist.
    #[must_use]
    pub fn new(disk: Arc<dyn Disk>, to: &Path, (cluster, uuid): (&str, &str)) -> Self {
        Self::in_folder(disk, to.join(folder_name(cluster, uuid)))
    }

    /// The store of a cluster in an object store. Snapshots are unpacked to `disk`.
    #[must_use]
    pub fn remote(disk: Arc<dyn Disk>, to: &Bucket, (cluster, uuid): (&str, &str)) -> Self {
        Self::in_bucket(disk, to.join(&folder_name(cluster, uuid)))
    }

    /// A read-only store whose files an agent serves. `location` is its path or URL there.
    #[must_use]
    pub fn through_agent(disk: Arc<dyn Disk>, location: &str, files: Arc<dyn RemoteFiles>) -> Self {
        let label = files.host().map_or_else(|| location.into(), |it| format!("{it}:{location}"));
        Self { remote: Some(files), ..Self::in_folder(disk, label.into()) }
    }

    /// The host, if it is a directory that is read through an agent.
    #[must_use]
    pub fn host(&self) -> Option<&str> {
        self.remote.as_ref()?.host()
    }

    /// Whether it is a directory that this process reads itself.
    #[must_use]
    pub const fn is_local(&self) -> bool {
        self.bucket.is_none() && self.remote.is_none()
    }

    fn in_folder(disk: Arc<dyn Disk>, folder: PathBuf) -> Self {
        Self { disk, folder, bucket: None, remote: None, keyring: Keyring::default() }
    }

    fn in_bucket(disk: Arc<dyn Disk>, bucket: Bucket) -> Self {
        let url = bucket.url().to_string();
        Self { bucket: Some(bucket), ..Self::in_folder(disk, url.into()) }
    }

    /// Sets the keys for encryption and decryption.
    #[must_use]
    pub fn with_keyring(self, keyring: Keyring) -> Self {
        Self { keyring, ..self }
    }

    #[must_use]
    pub const fn keyring(&self) -> &Keyring {
        &self.keyring
    }

    /// `None` for a directory.
    #[must_use]
    pub const fn bucket(&self) -> Option<&Bucket> {
        self.bucket.as_ref()
    }

    /// The directory, or the URL in an object store.
    #[must_use]
    pub fn folder(&self) -> &Path {
        &self.folder
    }

    /// Whether the store belongs to a cluster with this name. Several clusters may share a name.
    #[must_use]
    pub fn is_named(&self, cluster: &str) -> bool {
        cluster_of(self.directory_name()) == Some(cluster)
    }

    /// The last path component, such as `shop-990344ff`. It is the same in every location that has
    /// this cluster's backups.
    #[must_use]
    pub fn directory_name(&self) -> &str {
        self.folder.file_name().and_then(|name| name.to_str()).unwrap_or_default()
    }

    /// Whether the store belongs to exactly this cluster.
    #[must_use]
    pub fn is_of(&self, (cluster, uuid): (&str, &str)) -> bool {
        self.folder.file_name() == Some(folder_name(cluster, uuid).as_ref())
    }

    /// The names and sizes of the files that belong to backups, excluding deltas.
    fn names(&self) -> io::Result<BTreeMap<String, u64>> {
        let mut files = self.files()?;
        files.retain(|name, _| id_of(name).is_some());
        Ok(files)
    }

    /// Lists all readable backups, the latest state first. [`Store::survey`] also reports the
    /// others.
    ///
    /// # Errors
    /// The store cannot be listed. Damage is reported in the affected [`Backup`].
    pub fn list(&self) -> io::Result<Vec<Backup>> {
        Ok(self.survey()?.backups)
    }

    /// The IDs of all backups.
    pub fn list_ids(&self) -> io::Result<BTreeSet<BackupId>> {
        Ok(ids(&self.names()?))
    }

    /// Returns the backup with this ID, if it exists.
    pub fn find(&self, id: BackupId) -> io::Result<Option<Backup>> {
        // List first, so that an unreadable directory is an error and not a damaged backup.
        let names = if self.bucket.is_some() { BTreeMap::new() } else { self.names()? };
        self.backup(id, &names)
    }

    /// Reads a backup's documents. `listed` only saves a call: if it disagrees with the manifest,
    /// the file's size is read directly.
    pub(crate) fn backup(
        &self,
        id: BackupId,
        listed: &BTreeMap<String, u64>,
    ) -> io::Result<Option<Backup>> {
        let Some(mut manifest) = self.read::<Manifest>(id, MANIFEST)? else { return Ok(None) };
        if let Ok(found) = &manifest {
            let (name, whole) = (found.file_name(), found.stored.bytes);
            if found.id != id {
                manifest = Err(format!("its manifest is that of {}", found.id));
            } else if listed.get(&name) != Some(&whole) {
                match self.file_size(&name)? {
                    None => manifest = Err("its data is gone".to_owned()),
                    Some(bytes) if bytes == whole => {}
                    Some(bytes) => {
                        manifest = Err(format!("{bytes} of its {whole} bytes are there"));
                    }
                }
            }
        }
        let verified = self.read::<Verified>(id, VERIFIED)?.and_then(Result::ok);
        let verified = verified.filter(|verified| !verified.is_inconclusive());
        let fault = verified.as_ref().and_then(|verified| verified.fault.clone());
        Ok(Some(Backup { id, manifest, verified: verified.filter(|_| fault.is_none()), fault }))
    }

    /// The backups that an earlier build marked as damaged without evidence. They are listed as not
    /// verified, and should be verified again.
    pub fn inconclusive(&self) -> io::Result<Vec<BackupId>> {
        let mut found = Vec::new();
        for id in self.list_ids()? {
            if matches!(self.read::<Verified>(id, VERIFIED)?, Some(Ok(it)) if it.is_inconclusive())
            {
                found.push(id);
            }
        }
        Ok(found)
    }

    /// Reads a JSON document. The inner error means damage. An object store failure is the outer
    /// error, because it is no evidence of damage.
    fn read<T: DeserializeOwned>(
        &self,
        id: BackupId,
        ending: &str,
    ) -> io::Result<Option<Result<T, String>>> {
        let name = format!("{id}{ending}");
        let path = self.folder.join(&name);
        let told = |error: &dyn std::error::Error| format!("{}: {error}", path.display());
        match if_found(self.read_file(&name)) {
            Err(error) if StoreError::caused(&error) => Err(error),
            Err(error) => Ok(Some(Err(told(&error)))),
            Ok(framed) => Ok(framed.map(|framed| {
                let content = disk::without_checksum(framed, &path).map_err(|it| it.to_string())?;
                serde_json::from_slice(&content).map_err(|error| told(&error))
            })),
        }
    }

    fn write<T: Serialize>(&self, id: BackupId, ending: &str, document: &T) -> io::Result<()> {
        let content = serde_json::to_vec_pretty(document).map_err(io::Error::other)?;
        self.replace_file(&format!("{id}{ending}"), disk::with_checksum(&content))
    }

    /// Writes the manifest, which turns a stored snapshot into a backup.
    pub(crate) fn publish(&self, manifest: &Manifest) -> io::Result<()> {
        self.write(manifest.id, MANIFEST, manifest)
    }

    /// Removes a backup's verification result.
    pub(crate) fn forget_verified(&self, id: BackupId) -> io::Result<()> {
        self.invalidate_file(&format!("{id}{VERIFIED}"))
    }

    /// Compresses a snapshot file into the directory, reads it back and writes its manifest.
    /// `draft` is the manifest without the details of the stored file. `host` distinguishes the
    /// temporary files of several writers. After an error, the backup does not exist.
    pub fn put(&self, snapshot: &Path, draft: Manifest, host: &str) -> io::Result<Manifest> {
        let part = self.begin(draft.id, host)?;
        let packed = || -> io::Result<Manifest> {
            let from = self.disk.open(snapshot, Open::Read)?;
            let stored = pack(from, self.disk.open(&part, Open::Create)?, &self.keyring)?;
            let schema = if self.keyring.encrypts() { SCHEMA_ENCRYPTED } else { SCHEMA };
            let recipients = self.keyring.recipients().to_vec();
            let manifest = Manifest { schema, stored, recipients, ..draft };
            let written = Sequential::new(self.disk.open(&part, Open::Read)?);
            unpack(written, (&manifest, &self.keyring), None)?;
            Ok(manifest)
        };
        let packed = packed();
        if packed.is_err() {
            // The partial file may have filled the disk.
            self.disk.remove_file(&part).unwrap_or_default();
        }
        let manifest = packed?;
        self.finish(&part, &manifest)?;
        Ok(manifest)
    }

    /// Returns the temporary path for a new backup, after removing this host's earlier unfinished
    /// files.
    pub fn begin(&self, id: BackupId, host: &str) -> io::Result<PathBuf> {
        self.disk.create_dir_all(self.on_disk()?)?;
        let own = format!("{PART}{host}");
        for name in self.names()?.into_keys().filter(|name| name.ends_with(&own)) {
            self.remove_file(&name)?;
        }
        self.path(&format!("{id}{PACKED}{own}"))
    }

    /// Renames a complete temporary file and writes its manifest. After an error, the backup does
    /// not exist.
    pub fn finish(&self, part: &Path, manifest: &Manifest) -> io::Result<()> {
        self.disk.rename(part, &self.path(&manifest.file_name())?)?;
        self.publish(manifest)
    }

    /// Opens a backup's stored snapshot file.
    pub fn open(&self, manifest: &Manifest) -> io::Result<Box<dyn DiskFile>> {
        self.disk.open(&self.path(&manifest.file_name())?, Open::Read)
    }

    /// Writes a backup's snapshot to a new file and verifies its checksums.
    ///
    /// # Errors
    /// `AlreadyExists` if `to` exists, `InvalidData` if the backup is damaged. A partial output
    /// file is removed.
    pub fn unpack(&self, manifest: &Manifest, to: &Path) -> io::Result<()> {
        let packed = self.reader(&manifest.file_name())?;
        let file = self.disk.open(to, Open::CreateNew)?;
        let written =
            unpack(packed, (manifest, &self.keyring), Some(&*file)).and_then(|()| file.sync());
        drop(file);
        if written.is_err() {
            self.disk.remove_file(to)?;
        }
        written
    }

    /// Reads a backup and verifies its checksums.
    ///
    /// # Errors
    /// `InvalidData` if the backup is damaged.
    pub fn check(&self, manifest: &Manifest) -> io::Result<()> {
        unpack(self.reader(&manifest.file_name())?, (manifest, &self.keyring), None)
    }

    /// Stores a backup's verification result.
    pub fn note_verified(&self, id: BackupId, verified: &Verified) -> io::Result<()> {
        self.write(id, VERIFIED, verified)
    }

    /// Deletes a backup. The manifest goes first, so a crash cannot leave a backup without data.
    pub fn remove(&self, id: BackupId) -> io::Result<()> {
        let endings = [MANIFEST, VERIFIED, PACKED, &format!("{PACKED}{ENCRYPTED}")];
        endings.iter().try_for_each(|ending| self.remove_file(&format!("{id}{ending}")))
    }

    /// Removes files that a crash left behind while a backup was being written or deleted.
    pub fn clear(&self) -> io::Result<()> {
        let names = self.names()?;
        let whole = |id: BackupId| names.contains_key(&format!("{id}{MANIFEST}"));
        let ids = names.keys().filter_map(|name| id_of(name));
        let newest = ids.filter(|id| whole(*id)).map(|id| id.at_s).max().unwrap_or_default();
        for (id, name) in names.keys().filter_map(|name| Some((id_of(name)?, name))) {
            // The listing may be stale, so check for the manifest directly.
            let is_left = id.at_s + LEFT_OVER_S < newest
                && (name.contains(PART)
                    || !whole(id) && self.file_size(&format!("{id}{MANIFEST}"))?.is_none());
            if is_left {
                self.remove_file(name)?;
            }
        }
        Ok(())
    }
}

/// The name of the cluster in the name of its directory, such as `shop-990344ff`.
#[must_use]
pub fn cluster_of(folder: &str) -> Option<&str> {
    let (cluster, digits) = folder.rsplit_once('-')?;
    let is_uuid = digits.len() == UUID_DIGITS && digits.chars().all(|it| it.is_ascii_hexdigit());
    is_uuid.then_some(cluster)
}

fn folder_name(cluster: &str, uuid: &str) -> String {
    let digits: String = uuid.chars().take(UUID_DIGITS).collect();
    format!("{cluster}-{digits}")
}

/// The backups that have a manifest.
pub(crate) fn ids(names: &BTreeMap<String, u64>) -> BTreeSet<BackupId> {
    names.keys().filter_map(|name| name.strip_suffix(MANIFEST)?.parse().ok()).collect()
}

/// Whether a backup has a verification result, good or bad.
pub(crate) fn was_tried(names: &BTreeMap<String, u64>, id: BackupId) -> bool {
    names.contains_key(&format!("{id}{VERIFIED}"))
}

/// The backup that a file belongs to.
fn id_of(name: &str) -> Option<BackupId> {
    let (id, ending) = name.split_once('.')?;
    let is_known = ending == "json"
        || ending == "verified.json"
        || ending == "db.zst"
        || ending == "db.zst.age"
        || ending.starts_with("db.zst.part-");
    id.parse().ok().filter(|_| is_known)
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind;

    use disk::sim::SimDisk;
    use sha2::{Digest, Sha256};

    use super::*;
    use crate::{Content, SnapshotFacts, generate_key, read_snapshot};

    const SNAPSHOT: &str = "/scratch/snapshot.db";

    /// A small snapshot as a member sends it.
    fn snapshot(disk: &SimDisk) -> (SnapshotFacts, Content) {
        disk.create_dir_all("/scratch".as_ref()).unwrap();
        let path = Path::new(SNAPSHOT);
        let mut writer = bolt::Writer::create(disk, path).unwrap();
        writer.bucket(b"key").unwrap();
        for revision in 2..200_i64 {
            let key = [&revision.to_be_bytes()[..], b"_", &[0; 8]].concat();
            writer.put(&key, format!("value {revision}").repeat(20).as_bytes()).unwrap();
        }
        writer.bucket(b"lease").unwrap();
        writer.put(&7_u64.to_be_bytes(), b"lease").unwrap();
        writer.finish().unwrap();
        let body = disk::read(disk, path).unwrap();
        let file = disk.open(path, Open::Write).unwrap();
        file.write_at(&Sha256::digest(&body), body.len() as u64).unwrap();
        file.sync().unwrap();
        disk.sync_dir("/scratch".as_ref()).unwrap();
        read_snapshot(disk, path).unwrap()
    }

    fn draft(at_s: u64, (facts, snapshot): (SnapshotFacts, Content)) -> Manifest {
        Manifest {
            schema: SCHEMA,
            id: BackupId { epoch: 1, revision: facts.revision, at_s },
            cluster: "shop".to_owned(),
            uuid: "0e88c01b-0ee3-4415-bd33-edbf5ddc6bad".to_owned(),
            node: "n2".to_owned(),
            facts,
            keys: None,
            hash: None,
            confirmed_by: None,
            snapshot,
            stored: Content::default(),
            build: "0.1.0".to_owned(),
            by_hand: false,
            recipients: Vec::new(),
        }
    }

    fn store(disk: &SimDisk) -> Store {
        let cluster = ("shop", "0e88c01b-0ee3-4415-bd33-edbf5ddc6bad");
        Store::new(Arc::new(disk.clone()), "/backups".as_ref(), cluster)
    }

    #[test]
    fn what_was_put_is_listed_and_comes_out_as_it_was_taken() {
        let disk = SimDisk::new();
        let (facts, content) = snapshot(&disk);
        assert_eq!((facts.revision, facts.rows, facts.leases), (199, 198, 1));
        let store = store(&disk);
        assert_eq!(store.folder(), Path::new("/backups/shop-0e88c01b"));
        assert_eq!(store.list().unwrap(), []);
        let manifest = store.put(SNAPSHOT.as_ref(), draft(5, (facts, content)), "h1").unwrap();
        assert!(manifest.stored.bytes * 4 < manifest.snapshot.bytes, "{manifest:?}");
        let verified = Verified::new(9);
        store.note_verified(manifest.id, &verified).unwrap();
        let listed = store.list().unwrap();
        let (id, verified) = (manifest.id, Some(verified));
        assert_eq!(listed, [Backup { id, manifest: Ok(manifest.clone()), verified, fault: None }]);
        store.unpack(&manifest, "/scratch/out.db".as_ref()).unwrap();
        let read = |path: &str| disk::read(&disk, path.as_ref()).unwrap();
        assert_eq!(read("/scratch/out.db"), read(SNAPSHOT));
        let again = store.unpack(&manifest, "/scratch/out.db".as_ref()).unwrap_err();
        assert_eq!(again.kind(), ErrorKind::AlreadyExists);
        let found = stores_in(&store.disk, "/backups".as_ref()).unwrap();
        assert_eq!(found.len(), 1);
        store.remove(id).unwrap();
        assert_eq!((store.list().unwrap(), store.names().unwrap()), (vec![], BTreeMap::new()));
    }

    #[test]
    fn any_flipped_bit_and_any_end_cut_off_is_found_and_nothing_is_written() {
        damage_is_found(Keyring::default());
        damage_is_found(Keyring::parse(&generate_key().0).unwrap());
    }

    fn damage_is_found(keyring: Keyring) {
        let disk = SimDisk::new();
        let taken = snapshot(&disk);
        let store = store(&disk).with_keyring(keyring);
        let manifest = store.put(SNAPSHOT.as_ref(), draft(5, taken), "h1").unwrap();
        let path = store.path(&manifest.file_name()).unwrap();
        let file = disk.open(&path, Open::Write).unwrap();
        for at in (0..manifest.stored.bytes).step_by(97) {
            let mut byte = [0];
            file.read_at(&mut byte, at).unwrap();
            file.write_at(&[byte[0] ^ 4], at).unwrap();
            let refused = store.unpack(&manifest, "/scratch/out.db".as_ref()).unwrap_err();
            assert_eq!(refused.kind(), ErrorKind::InvalidData, "byte {at}: {refused}");
            assert!(refused.to_string().contains(&manifest.id.to_string()), "{refused}");
            assert!(!disk.exists("/scratch/out.db".as_ref()).unwrap());
            file.write_at(&byte, at).unwrap();
        }
        file.write_at(b"more", manifest.stored.bytes).unwrap();
        assert!(store.unpack(&manifest, "/scratch/out.db".as_ref()).is_err());
        file.set_len(manifest.stored.bytes - 1).unwrap();
        assert!(store.unpack(&manifest, "/scratch/out.db".as_ref()).is_err());
        let told = store.list().unwrap().remove(0).manifest.unwrap_err();
        assert!(told.contains("bytes are there"), "{told}");
        let path = store.path(&format!("{}{MANIFEST}", manifest.id)).unwrap();
        disk.open(&path, Open::Write).unwrap().write_at(b"x", 90).unwrap();
        assert!(store.list().unwrap()[0].manifest.is_err());
    }

    /// A power cut at any step leaves the earlier backups intact and the new one complete or
    /// absent. The next attempt succeeds.
    #[test]
    fn a_backup_cut_off_at_any_step_is_whole_or_none() {
        for steps in 0.. {
            let disk = SimDisk::new();
            let taken = snapshot(&disk);
            let store = store(&disk);
            let first = store.put(SNAPSHOT.as_ref(), draft(5, taken.clone()), "h1").unwrap();
            disk.power_off_after(steps);
            let is_done = store.put(SNAPSHOT.as_ref(), draft(6, taken.clone()), "h1").is_ok();
            disk.crash(steps);
            let listed = store.list().unwrap();
            for backup in &listed {
                let manifest = backup.manifest.as_ref().expect("a whole one");
                store.check(manifest).unwrap();
            }
            assert!(listed.iter().any(|it| it.id == first.id), "after {steps} steps");
            assert!(!is_done || listed.len() == 2, "after {steps} steps");
            let next = store.put(SNAPSHOT.as_ref(), draft(7, taken.clone()), "h1").unwrap();
            store.put(SNAPSHOT.as_ref(), draft(7 + 2 * LEFT_OVER_S, taken), "h1").unwrap();
            store.clear().unwrap();
            let ids: BTreeSet<_> = store.list().unwrap().into_iter().map(|it| it.id).collect();
            assert!(ids.contains(&next.id));
            let of_none = store.names().unwrap().into_keys().find(|name| {
                id_of(name).is_none_or(|id| !ids.contains(&id)) || name.contains(PART)
            });
            assert_eq!(of_none, None, "after {steps} steps");
            if is_done {
                assert!(steps > 5, "{steps}");
                return;
            }
        }
    }
}
