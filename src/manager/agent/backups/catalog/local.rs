//! Lists and reads the directories of this host, and the object stores as this host reaches them. Nothing here needs write access or a
//! running cluster. Only describing deltas needs a key.

use std::{
    io::{self, ErrorKind},
    path::{Path, PathBuf},
    time::Duration,
};

use backup::{
    DIGEST_VERSION, ListedLocation, RevisionRange, Store, TimeSpan, stores_at, stores_in,
};
use bytes::Bytes;
use futures::future::join_all;
use spec::{BackupSpec, StoreUrl};
use tonic::Status;
use wire::agentpb::{
    BackupDirectories, DescribeDeltasRequest, DescribeDeltasResponse, ReadBackupFileRequest,
    StoreListing,
    describe_deltas_request::{Range, Subject},
    describe_deltas_response::Span,
};

use crate::{
    backups::{
        destination::in_directory,
        dirs::{CHECK_MAX, in_dir, keyring},
        error::BackupError,
        remote,
    },
    cluster::AgentContext,
};

const READ_MAX: Duration = Duration::from_secs(60);

/// How a listing describes the deltas.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Detail {
    /// One entry for each file, as it is now.
    Files,
    /// One entry for each unbroken run. The deltas cannot be read, and earlier clusters may be omitted.
    Summary,
}

/// The locations to list.
struct Scope {
    cluster: String,
    directories: Vec<PathBuf>,
    /// `None` if the directories come from the request.
    desired: Option<BackupSpec>,
}

impl Scope {
    /// Uses the current spec. The caller's directories are used only if there is no spec.
    fn of(cluster: &AgentContext, given: Option<&BackupDirectories>) -> Option<Self> {
        let Some(spec) = cluster.spec().ok()? else {
            let directories = given?.paths.iter().map(PathBuf::from).collect();
            return Some(Self { cluster: given?.cluster.clone(), directories, desired: None });
        };
        let desired = spec.backup.clone()?;
        Some(Self {
            cluster: spec.name.clone(),
            directories: desired.to.clone(),
            desired: Some(desired),
        })
    }

    fn stores(&self) -> Vec<(&BackupSpec, &StoreUrl)> {
        let Some(desired) = &self.desired else { return Vec::new() };
        desired.stores.iter().map(|url| (desired, url)).collect()
    }
}

/// This host's part of a listing.
#[derive(Default)]
pub(super) struct Listed {
    pub(super) sources: Vec<ListedLocation>,
    /// One sentence for each location that could not be listed.
    pub(super) problems: Vec<String>,
}

/// Lists the locations that have backups of a cluster with this name.
pub(super) async fn list(
    cluster: &AgentContext,
    stores: StoreListing,
    detail: Detail,
    given: Option<&BackupDirectories>,
) -> Listed {
    let Some(scope) = Scope::of(cluster, given) else { return Listed::default() };
    // Read the recorder's position before the files, so that it cannot be ahead of the listing.
    let recorded = cluster.backups.deltas.lock().recorded();
    let host = cluster.host.name().map_or_default(|host| format!(" on {host}"));
    let directories = scope.directories.iter().map(|to| async {
        let listed = list_directory(cluster, to, &scope, detail).await;
        let mut listed = listed
            .unwrap_or_else(|why| Listed { problems: vec![why.to_string()], ..Listed::default() });
        for why in &mut listed.problems {
            *why = format!("cannot list {}{host}: {why}", to.display());
        }
        listed
    });
    let urls = scope.stores().into_iter().filter(|_| stores == StoreListing::Fresh);
    let name = &scope.cluster;
    let fresh = urls.map(|(desired, url)| async move {
        list_store(cluster, desired, url, name).await.unwrap_or_else(|why| Listed {
            problems: vec![format!("cannot list {url}: {why}")],
            ..Listed::default()
        })
    });
    let (directories, fresh) = tokio::join!(join_all(directories), join_all(fresh));
    let (mut sources, mut problems) = (Vec::new(), Vec::new());
    for listed in directories.into_iter().chain(fresh) {
        sources.extend(listed.sources);
        problems.extend(listed.problems);
    }
    let uuid = cluster.control.state().formed_lineage().map(|it| it.uuid.to_string());
    for ListedLocation { store, inventory } in &mut sources {
        let is_own = uuid.as_deref().is_some_and(|uuid| store.is_of(&scope.cluster, uuid));
        inventory.recorded = recorded.filter(|_| is_own && store.is_local());
    }
    if stores == StoreListing::Cached {
        sources.extend(cluster.backups.files.view().stores.values().map(|it| (**it).clone()));
    }
    if detail == Detail::Summary {
        sources.iter_mut().for_each(|it| it.inventory.summarise());
    }
    Listed { sources, problems }
}

async fn list_directory(
    cluster: &AgentContext,
    to: &Path,
    scope: &Scope,
    detail: Detail,
) -> Result<Listed, BackupError> {
    let (host, directory, name) = (cluster.host.clone(), to.to_owned(), scope.cluster.clone());
    let uuid = cluster.control.state().formed_lineage().map(|it| it.uuid.to_string());
    let own = uuid.zip(scope.desired.as_ref());
    let own = own.map(|(uuid, desired)| in_directory(cluster, desired, to, (&name, &uuid)).store());
    let polled = own.as_ref().map(|it| cluster.backups.directory(it.dir()).polled);
    in_dir(cluster, to, CHECK_MAX, move || {
        host.desired.permits_backup(&directory).map_err(io::Error::other)?;
        let (now, mut listed) = (host.settings.clock.now(), Listed::default());
        if let (Detail::Summary, Some(own), Some(polled)) = (detail, &own, polled)
            && own.exists().unwrap_or(false)
        {
            return Ok(Listed { sources: vec![polled.lock().poll(own.clone(), now)?.0], ..listed });
        }
        let found = match stores_in(&host.settings.disk, &directory, Some(&name)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
            found => found.unwrap_or_else(|error| vec![Err(error)]),
        };
        for store in found.into_iter().filter(|it| !it.as_ref().is_ok_and(|it| !it.is_named(&name)))
        {
            match store.and_then(ListedLocation::list) {
                Ok(source) => listed.sources.push(source),
                Err(error) => listed.problems.push(error.to_string()),
            }
        }
        // `status` has its own warning about a directory that has disappeared.
        let own = own.filter(|_| detail == Detail::Files && listed.problems.is_empty());
        listed.problems.extend(own.and_then(|it| it.exists().err()).map(|it| it.to_string()));
        Ok(listed)
    })
    .await
}

async fn list_store(
    cluster: &AgentContext,
    desired: &BackupSpec,
    url: &StoreUrl,
    name: &str,
) -> Result<Listed, BackupError> {
    let (bucket, _) = remote::open(cluster, desired, url).await?;
    let (disk, name) = (cluster.host.settings.disk.clone(), name.to_owned());
    let uuid = cluster.control.state().formed_lineage().map(|it| it.uuid.to_string());
    remote::blocking(move || {
        let mut listed = Listed::default();
        for store in stores_at(&disk, &bucket)?.0.into_iter().filter(|it| it.is_named(&name)) {
            let is_own = uuid.as_ref().is_none_or(|uuid| store.is_of(&name, uuid));
            let (source, survey) = ListedLocation::survey(store)?;
            if is_own && survey.lacks_latest {
                let location = source.store.dir().display();
                listed.problems.push(format!("{location}: {}", survey.warnings.join("; ")));
            }
            listed.sources.push(source);
        }
        Ok(listed)
    })
    .await
}

/// Reads a piece of a snapshot or delta. The location must be one that [`list`] could return.
pub(super) async fn read(
    cluster: &AgentContext,
    request: ReadBackupFileRequest,
) -> Result<Bytes, Status> {
    let ReadBackupFileRequest { location, name, offset, length, directories, .. } = request;
    let length = usize::try_from(length).ok().filter(|it| *it > 0).unwrap_or(usize::MAX);
    let (store, to) = find(cluster, &location, directories.as_ref()).await?;
    let (host, directory) = (cluster.host.clone(), to.clone());
    let read = in_dir(cluster, &to, READ_MAX, move || {
        if store.is_local() {
            host.desired.permits_backup(&directory).map_err(io::Error::other)?;
        }
        Ok(store.read_chunk(&name, offset, length))
    });
    read.await.map_err(|error| Status::unavailable(error.to_string()))?.map_err(|error| match error
        .kind()
    {
        ErrorKind::NotFound => Status::not_found(error.to_string()),
        // Only this file is affected.
        _ => Status::failed_precondition(error.to_string()),
    })
}

/// Computes a digest or the times of deltas. The location must be one that [`list`] could return.
pub(super) async fn describe_deltas(
    cluster: &AgentContext,
    request: DescribeDeltasRequest,
) -> Result<DescribeDeltasResponse, Status> {
    let DescribeDeltasRequest { location, directories, subject, .. } = request;
    let (mut store, to) = find(cluster, &location, directories.as_ref()).await?;
    if let Some(desired) = Scope::of(cluster, None).and_then(|scope| scope.desired) {
        store = store.with_keyring(keyring(cluster, &desired).await?);
    }
    let host = cluster.host.clone();
    // These long reads have their own slots, so that they cannot make the directory look hung.
    let slots = store.dir().join("*.delta.*");
    let described = in_dir(cluster, &slots, READ_MAX, move || {
        host.desired.permits_backup(&to).map_err(io::Error::other)?;
        let mut response = DescribeDeltasResponse::default();
        match subject {
            Some(Subject::DigestOf(Range { version: DIGEST_VERSION, epoch, after, until })) => {
                let digest = store.digest(RevisionRange { epoch, after, until })?;
                response.digest = digest.into_iter().flatten().collect();
            }
            Some(Subject::TimesOf(name)) => {
                let spans = name.parse().ok().and_then(|id| store.time_spans(id).ok());
                for TimeSpan { first, last, since_ms, at_ms } in spans.unwrap_or_default() {
                    response.times.push(Span { first, last, since_ms, at_ms });
                }
            }
            _ => return Ok(None),
        }
        Ok(Some(response))
    });
    described.await?.ok_or_else(|| Status::unimplemented("unknown subject or digest version"))
}

/// The store at a location, and the entry of `[backup] to` that contains it.
async fn find(
    cluster: &AgentContext,
    location: &str,
    given: Option<&BackupDirectories>,
) -> Result<(Store, PathBuf), Status> {
    let unknown = || Status::invalid_argument(format!("{location:?} is not in `[backup] to`"));
    let scope = Scope::of(cluster, given).ok_or_else(unknown)?;
    let digits = location.trim_end_matches('/').rsplit('-').next().unwrap_or_default();
    let disk = &cluster.host.settings.disk;
    let is_meant =
        |store: &Store| store.dir() == Path::new(location) && store.is_named(&scope.cluster);
    for to in &scope.directories {
        let store = Store::new(disk.clone(), to, &scope.cluster, digits);
        if is_meant(&store) {
            return Ok((store, to.clone()));
        }
    }
    for (desired, url) in scope.stores() {
        if !location.starts_with(&url.to_string()) {
            continue;
        }
        let (bucket, _) = remote::open(cluster, desired, url)
            .await
            .map_err(|error| Status::unavailable(error.to_string()))?;
        let store = Store::remote(disk.clone(), &bucket, &scope.cluster, digits);
        if is_meant(&store) {
            return Ok((store, url.to_string().into()));
        }
    }
    Err(unknown())
}
