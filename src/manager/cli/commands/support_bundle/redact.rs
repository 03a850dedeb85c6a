//! Removes secrets and stored data from the files of a support bundle. Pure.
//!
//! Structured data is filtered by allowlists: the environment of a spec, and the fields of a node's
//! log. Free text loses the secrets that the spec is known to hold, the credentials in URLs, and
//! everything after a marker that introduces a request or a secret.

use serde::Serialize;
use serde_json::Value;

const HIDDEN: &str = "[redacted]";
/// A shorter secret is removed where it is defined, but is too ambiguous to search for.
const SEARCHED_MIN: usize = 6;
/// The environment variables whose values are kept.
const HARMLESS: [&str; 6] =
    ["GOGC", "GOMAXPROCS", "GOMEMLIMIT", "TZ", "RUST_BACKTRACE", base::flags::CLIENT_MEMORY];
/// The spec keys and flags whose values are secret. A discovery URL contains a token.
const SECRET_KEYS: [&str; 4] = ["token", "initial-cluster-token", "auth-token", "discovery"];
/// In any text, the rest is dropped after one of these. They are compared in lower case.
const MARKERS: [&str; 20] = [
    "key:\"",
    "key:\\\"",
    "header:<",
    "range_end:",
    "/v2/keys/",
    "-----begin",
    "age-secret-key-",
    "bearer ",
    "password=",
    "password:\"",
    "secret=",
    "token=",
    "_key=",
    "auth token: ",
    "deleting token ",
    "\"token\":",
    "\"request\":",
    "\"request content\":",
    "environment variable etcd_",
    // The output of an operator's hook.
    "; output: ",
];
/// In the message or error of a node's log entry, quoted text may be a key or a value.
const NODE_MARKERS: [&str; 4] = ["\"", "{", "key not found", "invalid value "];
/// Further markers for a node's unstructured lines, where arguments are part of the message.
const PLAIN_MARKERS: [&str; 5] = ["=", "token", "password", "secret", "discovery"];
/// The text fields of a node's log that are kept, besides `msg` and `error`. Numbers and booleans
/// are always kept.
#[rustfmt::skip]
const NODE_FIELDS: &[&str] = &[
    "level", "ts", "caller", "logger", "name", "took", "expected", "expected-duration", "time spent", "duration",
    "timeout", "retry-timeout", "heartbeat-interval", "exceeded-duration", "clock-drift", "op", "response type",
    "address", "addr", "remote", "remote-addr", "url", "urls", "peer-urls", "listen-peer-urls", "listen-client-urls",
    "advertise-client-urls", "initial-advertise-peer-urls", "path", "dir", "data-dir", "wal-dir", "member-dir",
    "store", "kept", "size", "backend-size", "backend-size-in-use", "quota-size", "signal", "alarm", "member", "peer",
    "leader", "from", "to", "id", "member-id", "cluster-id", "local-member-id", "local-member-cluster-id",
    "remote-peer-id", "remote-peer-cluster-id", "added-peer-id", "removed-remote-peer-id", "stream-reader-type",
    "stream-writer-type", "version", "etcd-version", "cluster-version", "go-version", "stacktrace",
    "etcd-node-version", "cluster", "initial-cluster", "consistent-index", "memory", "stream", "action",
];

#[derive(Debug)]
pub(super) struct Redactor {
    /// The secrets in the specs, longest first.
    secrets: Vec<String>,
}

impl Redactor {
    pub(super) fn new<'a>(specs: impl Iterator<Item = &'a str>) -> Self {
        let mut secrets = Vec::new();
        for mut table in specs.filter_map(|text| text.parse::<toml::Table>().ok()) {
            let name =
                table.get("cluster").and_then(|it| it.get("name")?.as_str()).map(str::to_owned);
            take_secrets(&mut table, false, &mut secrets);
            // A token is often the cluster's name.
            secrets.retain(|secret| Some(secret) != name.as_ref());
        }
        let lines = secrets.iter().flat_map(|secret| secret.lines()).map(str::trim);
        let mut secrets: Vec<String> =
            lines.filter(|line| line.len() >= SEARCHED_MIN).map(str::to_owned).collect();
        secrets.sort_by_key(|secret| std::cmp::Reverse(secret.len()));
        Self { secrets }
    }

    /// Redacts free text.
    pub(super) fn text(&self, text: &str) -> String {
        let text = self.secrets.iter().fold(text.to_owned(), |text, it| text.replace(it, HIDDEN));
        cut(&without_url_secrets(&without_changes(&text)), &MARKERS)
    }

    /// Redacts every string of a JSON document.
    pub(super) fn document(&self, document: &impl Serialize) -> Result<Value, String> {
        let mut value = serde_json::to_value(document).map_err(|error| error.to_string())?;
        each_string(&mut value, &|text| self.text(text));
        Ok(value)
    }

    /// Rewrites a spec or an `agent.toml` without its secrets and comments.
    pub(super) fn configuration(&self, text: &str) -> Result<String, String> {
        // The parser's message would quote the file.
        let invalid = |_error| "it is not valid TOML, so it cannot be redacted".to_owned();
        let mut table: toml::Table = text.parse().map_err(invalid)?;
        take_secrets(&mut table, false, &mut Vec::new());
        toml::to_string(&self.document(&table)?).map_err(|error| error.to_string())
    }

    /// An entry starts with its time, and may span several lines.
    pub(super) fn agent_log(&self, log: &str) -> String {
        let mut entries: Vec<String> = Vec::new();
        for line in log.lines() {
            let is_first =
                line.get(..5).is_some_and(|it| it.starts_with("20") && it.ends_with('-'));
            match entries.last_mut() {
                Some(entry) if !is_first => *entry += &format!("\n{line}"),
                _ => entries.push(line.to_owned()),
            }
        }
        entries.iter().map(|entry| self.text(entry) + "\n").collect()
    }

    pub(super) fn node_log(&self, log: &str) -> String {
        log.lines().map(|line| self.node_line(line) + "\n").collect()
    }

    fn node_line(&self, line: &str) -> String {
        let Ok(Value::Object(mut fields)) = serde_json::from_str(line) else {
            return self.text(&cut(&cut(line, &NODE_MARKERS), &PLAIN_MARKERS));
        };
        for (name, value) in &mut fields {
            if ["msg", "error"].contains(&name.as_str()) {
                each_string(value, &|text| self.text(&cut(text, &NODE_MARKERS)));
            } else if NODE_FIELDS.contains(&name.as_str()) {
                each_string(value, &|text| self.text(text));
            } else if !value.is_number() && !value.is_boolean() {
                *value = HIDDEN.into();
            }
        }
        Value::Object(fields).to_string()
    }
}

/// Replaces the secret values of a table, and appends them to `taken`.
fn take_secrets(table: &mut toml::Table, is_environment: bool, taken: &mut Vec<String>) {
    for (key, value) in table.iter_mut() {
        let key = key.as_str();
        if SECRET_KEYS.contains(&key) || is_environment && !HARMLESS.contains(&key) {
            let secret = std::mem::replace(value, HIDDEN.into());
            // "simple" is the default of `auth-token`, and a common word.
            let secret = secret.as_str().map_or_else(|| secret.to_string(), str::to_owned);
            taken.extend(Some(secret).filter(|secret| secret != "simple"));
        } else if let Some(inner) = value.as_table_mut() {
            take_secrets(inner, key == "environment", taken);
        } else if let Some(items) = value.as_array_mut() {
            for inner in items.iter_mut().filter_map(toml::Value::as_table_mut) {
                take_secrets(inner, false, taken);
            }
        }
    }
}

fn each_string(value: &mut Value, change: &dyn Fn(&str) -> String) {
    match value {
        Value::String(text) => *text = change(text),
        Value::Array(items) => items.iter_mut().for_each(|item| each_string(item, change)),
        Value::Object(fields) => fields.values_mut().for_each(|field| each_string(field, change)),
        _ => {}
    }
}

/// Drops everything after the first marker.
fn cut(text: &str, markers: &[&str]) -> String {
    let lower = text.to_ascii_lowercase();
    let ends = markers.iter().filter_map(|marker| Some(lower.find(marker)? + marker.len()));
    match ends.min().filter(|end| *end < text.len()).and_then(|end| text.get(..end)) {
        Some(kept) => format!("{kept}{HIDDEN}"),
        None => text.to_owned(),
    }
}

/// Removes the user, password and query of each URL.
fn without_url_secrets(text: &str) -> String {
    let redact = |word: &str| {
        let Some((scheme, rest)) = word.split_once("://") else { return word.to_owned() };
        let rest = rest
            .rsplit_once('@')
            .map_or_else(|| rest.to_owned(), |it| format!("{HIDDEN}@{}", it.1));
        let path = rest.split_once('?').map(|(path, _)| format!("{path}?{HIDDEN}"));
        format!("{scheme}://{}", path.unwrap_or(rest))
    };
    text.split(' ').map(redact).collect::<Vec<_>>().join(" ")
}

/// The reason for a restart lists changes as `NAME OLD -> NEW`, and the values of earlier specs are
/// not known here. Keeps the text up to the first change that is not of a public flag.
fn without_changes(text: &str) -> String {
    let is_public = |before: &str| {
        let name = before.rsplit(' ').nth(1).unwrap_or_default();
        let name = name.trim_start_matches(|it: char| !it.is_alphanumeric());
        name == "binary" || base::flags::find(name).is_some() && !SECRET_KEYS.contains(&name)
    };
    let parts: Vec<&str> = text.split(" -> ").collect();
    let Some(at) = parts[..parts.len() - 1].iter().position(|before| !is_public(before)) else {
        return text.to_owned();
    };
    // A value may contain spaces, so its start is unknown. Only the first word cannot belong to it.
    let first = parts[at].split_once(' ').map_or("", |(first, _)| first);
    format!("{} {HIDDEN}", [&parts[..at], &[first]].concat().join(" -> "))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SPEC: &str = "# HUSH comment\n[cluster]\nname = 'prod'\ntoken = 'HUSH-token'\n\
        [defaults]\nenvironment = { GOGC = '50', pin = 'HUSH' }\nflags.auth-token = 'jwt,HUSH'\n\
        [[node]]\nname = 'n1'\nenvironment.API = \"HUSH one\\nHUSH two\"\n\
        flags.discovery-proxy = 'http://u:HUSH@proxy/?HUSH'\n";

    fn redactor() -> Redactor {
        Redactor::new([SPEC].into_iter())
    }

    #[test]
    fn a_spec_keeps_its_settings_and_loses_its_secrets() {
        let text = redactor().configuration(SPEC).unwrap();
        assert!(!text.contains("HUSH"), "{text}");
        for kept in ["GOGC = \"50\"", "pin = ", "name = \"n1\"", "@proxy/"] {
            assert!(text.contains(kept), "{kept}: {text}");
        }
        assert!(!redactor().configuration("password HUSH").unwrap_err().contains("HUSH"));
    }

    #[test]
    fn free_text_keeps_public_changes_only() {
        for (text, expected) in [
            ("max-txn-ops unset -> 256", "max-txn-ops unset -> 256"),
            ("max-txn-ops 1 -> 2, OLD a b -> c d", "max-txn-ops 1 -> 2, [redacted]"),
            ("auth-token x -> y", "auth-token [redacted]"),
            ("it said HUSH two", "it said [redacted]"),
            ("hook /h exited; output: x\ny", "hook /h exited; output: [redacted]"),
            ("exit 1: request \"key:\\\"x\\\"\"", "exit 1: request \"key:\\\"[redacted]"),
        ] {
            assert_eq!(redactor().text(text), expected);
        }
        let log = redactor().agent_log("2026-01-01 restart: A x\ny -> z\n2026-01-02 done\n");
        assert_eq!(log, "2026-01-01 [redacted]\n2026-01-02 done\n");
    }

    #[test]
    fn node_logs_lose_requests_in_every_format() {
        for (line, kept) in [
            (r#"{"msg":"apply request took too long","took":"1s","request":"key:\"HUSH\""}"#, "1s"),
            (r#"{"msg":"trace[1] range","detail":"{range_begin:HUSH}","steps":["HUSH"]}"#, "trace"),
            (r#"{"msg":"new","unknown":{"a":"HUSH"},"index":7,"error":"bad \"HUSH\""}"#, ":7"),
            (r#"{"msg":"cut off","request":"HUSH"#, "{"),
            (r#"2020 W | etcdserver: read-only range request "key:\"HUSH\"" took"#, "read-only"),
            ("2020 I | auth: deleting token HUSH.5 for user root", "deleting"),
            ("2020 INFO\tstarting\t{\"initial-cluster-token\": \"HUSH\"}", "starting"),
        ] {
            let text = redactor().node_log(line);
            assert!(!text.contains("HUSH") && text.contains(kept), "{text}");
        }
    }
}
