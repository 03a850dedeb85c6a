//! The URL of a bucket and prefix in an object store.

use std::{fmt, str::FromStr};

/// The API of an object store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum StoreService {
    /// Amazon S3 and compatible services.
    S3,
    /// Google Cloud Storage.
    Google,
    /// Azure Blob Storage.
    Azure,
}

/// `s3://BUCKET/PREFIX`, `gs://BUCKET/PREFIX` or `az://CONTAINER/PREFIX`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct StoreUrl {
    pub service: StoreService,
    /// The bucket, or Azure's container.
    pub bucket: String,
    /// Empty, or ends with a slash.
    pub prefix: String,
}

impl StoreUrl {
    /// Whether the text is intended as a URL rather than a path.
    #[must_use]
    pub fn is_meant(text: &str) -> bool {
        text.contains("://")
    }

    /// Appends one path segment.
    #[must_use]
    pub fn join(&self, name: &str) -> Self {
        Self { prefix: format!("{}{name}/", self.prefix), ..self.clone() }
    }

    /// Whether `other` is at or under this URL.
    #[must_use]
    pub fn contains(&self, other: &Self) -> bool {
        (self.service, &self.bucket) == (other.service, &other.bucket)
            && other.prefix.starts_with(&self.prefix)
    }
}

impl FromStr for StoreUrl {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, &'static str> {
        let (scheme, rest) = text.split_once("://").unwrap_or_default();
        let service = match scheme.to_ascii_lowercase().as_str() {
            "s3" => StoreService::S3,
            "gs" | "gcs" => StoreService::Google,
            "az" | "azure" => StoreService::Azure,
            _ => return Err("an object store URL must start with s3://, gs:// or az://"),
        };
        if rest.contains(['@', ':', '?', '#']) {
            return Err(
                "credentials, endpoint and options belong in the credentials file, not in the URL",
            );
        }
        let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        let is_legal = |letter: char| letter.is_ascii_alphanumeric() || "-._".contains(letter);
        if !bucket.starts_with(char::is_alphanumeric) || !bucket.chars().all(is_legal) {
            return Err("the URL has no valid bucket name");
        }
        let root = Self { service, bucket: bucket.to_owned(), prefix: String::new() };
        prefix.split('/').filter(|name| !name.is_empty()).try_fold(root, |url, name| {
            if [".", ".."].contains(&name) || name.contains(char::is_control) {
                return Err("the prefix must not contain `.`, `..` or control characters");
            }
            Ok(url.join(name))
        })
    }
}

impl fmt::Display for StoreUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = match self.service {
            StoreService::S3 => "s3",
            StoreService::Google => "gs",
            StoreService::Azure => "az",
        };
        let path = format!("{}/{}", self.bucket, self.prefix);
        write!(f, "{scheme}://{}", path.trim_end_matches('/'))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_normalised_and_reject_credentials() {
        let url = |text: &str| text.parse::<StoreUrl>();
        for (text, shown) in
            [("S3://b//x/y/", "s3://b/x/y"), ("gcs://b", "gs://b"), ("az://b/", "az://b")]
        {
            assert_eq!(url(text).unwrap().to_string(), shown);
        }
        for text in ["https://h/b", "s3://", "s3://../x", "s3://k:s@b", "az://b?sig=s", "s3://b/.."]
        {
            assert!(url(text).is_err(), "{text}");
        }
        let contains = |one, other| url(one).unwrap().contains(&url(other).unwrap());
        assert!(contains("s3://b", "s3://b/x") && contains("s3://b/x", "s3://b/x"));
        assert!(!contains("s3://b/x", "s3://b/xy") && !contains("s3://b", "gs://b"));
    }
}
