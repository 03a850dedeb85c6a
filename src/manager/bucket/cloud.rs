//! Implements [`Objects`] with the `object_store` clients, which run on a dedicated thread.

mod clients;
mod listing;
mod progress;
#[cfg(test)]
mod rejection_tests;

use std::{
    error::Error,
    io::{self, ErrorKind},
    ops::Range,
    sync::{
        Arc, LazyLock, OnceLock,
        atomic::{AtomicBool, AtomicUsize, Ordering},
        mpsc,
    },
    time::Duration,
};

use bytes::Bytes;
use futures::TryStreamExt as _;
use object_store::{
    GetOptions, ObjectStore, ObjectStoreExt as _, PutPayload,
    azure::AzureConfigKey,
    client::{HttpError, HttpErrorKind},
    list::{PaginatedListOptions, PaginatedListStore},
    multipart::{MultipartStore, PartId},
    path::Path,
};
use parking_lot::Mutex;
use spec::{StoreService, StoreUrl};
use tokio::runtime::{Builder, Runtime};

use self::{
    listing::RemovedKeys,
    progress::{ANSWER_MAX, STALL_MAX, StallLimit},
};
use crate::{
    credentials::{ConfigError, Credentials, Setting},
    objects::{Listing, Objects, Refusal, Rejection, StoreError},
};

/// Some stores copy the parts of an upload when it is completed.
const PART_COPY_MAX: Duration = Duration::from_secs(2);
/// The most that one call reads into memory.
const GET_BYTES_MAX: u64 = 1 << 30;
const REASON_LETTERS_MAX: usize = 200;
/// The codes of the stores, and the texts of the libraries, for credentials that are not accepted.
const REJECTED: [&str; 6] = [
    "401 Unauthorized",
    "403 Forbidden",
    "AuthenticationFailed",
    "ExpiredToken",
    "InvalidToken",
    "SignatureDoesNotMatch",
];
/// The same for a wrong bucket name.
const NO_BUCKET: [&str; 3] = ["ContainerNotFound", "InvalidBucketName", "NoSuchBucket"];
/// The same for a wrong region or endpoint.
const MISCONFIGURED: [&str; 4] = [
    "AuthorizationHeaderMalformed",
    "PermanentRedirect",
    "incorrectly configured region",
    "invalid peer certificate",
];

static RUNTIME: LazyLock<io::Result<Runtime>> = LazyLock::new(|| {
    Builder::new_multi_thread().worker_threads(1).thread_name("object-store").enable_all().build()
});

trait Client: ObjectStore + MultipartStore + PaginatedListStore {}

impl<T: ObjectStore + MultipartStore + PaginatedListStore> Client for T {}

struct Cloud {
    url: StoreUrl,
    credentials: Credentials,
    client: Arc<dyn Client>,
    /// Replaces `client` once the bucket has asked for checksums, as one with Object Lock does. They
    /// are not sent from the start, because some S3-compatible stores reject them.
    with_checksums: OnceLock<Arc<dyn Client>>,
    is_versioned: AtomicBool,
    stall_limit: Mutex<StallLimit>,
}

impl std::fmt::Debug for Cloud {
    /// Avoids the client's own `Debug`, which would show credentials.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}", self.client)
    }
}

pub(crate) fn connect(
    url: &StoreUrl,
    credentials: &Credentials,
) -> Result<Arc<dyn Objects>, ConfigError> {
    Ok(Arc::new(Cloud {
        url: url.clone(),
        credentials: credentials.clone(),
        client: clients::build(url, credentials)?,
        with_checksums: OnceLock::new(),
        is_versioned: AtomicBool::new(false),
        stall_limit: Mutex::default(),
    }))
}

impl Cloud {
    /// The client and path to move into a call for one object.
    fn at(&self, key: &str) -> io::Result<(Arc<dyn Client>, Path)> {
        let client = self.with_checksums.get().unwrap_or(&self.client);
        Ok((
            client.clone(),
            Path::parse(key).map_err(|error| to_io_error(&error.into(), &self.url))?,
        ))
    }

    fn run<T: Send + 'static>(
        &self,
        limit: Duration,
        call: impl Future<Output = object_store::Result<T>> + Send + 'static,
    ) -> io::Result<T> {
        Ok(self.run_transfer(limit, || None, call)?.0)
    }

    /// Runs a call and [waits](progress::wait) for it. Uses a channel, because the caller may be inside
    /// another runtime.
    fn run_transfer<T: Send + 'static>(
        &self,
        limit: Duration,
        position: impl Fn() -> Option<usize>,
        call: impl Future<Output = object_store::Result<T>> + Send + 'static,
    ) -> io::Result<(T, Duration)> {
        let runtime =
            RUNTIME.as_ref().map_err(|error| StoreError::io(error.kind(), error.to_string()))?;
        let (sender, answer) = mpsc::sync_channel(1);
        let task = runtime.spawn(async move { drop(sender.send(call.await)) });
        match progress::wait(&answer, limit, position) {
            Ok((answer, idle)) => {
                Ok((answer.map_err(|error| to_io_error(&error, &self.url))?, idle))
            }
            Err(mpsc::RecvTimeoutError::Timeout) => {
                task.abort();
                Err(StoreError::io(ErrorKind::TimedOut, format!("no answer within {limit:?}")))
            }
            Err(mpsc::RecvTimeoutError::Disconnected) => Err(invalid_request()),
        }
    }

    /// Runs a call that sends `content`, for as long as it makes progress.
    fn send<T: Send + 'static, F: Future<Output = object_store::Result<T>> + Send + 'static>(
        &self,
        content: &[u8],
        call: impl FnOnce(PutPayload) -> F,
    ) -> io::Result<T> {
        let (body, bytes) = (progress::chunked(content), content.len());
        let limit = self.stall_limit.lock().of(bytes);
        let sent = self.run_transfer(limit, || progress::position(&body), call(body.clone()));
        match &sent {
            Ok((_, idle)) => self.stall_limit.lock().note_success(bytes, *idle),
            Err(error) if error.kind() == ErrorKind::TimedOut => {
                self.stall_limit.lock().note_timeout(bytes);
            }
            Err(_) => {}
        }
        Ok(sent?.0)
    }

    /// Some stores deny the read of a missing object if listing is limited to a prefix. The listing
    /// then decides whether the object exists.
    fn denied_or_missing(&self, key: &str, error: io::Error) -> io::Error {
        let is_missing = Rejection::of(&error) == Some(Rejection::Unspecific)
            // Names are relative to the prefix, so the object itself has an empty one.
            && self.list(key).is_ok_and(|listing| !listing.objects.contains_key(""));
        if is_missing {
            StoreError::io(ErrorKind::NotFound, format!("{key} does not exist"))
        } else {
            error
        }
    }

    /// A client that sends checksums, if their absence may be the cause of this error.
    fn checksum_client(&self, error: &io::Error) -> Option<Arc<dyn Client>> {
        let may_help = self.url.service == StoreService::S3
            && self.with_checksums.get().is_none()
            && Refusal::of(error) == Some(Refusal::InvalidRequest);
        let mut credentials = may_help.then(|| self.credentials.clone())?;
        credentials.settings.insert(0, Setting::new("aws_checksum_algorithm", "sha256"));
        clients::build(&self.url, &credentials).ok()
    }
}

impl Objects for Cloud {
    fn list(&self, prefix: &str) -> io::Result<Listing> {
        let (mut listing, mut page_token) = (Listing::default(), None);
        // Web consoles create directory markers whose key is the prefix itself.
        let name = |path: &Path| Some(path.as_ref().strip_prefix(prefix)?.to_owned());
        loop {
            let (client, prefix) = (self.client.clone(), prefix.to_owned());
            let mut options = PaginatedListOptions {
                delimiter: Some("/".into()),
                page_token,
                ..Default::default()
            };
            let removed = RemovedKeys::default();
            options.extensions.insert(removed.clone());
            let page = self.run(ANSWER_MAX, async move {
                client.list_paginated(Some(&*prefix).filter(|it| !it.is_empty()), options).await
            });
            // An unused prefix has an empty listing, so only the bucket can be missing.
            let page = page.map_err(|error| match error.kind() {
                ErrorKind::NotFound => no_bucket(&error.to_string(), &self.url),
                _ => error,
            })?;
            listing.unusable.append(&mut removed.0.lock());
            let objects = page.result.objects.iter();
            listing.objects.extend(objects.filter_map(|it| Some((name(&it.location)?, it.size))));
            listing.dirs.extend(page.result.common_prefixes.iter().filter_map(name));
            page_token = page.page_token.filter(|token| !token.is_empty());
            if page_token.is_none() {
                return Ok(listing);
            }
        }
    }

    fn size(&self, key: &str) -> io::Result<u64> {
        let (client, path) = self.at(key)?;
        self.run(ANSWER_MAX, async move { Ok(client.head(&path).await?.size) })
            .map_err(|error| self.denied_or_missing(key, error))
    }

    fn get(&self, key: &str, range: Option<Range<u64>>) -> io::Result<Bytes> {
        let ((client, path), options) = (self.at(key)?, GetOptions::new().with_range(range));
        let answer = self
            .run(ANSWER_MAX, async move { client.get_opts(&path, options).await })
            .map_err(|error| self.denied_or_missing(key, error))?;
        let bytes = answer.range.end - answer.range.start;
        if bytes > GET_BYTES_MAX {
            return Err(StoreError::io(
                ErrorKind::FileTooLarge,
                format!("{key} is larger than 1 GiB"),
            ));
        }
        let received = Arc::new(AtomicUsize::new(0));
        let (counter, mut chunks) = (received.clone(), answer.into_stream());
        let read = async move {
            let mut content = Vec::with_capacity(usize::try_from(bytes).unwrap_or_default());
            while let Some(chunk) = chunks.try_next().await? {
                content.extend_from_slice(&chunk);
                counter.store(content.len(), Ordering::Relaxed);
            }
            Ok(Bytes::from(content))
        };
        Ok(self.run_transfer(STALL_MAX, || Some(received.load(Ordering::Relaxed)), read)?.0)
    }

    fn put(&self, key: &str, content: Bytes) -> io::Result<()> {
        let (client, path) = self.at(key)?;
        let put = |client: Arc<dyn Client>| {
            let path = path.clone();
            self.send(&content, |body| async move { client.put(&path, body).await })
        };
        let written = put(client).or_else(|error| {
            let client = self.checksum_client(&error).ok_or(error)?;
            put(client.clone()).inspect(|_| drop(self.with_checksums.set(client)))
        })?;
        // Google reports a generation whether or not it keeps old ones.
        let has_version = written.version.is_some_and(|version| version != "null");
        self.is_versioned
            .store(has_version && self.url.service != StoreService::Google, Ordering::Relaxed);
        Ok(())
    }

    fn delete(&self, key: &str) -> io::Result<()> {
        // Azure deletes in batches, whose answers do not reliably name a missing permission.
        if signature_forbids_deletion(&self.credentials.settings) {
            return Err(Refusal::Denied.io("the shared access signature has no delete permission"));
        }
        let (client, path) = self.at(key)?;
        self.run(ANSWER_MAX, async move { client.delete(&path).await })
    }

    fn begin_upload(&self, key: &str) -> io::Result<String> {
        let (client, path) = self.at(key)?;
        self.run(ANSWER_MAX, async move { client.create_multipart(&path).await })
    }

    fn put_part(
        &self,
        key: &str,
        upload: &str,
        index: usize,
        content: Bytes,
    ) -> io::Result<String> {
        let ((client, path), upload) = (self.at(key)?, upload.to_owned());
        let sent = self.send(&content, |body| async move {
            Ok(client.put_part(&path, &upload, index, body).await?.content_id)
        });
        sent.map_err(|error| {
            let Some(client) = self.checksum_client(&error) else { return error };
            drop(self.with_checksums.set(client));
            // An upload declares its checksum when it starts, so the caller must start a new one.
            StoreError::io(ErrorKind::NotFound, format!("{error}; uploading again with checksums"))
        })
    }

    fn complete_upload(&self, key: &str, upload: &str, parts: &[String]) -> io::Result<()> {
        let ((client, path), upload) = (self.at(key)?, upload.to_owned());
        let limit = ANSWER_MAX + PART_COPY_MAX * u32::try_from(parts.len()).unwrap_or(u32::MAX);
        let parts = parts.iter().map(|id| PartId { content_id: id.clone() }).collect();
        self.run(
            limit,
            async move { client.complete_multipart(&path, &upload, parts).await.map(drop) },
        )
    }

    fn abort_upload(&self, key: &str, upload: &str) -> io::Result<()> {
        let ((client, path), upload) = (self.at(key)?, upload.to_owned());
        self.run(ANSWER_MAX, async move { client.abort_multipart(&path, &upload).await })
    }

    fn is_versioned(&self) -> bool {
        self.is_versioned.load(Ordering::Relaxed)
    }
}

/// Whether the only credential is an Azure shared access signature whose permissions lack `d`.
fn signature_forbids_deletion(settings: &[Setting]) -> bool {
    let value = |desired: AzureConfigKey| {
        let found =
            settings.iter().rfind(|it| it.name.parse::<AzureConfigKey>().ok() == Some(desired));
        found.map(|it| it.value.as_str())
    };
    let others = [AzureConfigKey::AccessKey, AzureConfigKey::ClientId, AzureConfigKey::Token];
    let mut fields = value(AzureConfigKey::SasKey).unwrap_or_default().split(['?', '&']);
    let permissions = fields.find_map(|field| field.strip_prefix("sp="));
    permissions.is_some_and(|it| !it.contains('d'))
        && others.into_iter().all(|it| value(it).is_none())
}

fn invalid_request() -> io::Error {
    StoreError::misconfigured(
        ErrorKind::InvalidInput,
        "cannot build a request with these credentials; check them, the region and the endpoint for stray characters",
    )
}

/// The kind is not `NotFound`, which callers take for a missing object.
fn no_bucket(reason: &str, url: &StoreUrl) -> io::Error {
    let text = format!("{reason}; check that the bucket `{}` exists at this endpoint", url.bucket);
    StoreError::misconfigured(ErrorKind::Other, text)
}

fn to_io_error(error: &object_store::Error, url: &StoreUrl) -> io::Error {
    let mut failures = causes(error).filter_map(|it| it.downcast_ref::<HttpError>());
    if failures.any(|it| it.kind() == HttpErrorKind::InvalidRequest) {
        return invalid_request();
    }
    let reason = reason(error);
    if NO_BUCKET.iter().any(|it| reason.starts_with(it)) {
        return no_bucket(&reason, url);
    }
    if matches!(error, object_store::Error::NotFound { .. }) {
        return StoreError::io(ErrorKind::NotFound, reason);
    }
    // A deletion in one of Azure's batches has only a status; 409 is that of an immutable blob.
    if ["(code: 403)", "(code: 409)"].iter().any(|status| error.to_string().ends_with(status)) {
        return Refusal::Denied.io(reason);
    }
    match refusal(reason.split(':').next().unwrap_or_default()) {
        Some(Refusal::Archived) => Refusal::Archived
            .io(format!("{reason}; restore the object from its archive tier first")),
        Some(refusal) => refusal.io(reason),
        None if reason.contains("InvalidAccessKeyId") => Rejection::UnknownKey.io(reason),
        None if REJECTED.iter().any(|it| reason.contains(it)) => Rejection::Unspecific.io(reason),
        None if MISCONFIGURED.iter().any(|it| reason.contains(it)) => {
            StoreError::misconfigured(ErrorKind::Other, reason)
        }
        None => StoreError::io(ErrorKind::Other, reason),
    }
}

/// Classifies an error code of S3, R2, Google or Azure. Wrong or expired credentials do not count as a
/// refusal.
fn refusal(code: &str) -> Option<Refusal> {
    match code {
        "InvalidObjectState" | "BlobArchived" | "BlobBeingRehydrated" => Some(Refusal::Archived),
        "AccessDenied"
        | "AuthorizationPermissionMismatch"
        | "BlobImmutableDueToLegalHold"
        | "BlobImmutableDueToPolicy"
        | "ObjectLockedByBucketPolicy"
        | "ObjectUnderActiveHold"
        | "RetentionPolicyNotMet"
        | "UnauthorizedBlobOverwrite" => Some(Refusal::Denied),
        _ if code.starts_with("KMS.") && code != "KMS.ThrottlingException" => Some(Refusal::Denied),
        "InvalidRequest" | "MissingContentMD5" => Some(Refusal::InvalidRequest),
        _ => None,
    }
}

fn causes<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    std::iter::successors(Some(error), |error| (*error).source())
}

/// Formats only the root cause. The outer errors contain the URL, which may be signed, and timings
/// that would make every message different.
fn reason(error: &(dyn Error + 'static)) -> String {
    let text = causes(error).last().unwrap_or(error).to_string();
    let element = |name: &str| {
        let (_, rest) = text.split_once(&format!("<{name}>"))?;
        rest.split(['<', '\n']).next()
    };
    let short = match (element("Code"), element("Message")) {
        (Some(code), Some(message)) if code != message => format!("{code}: {message}"),
        (Some(code), _) => code.to_owned(),
        (None, _) if text.starts_with("tunnel error") => {
            format!("the proxy opened no tunnel ({text}); check its password and access rules")
        }
        (None, _) if text.contains("UnknownIssuer") => {
            format!(
                "{text}; set AWS_CA_BUNDLE, GOOGLE_CA_BUNDLE or AZURE_CA_BUNDLE to the store's CA file"
            )
        }
        (None, _) => text.split_whitespace().collect::<Vec<_>>().join(" "),
    };
    short.trim_end_matches([':', '.']).chars().take(REASON_LETTERS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards the assumption about the HTTP client on which [`progress::position`] rests.
    #[test]
    fn the_position_of_a_write_follows_the_bytes_that_the_store_reads() {
        use std::io::Read as _;

        let server = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let settings = vec![
            Setting::new("aws_endpoint_url", &format!("http://{}", server.local_addr().unwrap())),
            Setting::new("aws_access_key_id", "i"),
            Setting::new("aws_secret_access_key", "s"),
        ];
        let credentials = Credentials { origin: String::new(), settings };
        let client = clients::build(&"s3://b".parse().unwrap(), &credentials).unwrap();
        let body = progress::chunked(&vec![0; 64 << 20]);
        let sent = body.clone();
        let put = async move { client.put(&Path::from("k"), sent).await };
        let task = RUNTIME.as_ref().unwrap().spawn(put);
        let (mut socket, mut buffer) = (server.accept().unwrap().0, vec![0; 256 << 10]);
        let read = (0..255).filter_map(|_| {
            socket.read_exact(&mut buffer).unwrap();
            progress::position(&body)
        });
        let positions: std::collections::BTreeSet<usize> = read.collect();
        task.abort();
        assert!(positions.len() > 2, "{positions:?}");
    }

    #[test]
    fn a_bucket_lock_is_a_denial() {
        let source = "409 Conflict: <Error><Code>ObjectLockedByBucketPolicy</Code></Error>".into();
        let error = object_store::Error::AlreadyExists { path: String::new(), source };
        let error = to_io_error(&error, &"s3://b".parse().unwrap());
        assert_eq!(Refusal::of(&error), Some(Refusal::Denied));
    }

    #[test]
    fn a_refused_tunnel_names_the_proxy() {
        assert!(reason(&io::Error::other("tunnel error: unsuccessful")).contains("proxy"));
    }
}
