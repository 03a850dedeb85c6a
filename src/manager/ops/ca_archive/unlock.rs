//! `--offline-key`: fetches the CA archive from the agents for one command. Its records are merged into
//! the PKI directory. Its secrets stay in memory, unless this machine keeps its own copies.

use std::{path::Path, sync::Arc};

use backup::Keyring;
use base::certificates::EncryptedCa;
use disk::Disk;
use pki::store::{AUTHORITY, ISSUERS, NEXT, Store, leaf};
use spec::ClusterSpec;
use tls::{
    Certificate,
    authority::{Authority, fingerprints, parse_all},
};

use super::{
    ArchiveError, BUNDLE, CaArchive, Hosts, KEY, has_unknown_secrets, is_secret, known_secrets,
    last_copy, memory::WithSecrets, send,
};
use crate::{
    connect::{self, options::AgentOptions},
    host_files::{HOST_FILES, read_file, write_file},
    outcome::{Failure, NO_AGENT, REFUSED, USAGE},
    provision::{
        enrol::{
            ledger::{Ledger, Record},
            tokens::shown,
        },
        lost_cluster,
        pending_rebuild::PendingRebuild,
        workstation::pki_of,
    },
    session::Session,
};

const NEXT_BUNDLE: &str = "next/ca.pem";

/// Gives the session an environment in which the PKI directory, by default the spec's, can sign and enrol.
pub async fn unlock(
    spec: &ClusterSpec,
    dir: Option<&Path>,
    key_file: &Path,
    agent_options: &AgentOptions,
    session: &mut Session,
) -> Result<(), Failure> {
    let environment = &*session.environment();
    let (disk, own) = (&*environment.disk, pki_of(spec)?);
    let keyring =
        Keyring::find(disk, key_file).map_err(|error| Failure::new(USAGE, error.to_string()))?;
    let pki = dir.unwrap_or(&own);
    let (has_key, is_rebuild) =
        (pki.join(KEY).exists(), PendingRebuild::read(pki, disk)?.is_some());
    if has_key && (is_rebuild || !send::is_enabled(spec)) {
        return Ok(());
    }
    let stored = if is_rebuild {
        let text =
            "the stored CA is missing from this directory\nRun `etcd-manager init --from` again";
        last_copy::read(disk, pki).ok_or_else(|| Failure::new(REFUSED, text))?
    } else {
        match fetch(spec, agent_options, last_copy::read(disk, pki)).await {
            Ok(None) | Err(Failure { code: NO_AGENT, .. }) if has_key => return Ok(()),
            Err(Failure { code: NO_AGENT, text, .. }) => {
                let missing = || Failure::new(NO_AGENT, text + &from_backups(spec, key_file));
                let stored = last_copy::read(disk, pki).ok_or_else(missing)?;
                session.note("no agent has sent the stored CA, so this command uses the copy that it last fetched");
                stored
            }
            fetched => fetched?.ok_or_else(|| {
                let text = "the cluster does not store its CA\nRun `etcd-manager backup setup URL` in the directory that has pki/ca/ca-key.pem";
                Failure::new(REFUSED, text)
            })?,
        }
    };
    let archive = CaArchive::decrypt(&stored, &keyring)?;
    // Any host can encrypt an archive, so the caller's own CA file decides which CA is genuine.
    let Some(cacert) = connect::credentials(spec, agent_options)?.cacert else {
        let text = "you have no credentials for this cluster\nRun `etcd-manager context add`";
        return Err(Failure::new(REFUSED, text));
    };
    if !fingerprints(&disk::read_small_text(&cacert)?).contains(&archive.fingerprint()) {
        let text = format!(
            "the stored CA is not in {}\nIf the CA was replaced, get your new credentials from the operator who replaced it",
            shown(&cacert)
        );
        return Err(Failure::new(REFUSED, text));
    }
    let store = Store::open(environment.disk.clone(), pki, &*environment.clock)?;
    let hosts = if is_rebuild { Hosts::Lost } else { Hosts::Running };
    Arc::make_mut(&mut session.environment).disk = archive.unlock_in(&store, &stored, hosts)?;
    Ok(())
}

/// Prefers `own` if the agents trust its CA instead of the one that they store, as after an offline rotation.
async fn fetch(
    spec: &ClusterSpec,
    agent_options: &AgentOptions,
    own: Option<EncryptedCa>,
) -> Result<Option<EncryptedCa>, Failure> {
    let mut agent = connect::require_agent(spec, agent_options).await?;
    let fetched = send::fetch(&mut agent).await;
    let (stored, bundle) = fetched.map_err(|error| Failure::new(REFUSED, error.to_string()))?;
    let is_trusted = |it: &EncryptedCa| fingerprints(&bundle).contains(&it.fingerprint);
    let stored =
        stored.map(|it| own.filter(|own| is_trusted(own) && !is_trusted(&it)).unwrap_or(it));
    Ok(stored.filter(|_| send::is_enabled(spec)))
}

/// The advice for getting the CA without an agent.
fn from_backups(spec: &ClusterSpec, key_file: &Path) -> String {
    let Some(from) = send::destination(spec) else { return String::new() };
    let has_credentials = spec.backup.iter().any(|it| it.credentials_file.is_some());
    format!(
        "\nTo read the CA from the backups instead, which also renews your certificate if it has expired, run:\n  etcd-manager init {} --from {}{} --offline-key {}",
        spec.name,
        base::shell::word(&from),
        if has_credentials { " --credentials-file FILE" } else { "" },
        base::shell::word(&shown(key_file))
    )
}

impl CaArchive {
    fn text(&self, name: &str) -> &str {
        self.files.get(Path::new(name)).map_or("", String::as_str)
    }

    /// Like [`Self::merge_into`], and keeps the encrypted archive for when no agent answers.
    pub(crate) fn unlock_in(
        &self,
        store: &Store,
        stored: &EncryptedCa,
        hosts: Hosts,
    ) -> Result<Arc<dyn Disk>, Failure> {
        let disk = self.merge_into(store, &stored.digest, hosts)?;
        last_copy::write(&*disk, &store.dir, stored)?;
        Ok(disk)
    }

    /// Returns a disk that also has the secrets. An interrupted call can be repeated.
    pub(super) fn merge_into(
        &self,
        store: &Store,
        digest: &str,
        hosts: Hosts,
    ) -> Result<Arc<dyn Disk>, Failure> {
        // Only a holder of the CA's key can have made an archive that passes this check.
        let genuine = Authority::parse(
            self.bundle().as_bytes(),
            self.text(KEY).as_bytes(),
            Path::new(AUTHORITY),
        );
        genuine.map_err(|error| Failure::failed(format!("cannot load the stored CA: {error}")))?;
        if store.dir.join(KEY).exists() {
            self.archive_replaced(store)?;
        }
        let (disk, has_key) = (&*store.disk, store.dir.join(KEY).exists());
        if !has_key {
            self.write_bundles(store)?;
        }
        let is_newer = has_unknown_secrets(digest, &known_secrets(store));
        let secrets = WithSecrets::new(store.disk.clone());
        for (name, text) in self.files.iter().filter(|(name, _)| is_secret(name)) {
            let (path, content) = (store.dir.join(name), text.as_bytes());
            let is_host_file = name.starts_with(HOST_FILES);
            if is_host_file && is_newer && read_file(disk, &path)?.is_some_and(|it| it != content) {
                let label = name.file_name().unwrap_or_default().to_string_lossy();
                store.move_to_archive(&name.to_string_lossy(), &label)?;
            }
            if !has_key {
                secrets.insert(&path, content)?;
                // A new secret is kept on disk only until the cluster has stored it.
                if read_file(disk, &path)?.is_some_and(|it| it == content) {
                    disk.remove_file(&path)?;
                }
            } else if is_host_file && !path.exists() {
                write_file(disk, &path, content)?;
            }
        }
        self.mark_known(store)?;
        self.merge_records(store, hosts)?;
        Ok(if has_key { store.disk.clone() } else { Arc::new(secrets) })
    }

    /// Archives the directory's CA if another workstation has replaced it, or has started to.
    fn archive_replaced(&self, store: &Store) -> Result<(), Failure> {
        let own = parse_all(&store.trusted()?);
        let signer = |bundle| parse_all(self.text(bundle)).into_iter().next();
        if [BUNDLE, NEXT_BUNDLE].into_iter().filter_map(signer).all(|ca| own.contains(&ca)) {
            return Ok(());
        }
        let own = leaf(&store.authority_file())?;
        let is_successor = signer(BUNDLE)
            .is_some_and(|it| cluster_of(&it) == cluster_of(&own) && it.not_after >= own.not_after);
        if !is_successor || known_secrets(store).is_empty() {
            return Err(other_authority(store));
        }
        // In this order, because a next CA without a current one would be put into use.
        for name in [NEXT, AUTHORITY].into_iter().filter(|it| store.dir.join(it).exists()) {
            store.move_to_archive(name, name)?;
        }
        Ok(())
    }

    fn write_bundles(&self, store: &Store) -> Result<(), Failure> {
        let stored = parse_all(self.bundle());
        let stored = stored.first().and_then(cluster_of);
        if leaf(&store.authority_file()).is_ok_and(|own| cluster_of(&own) != stored) {
            return Err(other_authority(store));
        }
        for name in [BUNDLE, NEXT_BUNDLE] {
            let (path, text) = (store.dir.join(name), self.text(name));
            if !text.is_empty() {
                write_file(&*store.disk, &path, text.as_bytes())?;
            } else if path.exists() {
                store.disk.remove_file(&path)?;
            }
        }
        Ok(())
    }

    fn merge_records(&self, store: &Store, hosts: Hosts) -> Result<(), Failure> {
        let (disk, enrolments) = (&*store.disk, Ledger { pki: store.dir.clone() });
        if let Some(text) = self.files.get(Path::new("ca/issued.json")) {
            let mut ledger = store.ledger()?;
            ledger.absorb(serde_json::from_str(text).ok().ok_or(ArchiveError::Damaged)?);
            store.save_ledger(&ledger)?;
        }
        if hosts == Hosts::Lost {
            return Ok(());
        }
        let issued = |it: Certificate| it.not_after - it.lifetime();
        for (name, text) in &self.files {
            let path = store.dir.join(name);
            if name.starts_with(ISSUERS) {
                if leaf(&path).ok().map(issued) < parse_all(text).pop().map(issued) {
                    write_file(disk, &path, text.as_bytes())?;
                }
            } else if name.starts_with("enrolment")
                && !path.exists()
                && let Ok(Record { was_enrolled: true, issuer, .. }) = serde_json::from_str(text)
            {
                // Open tokens stay with the workstation that created them, so each works only once.
                let host = name.file_stem().unwrap_or_default().to_string_lossy();
                enrolments.update(disk, &host, |record| {
                    record.close();
                    record.issuer = issuer;
                })?;
            }
        }
        Ok(lost_cluster::mark_created(&store.dir, disk)?)
    }
}

fn cluster_of(ca: &Certificate) -> Option<&str> {
    ca.common_name.split(" CA ").next()
}

fn other_authority(store: &Store) -> Failure {
    let text = format!(
        "{} belongs to another CA than the one that the cluster stores\nIf its CA was replaced, move its `ca` directory away. Otherwise give each cluster's spec its own directory",
        shown(&store.dir)
    );
    Failure::new(REFUSED, text)
}
