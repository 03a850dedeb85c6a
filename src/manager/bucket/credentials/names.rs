//! Translates the setting names of the AWS, Google and Azure tools into those of `object_store`.

use std::collections::BTreeMap;

use spec::StoreService;

use super::Setting;

const ALIASES: [(&str, &str); 6] = [
    ("aws_security_token", "aws_session_token"),
    ("azure_storage_account", "azure_storage_account_name"),
    ("azure_storage_key", "azure_storage_account_key"),
    ("azure_storage_service_endpoint", "azure_storage_endpoint"),
    ("azure_storage_blob_endpoint", "azure_storage_endpoint"),
    ("no_proxy", "proxy_excludes"),
];

/// Settings of those tools that change neither the destination nor the identity. Without the prefix
/// of their service; a `*` at the end stands for any ending.
const IGNORED: [&str; 33] = [
    "account_id*",
    "cli_*",
    "cloud_project",
    "cloudsdk_*",
    "config_file",
    "credential_expiration",
    "default_output",
    "default_profile",
    "defaults_*",
    "ec2_metadata_disabled",
    "expiration",
    "max_attempts",
    "max_bandwidth",
    "max_concurrent_requests",
    "max_queue_size",
    "multipart_*",
    "output",
    "pager",
    "payload_signing_enabled",
    "profile",
    "project",
    "request_checksum_calculation",
    "response_checksum_validation",
    "retry_mode",
    "sdk_load_config",
    "session_expiration",
    "shared_credentials_file",
    "signature_version",
    "storage_auth_mode",
    "sts_regional_endpoints",
    "subscription_id",
    "tcp_keepalive",
    "x_security_token_expires",
];

/// Ways of the AWS tools to obtain credentials or an endpoint that are not supported.
const UNSUPPORTED: [&str; 6] = [
    "credential_process",
    "credential_source",
    "mfa_serial",
    "services",
    "source_profile",
    "sso_*",
];

/// Whether a setting asks for something that the AWS tools do and this client does not.
pub(super) fn is_unsupported(name: &str) -> bool {
    matches_any(&UNSUPPORTED, name)
}

/// Whether a setting names a file that is the same on every host. Token files are not: each host's
/// platform renews its own.
pub(super) fn is_file(name: &str) -> bool {
    let endings =
        ["ca_bundle", "application_credentials", "service_account", "service_account_path"];
    endings.iter().any(|it| name.ends_with(it))
}

/// Whether a setting is part of a login.
pub(super) fn is_key(name: &str) -> bool {
    let endings = ["key", "access_key_id", "secret", "token", "connection_string"];
    endings.iter().any(|it| name.ends_with(it))
}

/// Returns the settings under the library's names. Translated ones come first, so that the library's
/// own names take precedence.
pub(super) fn translate(settings: Vec<Setting>, service: StoreService) -> Vec<Setting> {
    let is_plain_http = settings.iter().any(|it| {
        let is_endpoint = it.name.contains("endpoint") || it.name.ends_with("base_url");
        is_endpoint && it.value.starts_with("http://") || it.value.contains("Endpoint=http://")
    });
    let proxy = if is_plain_http { "http_proxy" } else { "https_proxy" };
    let has_proxy = settings.iter().any(|it| it.name == proxy);
    let (mut translated, mut unchanged) = (Vec::new(), Vec::new());
    for setting in settings {
        let (name, value) = (setting.name.as_str(), setting.value.as_str());
        let bare = ["aws_", "azure_", "google_"].iter().find_map(|it| name.strip_prefix(it));
        let mut set = |name: &str, value: &str| {
            translated.push(Setting { line: setting.line, ..Setting::new(name, value) });
        };
        match (name, ALIASES.iter().find(|(alias, _)| *alias == name)) {
            (_, Some((_, name))) => set(name, value),
            ("azure_storage_connection_string", _) => {
                connection_string(value).iter().for_each(|(name, value)| set(name, value));
            }
            ("http_proxy" | "https_proxy" | "all_proxy", _) => {
                if name == proxy || name == "all_proxy" && !has_proxy {
                    set("proxy_url", value);
                }
            }
            ("region" | "addressing_style", _) if service != StoreService::S3 => {}
            ("addressing_style", _) => {
                set("aws_virtual_hosted_style_request", &(value == "virtual").to_string());
            }
            _ if matches_any(&IGNORED, bare.unwrap_or(name)) => {}
            _ => unchanged.push(setting),
        }
    }
    translated.extend(unchanged);
    translated
}

fn matches_any(patterns: &[&str], name: &str) -> bool {
    patterns
        .iter()
        .any(|it| it.strip_suffix('*').map_or(*it == name, |start| name.starts_with(start)))
}

/// Azure's `Name=value;Name=value` form.
fn connection_string(text: &str) -> Vec<(&'static str, String)> {
    let pairs = text.split(';').filter_map(|pair| pair.split_once('='));
    let parts: BTreeMap<String, &str> =
        pairs.map(|(name, value)| (name.trim().to_ascii_lowercase(), value.trim())).collect();
    let part = |name: &str| parts.get(name).map(|value| (*value).to_owned());
    let endpoint = part("blobendpoint").or_else(|| {
        let scheme = parts.get("defaultendpointsprotocol").unwrap_or(&"https");
        Some(format!("{scheme}://{}.blob.{}", part("accountname")?, part("endpointsuffix")?))
    });
    // A string with a shared access signature names the account only in its endpoint.
    let account = part("accountname")
        .or_else(|| Some(endpoint.as_ref()?.split_once("://")?.1.split('.').next()?.to_owned()));
    let all = [
        ("azure_storage_account_name", account),
        ("azure_storage_account_key", part("accountkey")),
        ("azure_storage_sas_token", part("sharedaccesssignature")),
        ("azure_storage_endpoint", endpoint),
    ];
    all.into_iter().filter_map(|(name, value)| Some((name, value?))).collect()
}
