//! Takes a snapshot from a healthy voter, for a backup or to measure the key space.

use std::path::Path;

use backup::{BackupId, Content, KeysHash, Manifest, SnapshotFacts, UnmanagedCluster, UsageQuery};
use client::KvHash;
use disk::Open;
use futures::future::join_all;

use crate::{
    catalog::{
        read_keys,
        usage::{
            measure_snapshot,
            report::{Database, UsageReport},
        },
    },
    endpoints::{
        EndpointOptions, answer::MemberAnswer, login_problem, missing_role, reader::SnapshotError,
        view::ClusterView,
    },
    environment::Environment,
    outcome::{Failure, REFUSED},
    private_dir,
    reporter::Reporter,
};

/// Measures the key space in a temporary snapshot.
pub async fn usage(
    options: EndpointOptions,
    query: &UsageQuery,
    environment: &Environment,
    reporter: &mut dyn Reporter,
) -> Result<UsageReport, Failure> {
    reporter.step("Reading a snapshot".to_owned());
    let at_ms = base::unix_ms(environment.clock.wall());
    let download = move |dir: &Path, environment: &Environment| {
        let (disk, path) = (&*environment.disk, dir.join("snapshot.db"));
        block_on(Box::pin(async {
            let view = ClusterView::survey(&options).await?;
            let (facts, _) =
                from_any(&view, async |source| receive(source, environment, &path).await).await?.0;
            // The open file outlasts its directory.
            Ok((disk.open(&path, Open::Read)?, facts, largest_database(&view).await))
        }))
    };
    let parent = std::env::temp_dir();
    let download = private_dir::run(&parent, "download", environment, download);
    let (file, facts, database) = crate::reporter::polling(
        &environment.meter,
        |it| reporter.update(&|| it.to_owned()),
        download,
    )
    .await?;
    let scratch = read_keys::scratch(None, file.len()?, environment)?;
    let mut report = measure_snapshot(
        file,
        Path::new("the snapshot"),
        facts.revision,
        query,
        &scratch,
        reporter,
    )?;
    if let Some(database) = database {
        report.set_database(database, facts.revision);
    }
    report.until.at_ms = Some(at_ms);
    report.age_ms = Some(base::unix_ms(environment.clock.wall()).saturating_sub(at_ms));
    Ok(report)
}

async fn largest_database(view: &ClusterView) -> Option<Database> {
    let reader = &view.answers.iter().max_by_key(|it| it.status.db_bytes)?.reader;
    let status = reader.status().await.ok()?;
    Some(Database {
        member: view.name_of(status.member),
        bytes: status.db_bytes,
        quota_bytes: reader
            .counters()
            .await
            .quota_bytes
            .filter(|bytes| *bytes > 0)
            .or(status.quota_bytes),
        free_bytes: status.db_bytes.checked_sub(status.db_in_use_bytes),
    })
}

/// Writes a snapshot to `path`. Returns warnings, and a manifest that lacks the epoch and the
/// writer's identity. Blocks.
pub(super) fn take(
    options: &EndpointOptions,
    path: &Path,
    environment: &Environment,
) -> Result<(Manifest, Vec<String>), Failure> {
    block_on(Box::pin(async {
        let view = ClusterView::survey(options).await?;
        let taken =
            from_any(&view, async |source| take_from(&view, source, path, environment).await);
        let ((manifest, own), mut warnings) = taken.await?;
        warnings.extend(own);
        if join_all(view.answers.iter().map(|it| it.reader.serves_v2())).await.contains(&true) {
            warnings
                .push("the cluster serves API v2, whose keys are not in this backup".to_owned());
        }
        Ok((manifest, warnings))
    }))
}

fn block_on<T>(work: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let result = runtime.block_on(work);
    runtime.shutdown_background();
    result
}

/// Tries each healthy voter, the leader last. Also returns the errors of other members.
async fn from_any<T>(
    view: &ClusterView,
    attempt: impl AsyncFn(&MemberAnswer) -> Result<T, Failure>,
) -> Result<(T, Vec<String>), Failure> {
    if let Some(split) = view.split.as_ref().filter(|it| !it.has_majority) {
        return Err(split.refusal());
    }
    let mut sources: Vec<&MemberAnswer> = view.healthy_voters().collect();
    sources.sort_by_key(|it| it.status.leader == Some(it.status.member));
    let mut errors: Vec<String> = view.unreachable.iter().map(|it| it.1.clone()).collect();
    errors.extend(view.answers.iter().filter_map(|it| it.fault.clone()));
    let doctor = "run `etcd-manager doctor --endpoints URLS --cluster`";
    errors.extend(view.disagreements().into_iter().map(|it| it.advising(doctor).to_string()));
    if sources.is_empty() && !view.suspects.members.is_empty() {
        errors.push(
            "To save one member's data regardless, pass only its URL, without --cluster".to_owned(),
        );
    } else if sources.is_empty() {
        errors.push("Start or reconnect the missing members. `etcd-manager status --endpoints URLS --cluster` lists them".to_owned());
        errors.push("`etcdctl snapshot save` needs no quorum, unless it must log in with a password. Its file may lack the latest writes".to_owned());
        return Err(Failure::failed(format!(
            "cannot take a snapshot: no voter that answered has a quorum\n{}",
            errors.join("\n")
        )));
    }
    for source in sources {
        match Box::pin(attempt(source)).await {
            Ok(taken) => return Ok((taken, errors)),
            // Every member would reject this user.
            Err(Failure { code: REFUSED, text, .. }) => {
                return Err(Failure::failed(format!(
                    "cannot take a snapshot of the cluster: {text}"
                )));
            }
            Err(failure) if failure.text.contains(&source.reader.url) => errors.push(failure.text),
            Err(failure) => errors.push(format!("{}: {}", source.reader.url, failure.text)),
        }
    }
    Err(Failure::failed(format!(
        "cannot take a snapshot from a healthy voter:\n{}",
        errors.join("\n")
    )))
}

async fn receive(
    source: &MemberAnswer,
    environment: &Environment,
    path: &Path,
) -> Result<(SnapshotFacts, Content), Failure> {
    let (disk, meter) = (&*environment.disk, &environment.meter);
    let file = disk.open(path, Open::Create)?;
    file.set_len(0)?;
    backup::require_free_space(disk, path.parent().unwrap_or(path), source.status.db_bytes)?;
    let (mut download, total) = (Box::pin(source.reader.snapshot(&*file)), source.status.db_bytes);
    let received = loop {
        meter.set("receiving", file.len()?, total);
        if let Ok(result) =
            tokio::time::timeout(crate::reporter::POLL_INTERVAL, &mut download).await
        {
            break result;
        }
    };
    meter.add(total);
    received.map_err(|error| {
        let rejection = match &error {
            SnapshotError::Client(error) => login_problem(error),
            SnapshotError::Stream(message) => missing_role(message),
            SnapshotError::Disk(_) => None,
        };
        rejection.map_or_else(|| Failure::failed(error.to_string()), |it| Failure::new(REFUSED, it))
    })?;
    Ok(backup::read_snapshot(disk, path)?)
}

/// Also returns a warning unless the other members confirm the snapshot.
async fn take_from(
    view: &ClusterView,
    source: &MemberAnswer,
    path: &Path,
    environment: &Environment,
) -> Result<(Manifest, Option<String>), Failure> {
    let at_s = base::unix_ms(environment.clock.wall()) / 1000;
    let (facts, snapshot) = receive(source, environment, path).await?;
    let (reader, revision) = (&source.reader, facts.revision);
    let (keys, hash) = tokio::join!(reader.count_keys(revision), reader.hash(revision));
    let node = view.name_of(source.status.member);
    let voters: Vec<_> =
        view.voters().map(|it| (view.name_of(it.id), it.peer_urls.clone())).collect();
    let mut votes = compare(view, source, revision, hash).await;
    if voters.len() == 1 {
        votes.same.push(node.clone());
    } else if votes == Votes::default() && view.healthy_voters().count() > 1 {
        // The revision may have been compacted, so compare the members as they are now.
        let latest = reader.hash(0).await;
        let later = latest.map(|it| it.current.get()).filter(|it| *it > revision);
        votes = compare(view, source, later.unwrap_or(0), latest).await;
    }
    let warning = if voters.is_empty() {
        Some("the backup is unconfirmed, and lacks the member list: a grpc-proxy hides the members. Pass their own URLs to --endpoints".to_owned())
    } else {
        votes.verdict(&node)?
    };
    let cluster =
        UnmanagedCluster { id: view.id, version: source.status.version.clone(), voters, job: None };
    let manifest = Manifest {
        schema: 1,
        id: BackupId { epoch: 1, revision, at_s },
        cluster: String::new(),
        uuid: String::new(),
        node,
        facts,
        keys,
        hash: hash.map(|it| KeysHash { hash: it.hash, compact_revision: it.compact_revision }),
        confirmed_by: Some(votes.same),
        snapshot,
        stored: Content::default(),
        build: control::build_name().to_owned(),
        manual: false,
        pinned: false,
        unmanaged: Some(Box::new(cluster)),
        recipients: Vec::new(),
    };
    Ok((manifest, warning))
}

/// The other voters whose hashes could be compared with the source's.
#[derive(Debug, Default, PartialEq, Eq)]
struct Votes {
    same: Vec<String>,
    different: Vec<String>,
}

impl Votes {
    /// Fails unless the source is in the majority of the compared members.
    fn verdict(&self, node: &str) -> Result<Option<String>, Failure> {
        if self.different.is_empty() {
            return Ok(self.same.is_empty().then(|| format!(
                "the backup is unconfirmed: no second member confirmed the data of {node}. Pass --cluster, or the URLs of two healthy voters"
            )));
        }
        let text = |odd: &str, rest: &str| {
            format!(
                "the data of {odd} differs from that of {rest}. Compare the members with `etcdctl endpoint hashkv --cluster`"
            )
        };
        let different = self.different.join(", ");
        if self.different.len() > self.same.len() {
            Err(Failure::failed(text(node, &different)))
        } else {
            Ok(Some(text(&different, &format!("{node}, {}", self.same.join(", ")))))
        }
    }
}

/// Asks one member at a time, because a hash reads the whole database. Stops at a majority.
async fn compare(
    view: &ClusterView,
    source: &MemberAnswer,
    revision: i64,
    own: Option<KvHash>,
) -> Votes {
    let mut votes = Votes::default();
    // Behind a grpc-proxy, any member may answer.
    let Some(own) = own.filter(|_| !view.members.is_empty()) else { return votes };
    let is_comparable = |it: &KvHash| {
        it.compact_revision == own.compact_revision && (revision > 0 || it.current == own.current)
    };
    for other in view.healthy_voters().filter(|it| it.status.member != source.status.member) {
        if let Some(hash) = other.reader.hash(revision).await.filter(is_comparable) {
            let side = if hash.hash == own.hash { &mut votes.same } else { &mut votes.different };
            side.push(view.name_of(other.status.member));
        }
        if votes.same.len() >= view.members.len() / 2 {
            break;
        }
    }
    votes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_source_outside_the_majority_is_rejected() {
        let warns = |same, different| {
            let votes = Votes {
                same: vec![String::new(); same],
                different: vec![String::new(); different],
            };
            votes.verdict("a").ok().map(|warning| warning.is_some())
        };
        assert_eq!(warns(1, 0), Some(false));
        assert_eq!([warns(0, 0), warns(1, 1)], [Some(true); 2]);
        assert_eq!([warns(0, 1), warns(1, 2)], [None; 2]);
        let votes = Votes { same: vec!["b".to_owned()], different: vec!["c".to_owned()] };
        assert!(
            votes.verdict("a").ok().flatten().unwrap().contains("of c differs from that of a, b")
        );
    }
}
