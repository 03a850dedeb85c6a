//! Removes the keys from a listing that `object_store` cannot name.
//!
//! The library fails a whole page for one key with an empty segment, a `.` segment or a control
//! character. Such a key is never a backup, so it is taken out of the response before that is parsed.

use std::{io, sync::Arc};

use async_trait::async_trait;
use object_store::{
    ClientOptions,
    client::{
        HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse,
        HttpService, ReqwestConnector,
    },
    path::Path,
};
use parking_lot::Mutex;
use quick_xml::{Reader, escape::unescape, events::Event};

/// The elements of S3, Google and Azure that hold one entry, and those in them that hold its key.
const ENTRIES: [&str; 4] = ["Contents", "CommonPrefixes", "Blob", "BlobPrefix"];
const KEYS: [&str; 3] = ["Key", "Prefix", "Name"];

/// Marks a request as a listing, and collects the keys that were removed from its response.
#[derive(Debug, Clone, Default)]
pub(super) struct RemovedKeys(pub(super) Arc<Mutex<Vec<String>>>);

/// Creates HTTP clients that filter marked requests.
#[derive(Debug)]
pub(super) struct Connector;

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(Filter(ReqwestConnector::default().connect(options)?)))
    }
}

#[derive(Debug)]
struct Filter(HttpClient);

#[async_trait]
impl HttpService for Filter {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let removed = request.extensions().get::<RemovedKeys>().cloned();
        let response = self.0.execute(request).await?;
        let Some(removed) = removed.filter(|_| response.status().is_success()) else {
            return Ok(response);
        };
        let (parts, body) = response.into_parts();
        let body = body.bytes().await?;
        let (xml, keys) = filter(&String::from_utf8_lossy(&body)).map_err(|error| {
            let text = format!("the response is not a bucket listing; check the endpoint: {error}");
            HttpError::new(HttpErrorKind::Decode, io::Error::other(text))
        })?;
        removed.0.lock().extend(keys);
        Ok(HttpResponse::from_parts(parts, xml.into()))
    }
}

/// Returns the listing without unusable entries, and the keys of those.
fn filter(xml: &str) -> quick_xml::Result<(String, Vec<String>)> {
    // The reader's positions do not count a byte order mark.
    let xml = xml.trim_start_matches('\u{feff}');
    let mut reader = Reader::from_str(xml);
    let position = |reader: &Reader<&[u8]>| usize::try_from(reader.buffer_position()).unwrap_or(0);
    let text = |start, end| xml.get(start..end).unwrap_or_default();
    let (mut kept, mut removed) = (String::new(), Vec::new());
    loop {
        let start = position(&reader);
        match reader.read_event()? {
            Event::Eof => return Ok((kept, removed)),
            Event::Start(element) if ENTRIES.contains(&element.name().as_ref()) => {
                reader.read_to_end(element.name())?;
                if let Some(key) = unusable_key(text(start, position(&reader)))? {
                    removed.push(key);
                    continue;
                }
            }
            _ => {}
        }
        kept.push_str(text(start, position(&reader)));
    }
}

fn unusable_key(entry: &str) -> quick_xml::Result<Option<String>> {
    let mut reader = Reader::from_str(entry);
    loop {
        match reader.read_event()? {
            Event::Eof => return Ok(None),
            Event::Start(element) if KEYS.contains(&element.name().as_ref()) => {
                let span = reader.read_to_end(element.name())?;
                let offset = |at| usize::try_from(at).unwrap_or(0);
                let raw = entry.get(offset(span.start)..offset(span.end)).unwrap_or_default();
                return Ok(match unescape(raw) {
                    Ok(key) => Path::parse(&key).is_err().then(|| key.into_owned()),
                    Err(_) => Some(raw.to_owned()),
                });
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_entries_with_unusable_keys_are_removed() {
        let forms = [
            "<Contents><Key>KEY</Key><Size>1</Size></Contents>",
            "<CommonPrefixes><Prefix>KEY</Prefix></CommonPrefixes>",
            "<Blob><Name>KEY</Name><Properties/></Blob>",
            "<BlobPrefix><Name>KEY</Name></BlobPrefix>",
        ];
        for form in forms {
            let page = |keys: &[&str]| {
                let entries: String = keys.iter().map(|key| form.replace("KEY", key)).collect();
                format!(
                    "<?xml version=\"1.0\"?>\n<R><Prefix>p/</Prefix>{entries}<Next>&lt;</Next></R>"
                )
            };
            let all =
                page(&["p//", "p/ä &amp; b", "p/a\tb", "p/a&#x9;b", "p/../", "p/&#0;", "p/c/"]);
            let (kept, removed) = filter(&format!("\u{feff}{all}")).unwrap();
            assert_eq!(kept, page(&["p/ä &amp; b", "p/c/"]));
            assert_eq!(removed, ["p//", "p/a\tb", "p/a\tb", "p/../", "p/&#0;"]);
        }
    }
}
