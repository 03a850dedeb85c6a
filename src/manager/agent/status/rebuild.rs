//! Decides whether the cluster could be rebuilt after the loss of all hosts. Pure.

use std::{
    collections::BTreeSet,
    path::Path,
    time::{Duration, UNIX_EPOCH},
};

use backup::{Backup, ListedLocation};
use base::certificates::EncryptedCa;
use control::ControlState;
use host::{
    KitReport, UploadReport,
    problem::{Problem, ProblemCode, Subject},
};
use serde::{Deserialize, Serialize};
use spec::{BackupSpec, ClusterSpec};

use super::binaries::StoredBinaries;
use crate::{
    backups::kit::stamp,
    hosts::HostAnswer,
    rebuild_check::{self, Missing, StoredPaths},
};

const SET_UP: &str = "Run `etcd-manager backup setup URL --ssh USER` on the workstation, with `--credentials-file FILE` if the store needs credentials";
const SEND_CA: &str =
    "Run `etcd-manager apply` on a workstation, in a clone with `--offline-key FILE`";
const ON_HOSTS: &str = "every backup directory is on a host's root or data file system";
const MOUNT: &str = "Mount storage from another machine there, or add an object store with `etcd-manager backup setup`";
const WAIT: &str =
    "Check again in a few seconds. The agents update it automatically while they have a quorum";
const NO_LEADER: &str = "Check again when the agents have a leader, which lists the object stores";
const REPLACED: &str = "See `etcd-manager explain cluster-replaced`";
const UPLOAD: &str = "Fix the upload failure that `etcd-manager status` reports";
const CREATE: &str = "Run `etcd-manager backup create`";

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::struct_excessive_bools, reason = "the fields of a JSON document")]
pub struct RebuildReport {
    /// Whether the spec sets `include-ca`.
    pub configured: bool,
    /// Whether one object store, or else every mounted directory, has a backup, the current kit and the current
    /// CA, and they suffice for a rebuild together with `needs`.
    pub ready: bool,
    /// Whether the destination is up to date, but lacks something that only the operator can add.
    #[serde(default)]
    pub blocked: bool,
    /// The files that a rebuild needs and the backups never hold, by their paths on the hosts.
    #[serde(default)]
    pub needs: Vec<String>,
    /// Whether that destination is an object store. A directory may be on a host's own disk.
    pub off_host: bool,
    pub summary: String,
    /// The next step, unless it is ready.
    pub remedy: Option<String>,
    /// The hosts' stock etcd. A rebuild needs these digests in the workstation's `binaries.sum`.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub binaries: BTreeSet<host::BinaryDigest>,
}

pub(super) struct Evidence<'a> {
    spec: &'a BackupSpec,
    ca: Option<&'a EncryptedCa>,
    missing: BTreeSet<Missing>,
    /// The stamp of a current kit.
    stamp: String,
    epoch: u64,
    /// The host, the destination and the report of each kit.
    kits: Vec<(&'a str, &'a str, &'a KitReport)>,
    listings: &'a [ListedLocation],
    /// The object stores whose uploads fail. Their listings may be missing.
    failing: Vec<&'a str>,
    /// Whether another cluster was rebuilt from these backups.
    is_replaced: bool,
    binaries: StoredBinaries<'a>,
}

impl<'a> Evidence<'a> {
    pub(super) fn of(
        cluster: &'a ClusterSpec,
        spec: &'a BackupSpec,
        state: &'a ControlState,
        bundle: &str,
        answers: &'a [HostAnswer],
        listings: &'a [ListedLocation],
    ) -> Self {
        let kits = answers.iter().flat_map(|answer| {
            let own = answer.facts.iter().flat_map(|facts| &facts.kits);
            own.map(|(to, kit)| (answer.host.as_str(), to.as_str(), kit))
        });
        let mut problems = answers.iter().flat_map(|it| &it.facts).flat_map(|it| &it.problems);
        let uploads = answers.iter().flat_map(|it| &it.facts).flat_map(|it| &it.uploads);
        Self {
            failing: uploads.filter(|it| it.failure.is_some()).map(|it| it.url.as_str()).collect(),
            is_replaced: problems.any(|it| it.code == ProblemCode::ClusterReplaced),
            spec,
            ca: state.trust.ca.as_ref(),
            missing: missing(
                cluster,
                state.trust.ca.as_ref(),
                &tls::authority::fingerprints(bundle),
            ),
            stamp: stamp(state),
            epoch: state.lineage().map_or(0, |it| it.epoch.get()),
            kits: kits.collect(),
            listings,
            binaries: StoredBinaries::of(cluster, answers),
        }
    }

    /// `knows_stores` is false while no agent lists the object stores.
    pub(super) fn report(&self, knows_stores: bool) -> RebuildReport {
        let (configured, needs) = (self.spec.include_ca, rebuild_check::own_files(&self.missing));
        let binaries = self.binaries.digests();
        let base = RebuildReport { configured, needs, binaries, ..RebuildReport::default() };
        let off_host = !self.spec.stores.is_empty();
        match self.complete_destination() {
            Ok(to) => {
                if let Some(fault) = self.missing.iter().find(|it| it.remedy().is_some()) {
                    let summary = format!("not ready for the loss of all hosts: {fault}");
                    return RebuildReport {
                        blocked: true,
                        summary,
                        remedy: fault.remedy(),
                        ..base
                    };
                }
                let mut summary = if off_host {
                    format!("can be rebuilt from {to} after the loss of all hosts")
                } else {
                    format!(
                        "can be rebuilt from {to} if that directory survives the loss of all hosts"
                    )
                };
                if !base.needs.is_empty() {
                    summary += &format!(", with your own copies of {}", base.needs.join(", "));
                }
                RebuildReport { ready: true, off_host, summary, ..base }
            }
            Err(_) if off_host && !knows_stores && self.lasting_fault().is_none() => {
                let stores = self.destinations();
                let kits = self
                    .kits
                    .iter()
                    .filter(|it| it.2.stamp.is_some() && stores.iter().any(|to| to == it.1));
                let last = kits.map(|it| it.2.checked_ms).max().map(|at_ms| {
                    let at = UNIX_EPOCH + Duration::from_millis(at_ms);
                    format!(
                        "; the rebuild kit was last checked at {}",
                        humantime::format_rfc3339_seconds(at)
                    )
                });
                let summary = format!(
                    "cannot check now whether a rebuild is possible{}",
                    last.unwrap_or_default()
                );
                RebuildReport { summary, remedy: Some(NO_LEADER.to_owned()), ..base }
            }
            Err((cause, remedy)) => RebuildReport {
                summary: format!("not ready for the loss of all hosts: {cause}"),
                remedy: Some(remedy.to_owned()),
                ..base
            },
        }
    }

    /// The workstation sends the CA after an apply, so a missing one is expected while `is_busy`.
    pub(super) fn warnings(&self, uploads: &[UploadReport], is_busy: bool) -> Vec<Problem> {
        let not_ready = |text: &str| Problem::of_cluster(ProblemCode::RebuildNotReady, text);
        let ca = self.ca_fault().filter(|_| self.spec.include_ca && !is_busy);
        let mut warnings = Vec::from_iter(ca.map(|cause| not_ready(&cause).advising(SEND_CA)));
        if self.spec.include_ca && self.destinations().is_empty() {
            warnings.push(not_ready(ON_HOSTS).advising(MOUNT));
        }
        let failures = self.destinations().into_iter().filter_map(|to| self.binaries.failure(&to));
        warnings.extend(failures.map(|(cause, remedy)| not_ready(&cause).advising(remedy)));
        for (host, to, kit) in &self.kits {
            let is_covered = |it: &UploadReport| {
                it.url == *to && (it.failure.is_some() || self.current(to).is_some())
            };
            if let Some(why) = kit.failure.as_ref().filter(|_| !uploads.iter().any(is_covered)) {
                let host = if host.is_empty() { "this host" } else { host };
                let text =
                    format!("{host} cannot store the rebuild kit with the backups in {to}: {why}");
                warnings.push(Problem {
                    subject: Subject::Destination((*to).to_owned()),
                    ..not_ready(&text)
                });
            }
        }
        warnings
    }

    /// A cause that does not depend on a listing, and its remedy.
    fn lasting_fault(&self) -> Option<(String, &'static str)> {
        if self.is_replaced {
            return Some((
                "a rebuild would use the cluster that replaced this one".to_owned(),
                REPLACED,
            ));
        }
        if !self.spec.include_ca {
            let cause = if self.spec.stores.is_empty() {
                "off-host backups are not set up"
            } else {
                "the backups do not include the CA"
            };
            return Some((format!("{cause} (see `backup setup`)"), SET_UP));
        }
        self.ca_fault().map(|cause| (cause, SEND_CA))
    }

    /// Names the destinations that have everything, or else a cause and its remedy.
    fn complete_destination(&self) -> Result<String, (String, &'static str)> {
        self.lasting_fault().map_or(Ok(()), Err)?;
        let all = self.destinations();
        if all.is_empty() {
            return Err((ON_HOSTS.to_owned(), MOUNT));
        }
        let mut remedy = CREATE;
        let (mut complete, mut causes) = (Vec::new(), Vec::new());
        for to in all {
            match self.current(&to) {
                Some(kit) if self.lacks_deltas(&kit.location) => {
                    causes.push(format!("{to} lacks some deltas after its latest backup"));
                }
                Some(kit) if self.has_backup(&kit.location) => {
                    if let Some((cause, advice)) = self.binaries.fault(&to) {
                        causes.push(cause);
                        remedy = advice;
                        continue;
                    }
                    let at = UNIX_EPOCH + Duration::from_millis(kit.checked_ms);
                    complete
                        .push(format!("{to} (checked {})", humantime::format_rfc3339_seconds(at)));
                }
                Some(_) if self.failing.contains(&to.as_str()) => {
                    causes.push(format!("uploads to {to} fail, so its backups are unconfirmed"));
                    remedy = UPLOAD;
                }
                Some(_) => causes
                    .push(format!("no usable backup for the offline key is confirmed in {to}")),
                None if self.kits.iter().any(|it| it.1 == to && it.2.stamp.is_some()) => {
                    causes.push(format!("the rebuild kit in {to} is being updated"));
                    remedy = WAIT;
                }
                None => causes.push(format!("no current rebuild kit is confirmed in {to}")),
            }
        }
        // Any directory may be the only one that is off the hosts, so all must be complete.
        if causes.is_empty() || !self.spec.stores.is_empty() && !complete.is_empty() {
            return Ok(complete.join(" or "));
        }
        Err((causes.join("; "), remedy))
    }

    /// The object stores, or else the directories that no host has on its own file system.
    fn destinations(&self) -> Vec<String> {
        if !self.spec.stores.is_empty() {
            return self.spec.stores.iter().map(ToString::to_string).collect();
        }
        let all = self.spec.to.iter().map(|dir| dir.display().to_string());
        all.filter(|to| !self.kits.iter().any(|it| it.1 == to && it.2.is_on_host)).collect()
    }

    fn ca_fault(&self) -> Option<String> {
        let fault = self.missing.iter().find(|it| matches!(it, Missing::Ca | Missing::CurrentCa));
        let earlier = "the CA that is stored with the backups is encrypted to earlier recipients";
        let is_earlier = self.ca.is_some_and(|ca| !ca.is_encrypted_to(&self.spec.recipients));
        fault.map(ToString::to_string).or_else(|| is_earlier.then(|| earlier.to_owned()))
    }

    fn current(&self, destination: &str) -> Option<&KitReport> {
        let mut there = self.kits.iter().filter(|it| it.1 == destination).map(|it| it.2);
        there.find(|kit| kit.stamp.as_ref() == Some(&self.stamp))
    }

    /// Applies only to object stores. A gap in a directory has its own warning.
    fn lacks_deltas(&self, location: &str) -> bool {
        let mut there = self.listings.iter().filter(|it| it.store.dir().as_os_str() == location);
        !self.spec.stores.is_empty() && there.any(|it| it.inventory.gap_after().is_some())
    }

    fn has_backup(&self, location: &str) -> bool {
        let is_usable = |backup: &Backup| {
            backup.id.epoch == self.epoch
                && (backup.verified.is_some() || !self.spec.verify)
                && backup.whole().is_some_and(|manifest| {
                    self.spec.recipients.iter().all(|key| manifest.recipients.contains(key))
                })
        };
        // The location of another host's directory starts with `HOST:`.
        let there = self.listings.iter().filter(|it| {
            let label = it.store.dir().to_string_lossy();
            label.strip_suffix(location).is_some_and(|host| host.is_empty() || host.ends_with(':'))
        });
        there.flat_map(|it| &it.inventory.backups).any(is_usable)
    }
}

fn missing(spec: &ClusterSpec, ca: Option<&EncryptedCa>, trusted: &[String]) -> BTreeSet<Missing> {
    let (secrets, stored) =
        (rebuild_check::secrets(spec), ca.map(|it| StoredPaths::in_digest(&it.digest)));
    let is_stored =
        |path: &Path| secrets.contains(path) && stored.is_some_and(|it| it.contains(path));
    rebuild_check::missing(spec, ca.map(|it| it.fingerprint.as_str()), trusted, is_stored)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_missing_or_outdated_part_is_named() {
        let text = "[cluster]\nname = 'c'\n[[node]]\nname = 'n'\nhost = '127.0.0.1'\n[backup]\n\
                    to = 's3://b'\nkey-file = '/k'\nrecipients = 'age1a'\ninclude-ca = true";
        let cluster = spec::parse("/c/cluster.toml".as_ref(), text).unwrap().spec;
        let ca = |fingerprint: &str, recipient: &str| EncryptedCa {
            fingerprint: fingerprint.to_owned(),
            recipients: vec![recipient.to_owned()],
            digest: String::new(),
            data: Vec::new(),
        };
        let kit = |stamp: &str| KitReport { stamp: Some(stamp.to_owned()), ..KitReport::default() };
        let failed = KitReport { failure: Some("denied".to_owned()), ..KitReport::default() };
        for (ca, kit, cause, warnings) in [
            (None, kit("new"), "not stored", 1),
            (Some(ca("f0", "age1a")), kit("new"), "is outdated", 1),
            (Some(ca("f1", "age1b")), kit("new"), "earlier recipients", 1),
            (Some(ca("f1", "age1a")), kit("old"), "being updated", 0),
            (Some(ca("f1", "age1a")), failed, "no current rebuild kit", 1),
            (Some(ca("f1", "age1a")), kit("new"), "no usable backup", 0),
        ] {
            let evidence = Evidence {
                spec: cluster.backup.as_ref().unwrap(),
                ca: ca.as_ref(),
                missing: missing(&cluster, ca.as_ref(), &["f1".to_owned()]),
                stamp: "new".to_owned(),
                epoch: 1,
                kits: vec![("h", "s3://b", &kit)],
                listings: &[],
                failing: Vec::new(),
                is_replaced: false,
                binaries: StoredBinaries::default(),
            };
            let is_unchecked = evidence.report(false).summary.starts_with("cannot check now");
            assert_eq!(is_unchecked, evidence.ca_fault().is_none(), "{cause}");
            let report = evidence.report(true);
            assert!(!report.ready && report.summary.contains(cause), "{report:?}");
            assert_eq!(evidence.warnings(&[], false).len(), warnings, "{cause}");
            let failing = Evidence { failing: vec!["s3://b"], ..evidence }.report(true);
            assert_eq!(failing.remedy.as_deref() == Some(UPLOAD), cause == "no usable backup");
        }
    }
}
