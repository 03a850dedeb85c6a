//! Builds the client for each service from its settings.
//!
//! Without credentials, the library would query the cloud's instance metadata service. That is
//! allowed only if the settings enable it, because a forgotten key would otherwise look like an
//! unreachable store.

use std::{str::FromStr, sync::Arc, time::Duration};

use object_store::{
    Certificate, ClientOptions, RetryConfig,
    aws::{AmazonS3Builder, AmazonS3ConfigKey as S3},
    azure::{AzureConfigKey as Azure, MicrosoftAzureBuilder},
    gcp::{GoogleCloudStorageBuilder, GoogleConfigKey as Google},
};
use serde_json::Value;
use spec::{StoreService, StoreUrl};
use url::Url;

use super::{Client, listing::Connector, reason};
use crate::credentials::{ConfigError, Credentials, Setting};

/// Suffixes of settings that this crate handles itself.
const INSTANCE: &str = "instance_credentials";
const CA_BUNDLE: &str = "ca_bundle";

/// The alternative sets of settings that a service accepts as credentials, and the usual variable
/// names for error messages.
struct Needs<K: 'static> {
    sets: &'static [&'static [K]],
    usual: &'static str,
}

const OF_S3: Needs<S3> = Needs {
    sets: &[
        &[S3::AccessKeyId, S3::SecretAccessKey],
        &[S3::WebIdentityTokenFile, S3::RoleArn],
        &[S3::ContainerCredentialsRelativeUri],
        &[S3::ContainerCredentialsFullUri, S3::ContainerAuthorizationTokenFile],
    ],
    usual: "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
};
const OF_GOOGLE: Needs<Google> = Needs {
    sets: &[
        &[Google::ServiceAccount],
        &[Google::ServiceAccountKey],
        &[Google::ApplicationCredentials],
    ],
    usual: "GOOGLE_APPLICATION_CREDENTIALS",
};
const OF_AZURE: Needs<Azure> = Needs {
    sets: &[
        &[Azure::AccessKey],
        &[Azure::SasKey],
        &[Azure::ClientId, Azure::AuthorityId, Azure::ClientSecret],
        &[Azure::ClientId, Azure::AuthorityId, Azure::FederatedTokenFile],
    ],
    usual: "AZURE_STORAGE_ACCOUNT_NAME and AZURE_STORAGE_ACCOUNT_KEY",
};

pub(super) fn build(
    url: &StoreUrl,
    credentials: &Credentials,
) -> Result<Arc<dyn Client>, ConfigError> {
    let options = options(credentials)?;
    // Retry only briefly: callers report the error and retry themselves.
    let retry =
        RetryConfig { max_retries: 3, retry_timeout: Duration::from_secs(8), ..Default::default() };
    let wrong = |error| ConfigError::Rejected {
        origin: credentials.origin.clone(),
        reason: reason(&error),
    };
    Ok(match url.service {
        StoreService::S3 => {
            // Some S3-compatible stores do not support bulk deletion.
            let mut builder = AmazonS3Builder::new()
                .with_client_options(options)
                .with_config(S3::DisableBulkDelete, "true");
            for (key, value) in settings(credentials, &OF_S3)? {
                builder = builder.with_config(key, value);
            }
            let builder = address_bucket(builder, &url.bucket).with_http_connector(Connector);
            Arc::new(builder.with_retry(retry).build().map_err(wrong)?)
        }
        StoreService::Google => {
            // Bulk deletion needs Google's JSON API, and all other requests use its XML API.
            let mut builder = GoogleCloudStorageBuilder::new()
                .with_disable_bulk_delete(true)
                .with_http_connector(Connector)
                .with_client_options(options);
            for (key, value) in settings(credentials, &OF_GOOGLE)? {
                builder = builder.with_config(key, value);
            }
            let client = builder.with_bucket_name(&url.bucket).with_retry(retry).build();
            if client.is_err() && credentials.settings.iter().any(is_external_account) {
                return Err(ConfigError::ExternalAccount { origin: credentials.origin.clone() });
            }
            Arc::new(client.map_err(wrong)?)
        }
        StoreService::Azure => {
            let mut builder = MicrosoftAzureBuilder::new()
                .with_http_connector(Connector)
                .with_client_options(options);
            for (key, value) in settings(credentials, &OF_AZURE)? {
                builder = builder.with_config(key, value);
            }
            Arc::new(
                builder
                    .with_container_name(&url.bucket)
                    .with_retry(retry)
                    .build()
                    .map_err(wrong)?,
            )
        }
    })
}

/// Whether a setting holds or names credentials for Google's workload identity federation. The
/// library reports those only as malformed JSON.
fn is_external_account(setting: &Setting) -> bool {
    let text = match setting.name.parse::<Google>() {
        Ok(Google::ServiceAccountKey) => setting.value.clone(),
        Ok(Google::ServiceAccount | Google::ApplicationCredentials) => {
            disk::read_small_text(&setting.value).unwrap_or_default()
        }
        _ => return false,
    };
    serde_json::from_str::<Value>(&text).is_ok_and(|it| it["type"] == "external_account")
}

/// Makes every request name the bucket. In virtual-hosted style the library expects a custom endpoint
/// to contain it already, while the AWS tools add it, or use path style for an IP address.
fn address_bucket(builder: AmazonS3Builder, bucket: &str) -> AmazonS3Builder {
    let builder = builder.with_bucket_name(bucket);
    let style = builder.get_config_value(&S3::VirtualHostedStyleRequest).unwrap_or_default();
    let is_virtual =
        ["1", "true", "on", "yes", "y"].iter().any(|it| style.eq_ignore_ascii_case(it));
    let endpoint =
        [S3::S3Endpoint, S3::Endpoint].iter().find_map(|key| builder.get_config_value(key));
    let Some(mut endpoint) = endpoint.filter(|_| is_virtual).and_then(|it| Url::parse(&it).ok())
    else {
        return builder;
    };
    let host = endpoint.domain().map(str::to_owned);
    let names_bucket = |host: &String| format!("{host}.").starts_with(&format!("{bucket}."));
    if host.as_ref().is_some_and(names_bucket) || endpoint.path().trim_matches('/') == bucket {
        return builder;
    }
    match host.map(|host| endpoint.set_host(Some(&format!("{bucket}.{host}")))) {
        Some(Ok(())) => {
            builder.with_config(S3::S3Endpoint, endpoint.as_str().trim_end_matches('/'))
        }
        _ => builder.with_virtual_hosted_style_request(false),
    }
}

/// Returns the settings for the library. An unknown name in a file is an error, because a
/// misspelled endpoint would send backups to another store.
fn settings<'a, K: FromStr + PartialEq>(
    credentials: &'a Credentials,
    needs: &Needs<K>,
) -> Result<Vec<(K, &'a str)>, ConfigError> {
    let (origin, mut known, mut of_instance) = (&credentials.origin, Vec::new(), false);
    for setting @ Setting { name, value, .. } in &credentials.settings {
        match (name.parse(), setting.location(origin)) {
            (Ok(key), _) => known.push((key, value.as_str())),
            _ if name.ends_with(INSTANCE) => of_instance = value.eq_ignore_ascii_case("true"),
            (Err(_), Some(location)) if !name.ends_with(CA_BUNDLE) => {
                return Err(ConfigError::UnknownSetting { location });
            }
            (Err(_), _) => {}
        }
    }
    let has = |desired: &K| known.iter().any(|(key, _)| key == desired);
    if of_instance || needs.sets.iter().any(|set| set.iter().all(has)) {
        return Ok(known);
    }
    Err(ConfigError::NoCredentials { origin: origin.clone(), usual: needs.usual })
}

/// Builds the HTTP options. Plain HTTP is allowed only for an explicit `http://` endpoint.
fn options(credentials: &Credentials) -> Result<ClientOptions, ConfigError> {
    // Each call has its own timeout, based on its progress.
    let mut options = ClientOptions::new().with_timeout_disabled();
    for Setting { name, value, .. } in &credentials.settings {
        let wrong = |reason: &str| ConfigError::InvalidSetting {
            origin: credentials.origin.clone(),
            name: name.to_uppercase(),
            reason: reason.to_owned(),
        };
        let endpoints = ["endpoint_url", "endpoint_url_s3", "storage_endpoint", "base_url"];
        if name.ends_with(CA_BUNDLE) {
            let pem = disk::read_small(value).map_err(|error| {
                wrong(&format!("cannot read {value}: {error}. Correct the path, or put a file of that name next to the credentials file"))
            })?;
            let roots = Certificate::from_pem_bundle(&pem).ok().filter(|roots| !roots.is_empty());
            let roots = roots.ok_or_else(|| wrong("the file has no certificate in PEM format"))?;
            options = roots.into_iter().fold(options, ClientOptions::with_root_certificate);
        } else if endpoints.iter().any(|end| name.ends_with(end))
            || ["endpoint", "aws_endpoint", "azure_endpoint"].contains(&name.as_str())
        {
            match value.split_once("://") {
                Some(("https", _)) => {}
                // Otherwise the client could not be built on a host without CA certificates.
                Some(("http", _)) => {
                    options = options.with_allow_http(true).with_no_system_certificates(true);
                }
                _ => return Err(wrong("expected https://HOST or https://HOST:PORT")),
            }
        }
    }
    Ok(options)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds a client without sending any request.
    fn built(url: &str, lines: &[(&str, &str)]) -> Result<(), String> {
        let settings = (1..).zip(lines).map(|(line, (name, value))| Setting {
            line: Some(line),
            ..Setting::new(&name.to_lowercase(), value)
        });
        let credentials = Credentials { origin: "f".to_owned(), settings: settings.collect() };
        build(&url.parse()?, &credentials).map(drop).map_err(|error| error.to_string())
    }

    #[test]
    fn virtual_hosted_requests_name_the_bucket_exactly_once() {
        for (given, expected, is_virtual) in [
            ("https://s3.example:9000/", "https://b.s3.example:9000", "true"),
            ("https://b.s3.example", "https://b.s3.example", "true"),
            ("https://bb.example", "https://b.bb.example", "true"),
            ("https://s3.example/b", "https://s3.example/b", "true"),
            ("http://127.0.0.1:9000", "http://127.0.0.1:9000", "false"),
        ] {
            let builder = AmazonS3Builder::new()
                .with_config(S3::S3Endpoint, given)
                .with_config(S3::VirtualHostedStyleRequest, "true");
            let builder = address_bucket(builder, "b");
            let values = [S3::S3Endpoint, S3::VirtualHostedStyleRequest]
                .map(|key| builder.get_config_value(&key).unwrap());
            assert_eq!(values, [expected, is_virtual]);
        }
    }

    #[test]
    fn missing_or_invalid_credentials_create_no_client() {
        let (id, secret) = (("AWS_ACCESS_KEY_ID", "i"), ("AWS_SECRET_ACCESS_KEY", "s"));
        let account = ("AZURE_STORAGE_ACCOUNT_NAME", "a");
        let federated = ("GOOGLE_SERVICE_ACCOUNT_KEY", r#"{"type": "external_account"}"#);
        assert_eq!(built("s3://b", &[id, secret]), Ok(()));
        assert_eq!(built("az://b", &[account, ("AZURE_STORAGE_ACCOUNT_KEY", "a2V5")]), Ok(()));
        for (url, lines, expected) in [
            ("s3://b", &[id][..], "no credentials"),
            ("gs://b", &[], "no credentials"),
            ("gs://b", &[federated], "`external_account` credentials are not supported"),
            ("az://b", &[account, ("AZURE_CLIENT_ID", "c")], "no credentials"),
            ("s3://b", &[id, secret, ("AWS_ENDPONT_URL", "x")], "line 3 has an unknown setting"),
            ("s3://b", &[id, secret, ("AWS_ENDPOINT_URL", "minio:9000")], "https://HOST"),
            ("s3://b", &[id, secret, ("AWS_CA_BUNDLE", "/dev/null")], "no certificate"),
            ("s3://b", &[id, secret, ("AWS_CA_BUNDLE", "/gone/ca.pem")], "read /gone/ca.pem"),
        ] {
            let why = built(url, lines).unwrap_err();
            assert!(why.contains(expected), "{why}");
        }
    }
}
