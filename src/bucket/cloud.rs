//! [`Objects`] by the clients of `object_store`, on a thread of their own.

mod clients;

use std::{
    error::Error,
    io::{self, ErrorKind},
    ops::Range,
    sync::{Arc, LazyLock, mpsc},
    time::Duration,
};

use bytes::Bytes;
use object_store::{
    GetOptions, ObjectStore, ObjectStoreExt as _,
    list::{PaginatedListOptions, PaginatedListStore},
    multipart::{MultipartStore, PartId},
    path::Path,
};
use spec::StoreUrl;
use tokio::runtime::{Builder, Runtime};

use crate::{
    credentials::Credentials,
    objects::{Listing, Objects, StoreError},
};

/// The longest that a call may take, besides a second for each so many bytes.
const ANSWER_MAX: Duration = Duration::from_secs(15);
const BYTES_A_SECOND: u64 = 32 << 10;
/// Some stores copy the parts of an upload when it is completed.
const PART_COPY_MAX: Duration = Duration::from_secs(2);
/// No more is read into memory.
const GET_BYTES_MAX: u64 = 1 << 30;
const REASON_LETTERS_MAX: usize = 200;

static RUNTIME: LazyLock<io::Result<Runtime>> = LazyLock::new(|| {
    Builder::new_multi_thread().worker_threads(1).thread_name("object-store").enable_all().build()
});

trait Client: ObjectStore + MultipartStore + PaginatedListStore {}

impl<T: ObjectStore + MultipartStore + PaginatedListStore> Client for T {}

struct Cloud(Arc<dyn Client>);

impl std::fmt::Debug for Cloud {
    /// A client's own would show its credentials.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}", self.0)
    }
}

pub(crate) fn connect(
    url: &StoreUrl,
    credentials: &Credentials,
) -> Result<Arc<dyn Objects>, String> {
    Ok(Arc::new(Cloud(clients::build(url, credentials)?)))
}

impl Cloud {
    /// What a call for one object takes with it to the other thread.
    fn at(&self, key: &str) -> io::Result<(Arc<dyn Client>, Path)> {
        Ok((self.0.clone(), Path::parse(key).map_err(|error| told(&error.into()))?))
    }
}

impl Objects for Cloud {
    fn list(&self, prefix: &str) -> io::Result<Listing> {
        let (mut listing, mut page_token) = (Listing::default(), None);
        // The marker of a folder, which consoles make, is the prefix itself.
        let name = |path: &Path| Some(path.as_ref().strip_prefix(prefix)?.to_owned());
        loop {
            let (client, prefix) = (self.0.clone(), prefix.to_owned());
            let options = PaginatedListOptions {
                delimiter: Some("/".into()),
                page_token,
                ..Default::default()
            };
            let page = run(ANSWER_MAX, async move {
                client.list_paginated(Some(&*prefix).filter(|it| !it.is_empty()), options).await
            })?;
            let objects = page.result.objects.iter();
            listing.objects.extend(objects.filter_map(|it| Some((name(&it.location)?, it.size))));
            listing.folders.extend(page.result.common_prefixes.iter().filter_map(name));
            page_token = page.page_token.filter(|token| !token.is_empty());
            if page_token.is_none() {
                return Ok(listing);
            }
        }
    }

    fn size(&self, key: &str) -> io::Result<u64> {
        let (client, path) = self.at(key)?;
        run(ANSWER_MAX, async move { Ok(client.head(&path).await?.size) })
    }

    fn get(&self, key: &str, range: Option<Range<u64>>) -> io::Result<Bytes> {
        let ((client, path), options) = (self.at(key)?, GetOptions::new().with_range(range));
        let answer = run(ANSWER_MAX, async move { client.get_opts(&path, options).await })?;
        let bytes = answer.range.end - answer.range.start;
        if bytes > GET_BYTES_MAX {
            return Err(StoreError::io(
                ErrorKind::FileTooLarge,
                format!("{key} is larger than 1 GiB"),
            ));
        }
        run(time_for(bytes), answer.bytes())
    }

    fn put(&self, key: &str, content: Bytes) -> io::Result<()> {
        let ((client, path), limit) = (self.at(key)?, time_for(content.len() as u64));
        run(limit, async move { client.put(&path, content.into()).await.map(drop) })
    }

    fn delete(&self, key: &str) -> io::Result<()> {
        let (client, path) = self.at(key)?;
        run(ANSWER_MAX, async move { client.delete(&path).await })
    }

    fn begin_upload(&self, key: &str) -> io::Result<String> {
        let (client, path) = self.at(key)?;
        run(ANSWER_MAX, async move { client.create_multipart(&path).await })
    }

    fn put_part(
        &self,
        key: &str,
        upload: &str,
        index: usize,
        content: Bytes,
    ) -> io::Result<String> {
        let ((client, path), upload) = (self.at(key)?, upload.to_owned());
        run(time_for(content.len() as u64), async move {
            Ok(client.put_part(&path, &upload, index, content.into()).await?.content_id)
        })
    }

    fn complete_upload(&self, key: &str, upload: &str, parts: &[String]) -> io::Result<()> {
        let ((client, path), upload) = (self.at(key)?, upload.to_owned());
        let limit = ANSWER_MAX + PART_COPY_MAX * u32::try_from(parts.len()).unwrap_or(u32::MAX);
        let parts = parts.iter().map(|id| PartId { content_id: id.clone() }).collect();
        run(limit, async move { client.complete_multipart(&path, &upload, parts).await.map(drop) })
    }

    fn abort_upload(&self, key: &str, upload: &str) -> io::Result<()> {
        let ((client, path), upload) = (self.at(key)?, upload.to_owned());
        run(ANSWER_MAX, async move { client.abort_multipart(&path, &upload).await })
    }
}

fn time_for(bytes: u64) -> Duration {
    ANSWER_MAX + Duration::from_secs(bytes / BYTES_A_SECOND)
}

/// Waits for a call. By a channel, for the caller may be inside another runtime.
fn run<T: Send + 'static>(
    limit: Duration,
    call: impl Future<Output = object_store::Result<T>> + Send + 'static,
) -> io::Result<T> {
    let runtime =
        RUNTIME.as_ref().map_err(|error| StoreError::io(error.kind(), error.to_string()))?;
    let (sender, answer) = mpsc::sync_channel(1);
    let task = runtime.spawn(async move { drop(sender.send(call.await)) });
    match answer.recv_timeout(limit) {
        Ok(answer) => answer.map_err(|error| told(&error)),
        Err(mpsc::RecvTimeoutError::Timeout) => {
            task.abort();
            Err(StoreError::io(ErrorKind::TimedOut, format!("no answer within {limit:?}")))
        }
        Err(mpsc::RecvTimeoutError::Disconnected) => Err(StoreError::io(
            ErrorKind::InvalidInput,
            "no request can be made of these credentials: look for a stray character in them",
        )),
    }
}

fn told(error: &object_store::Error) -> io::Error {
    let kind = match error {
        object_store::Error::NotFound { .. } => ErrorKind::NotFound,
        _ => ErrorKind::Other,
    };
    StoreError::io(kind, reason(error))
}

/// The root cause alone. The errors above it have the URL, which may be signed, and times that make each text a new one.
fn reason(error: &(dyn Error + 'static)) -> String {
    let root = std::iter::successors(Some(error), |error| (*error).source()).last();
    let text = root.unwrap_or(error).to_string();
    let element = |name: &str| {
        let (_, rest) = text.split_once(&format!("<{name}>"))?;
        rest.split(['<', '\n']).next()
    };
    let short = match (element("Code"), element("Message")) {
        (Some(code), Some(message)) => format!("{code}: {message}"),
        (Some(code), None) => code.to_owned(),
        (None, _) if text.contains("UnknownIssuer") => {
            format!(
                "{text}: name the file of its CA in AWS_CA_BUNDLE, GOOGLE_CA_BUNDLE or AZURE_CA_BUNDLE"
            )
        }
        (None, _) => text.split_whitespace().collect::<Vec<_>>().join(" "),
    };
    short.trim_end_matches([':', '.']).chars().take(REASON_LETTERS_MAX).collect()
}
