//! Parses `--config-file`: YAML whose keys are flag names, with nested TLS settings. With this
//! file, etcd ignores all flags and environment variables.

use serde_yaml_ng::Value;

use crate::{
    flags::{Given, Kind, Refusal, yaml},
    versions::Program,
};

/// The maximum size of a configuration file.
pub const FILE_BYTES_MAX: usize = 1 << 20;
/// The parser's time grows with the square of the nesting depth, which cannot exceed the number of
/// opening brackets.
const BRACKETS_MAX: usize = 1000;
/// Keys that differ from the flag's name.
const RENAMED: &[(&str, &str)] =
    &[("experimental-snapshot-catch-up-entries", "experimental-snapshot-catchup-entries")];
/// Not a flag: see [`Given::client_common_names`].
const CLIENT_ALLOWED_CN: &str = "client-allowed-cn";
/// Keys inside `client-transport-security` and `peer-transport-security`, with the flag for clients
/// and for peers.
const SECURITY: &[(&str, &str, &str)] = &[
    ("cert-file", "cert-file", "peer-cert-file"),
    ("key-file", "key-file", "peer-key-file"),
    ("client-cert-file", "client-cert-file", "peer-client-cert-file"),
    ("client-key-file", "client-key-file", "peer-client-key-file"),
    ("client-cert-auth", "client-cert-auth", "peer-client-cert-auth"),
    ("trusted-ca-file", "trusted-ca-file", "peer-trusted-ca-file"),
    ("ca-file", "ca-file", "peer-ca-file"),
    ("auto-tls", "auto-tls", "peer-auto-tls"),
    ("allowed-hostname", "client-cert-allowed-hostname", "peer-cert-allowed-hostname"),
    // etcd accepts this key for clients too, but has no corresponding flag.
    ("allowed-cn", CLIENT_ALLOWED_CN, "peer-cert-allowed-cn"),
];

/// Paths of the keys for v3 discovery, with their flags.
const DISCOVERY: &[(&str, &str)] = &[
    ("discovery-config.token", "discovery-token"),
    ("discovery-config.client.endpoints", "discovery-endpoints"),
    ("discovery-config.client.dial-timeout", "discovery-dial-timeout"),
    ("discovery-config.client.request-timeout", "discovery-request-timeout"),
    ("discovery-config.client.keepalive-time", "discovery-keepalive-time"),
    ("discovery-config.client.keepalive-timeout", "discovery-keepalive-timeout"),
    ("discovery-config.client.secure.cert", "discovery-cert"),
    ("discovery-config.client.secure.key", "discovery-key"),
    ("discovery-config.client.secure.cacert", "discovery-cacert"),
    ("discovery-config.client.secure.insecure-transport", "discovery-insecure-transport"),
    (
        "discovery-config.client.secure.insecure-skip-tls-verify",
        "discovery-insecure-skip-tls-verify",
    ),
    ("discovery-config.client.auth.username", "discovery-user"),
    ("discovery-config.client.auth.password", "discovery-password"),
];

/// Parses a configuration file, and returns the settings and warnings to log.
///
/// # Errors
/// Fails on invalid YAML or an invalid value.
pub fn read_file(text: &str) -> Result<(Given, Vec<String>), Refusal> {
    read_file_of(Program::OURS, text)
}

/// Like [`read_file`], for the keys that `program` reads. They get canonical names.
///
/// # Errors
/// As [`read_file`].
pub fn read_file_of(program: Program, text: &str) -> Result<(Given, Vec<String>), Refusal> {
    if text.len() > FILE_BYTES_MAX || text.matches(['[', '{']).count() > BRACKETS_MAX {
        return Err(Refusal::invalid(format!(
            "the configuration file exceeds 1 MiB or {BRACKETS_MAX} opening brackets. Check that --config-file names the right file"
        )));
    }
    let document = yaml::parse(text)
        .map_err(|error| Refusal::invalid(format!("error converting YAML to JSON: {error}")))?;
    let mut reader = Reader { program, given: Given::default(), notes: Vec::new() };
    match document {
        Value::Null => {}
        Value::Mapping(settings) => {
            for (key, value) in settings {
                reader.setting(&text_of(&key).unwrap_or_default(), &value)?;
            }
        }
        _ => {
            return Err(Refusal::invalid(
                "the configuration file is not a YAML mapping".to_owned(),
            ));
        }
    }
    Ok((reader.given, reader.notes))
}

struct Reader {
    program: Program,
    given: Given,
    notes: Vec<String>,
}

impl Reader {
    fn setting(&mut self, key: &str, value: &Value) -> Result<(), Refusal> {
        let renamed = RENAMED.iter().find(|(from, _)| *from == key).map_or(key, |(_, to)| to);
        match (renamed, value) {
            ("client-transport-security", Value::Mapping(nested)) => {
                self.nested(key, nested, |name| {
                    SECURITY.iter().find(|row| row.0 == name).map(|row| row.1)
                })
            }
            ("peer-transport-security", Value::Mapping(nested)) => {
                self.nested(key, nested, |name| {
                    SECURITY.iter().find(|row| row.0 == name).map(|row| row.2)
                })
            }
            ("socket-options", Value::Mapping(nested)) => {
                self.nested(key, nested, |name| match name {
                    "reuse-port" => Some("socket-reuse-port"),
                    "reuse-address" => Some("socket-reuse-address"),
                    _ => None,
                })
            }
            ("discovery-config", _) if self.program.flag("discovery-token").is_some() => {
                self.discovery(key, value)
            }
            _ => self.flag(key, renamed, value),
        }
    }

    fn discovery(&mut self, path: &str, value: &Value) -> Result<(), Refusal> {
        if let Some((_, flag)) = DISCOVERY.iter().find(|row| row.0 == path) {
            return self.flag(path, flag, value);
        }
        let Value::Mapping(nested) = value else {
            self.unknown(path);
            return Ok(());
        };
        nested.iter().try_for_each(|(key, value)| {
            self.discovery(&format!("{path}.{}", text_of(key).unwrap_or_default()), value)
        })
    }

    fn nested(
        &mut self,
        outer: &str,
        nested: &serde_yaml_ng::Mapping,
        flag_of: impl Fn(&str) -> Option<&'static str>,
    ) -> Result<(), Refusal> {
        for (key, value) in nested {
            let key = text_of(key).unwrap_or_default();
            let shown = format!("{outer}.{key}");
            match flag_of(&key) {
                Some(flag) => self.flag(&shown, flag, value)?,
                None => self.unknown(&shown),
            }
        }
        Ok(())
    }

    fn flag(&mut self, shown: &str, name: &str, value: &Value) -> Result<(), Refusal> {
        if name == CLIENT_ALLOWED_CN {
            self.given.set_client_common_names(&text_of(value).unwrap_or_default());
            return Ok(());
        }
        let Some(flag) = self.program.flag(name) else {
            self.unknown(shown);
            return Ok(());
        };
        let wrong = |reason: String| {
            Refusal::invalid(format!("configuration file: value of {shown:?} {reason}"))
        };
        let Some(mut text) = text_of(value) else {
            return Err(wrong("must be a scalar or a list of scalars".to_owned()));
        };
        if flag.kind == Kind::Bool {
            text = yaml::truth(&text).map_or(text, |truth| truth.to_string());
        } else if let Some(digits) = yaml::whole_number(&text) {
            if flag.kind == Kind::Duration && (value.is_number() || text.contains('_')) {
                // Go's durations in JSON are nanoseconds.
                text = digits + "ns";
            } else if flag.validate(&text).is_err() {
                text = digits;
            }
        }
        // Go treats an empty string like a missing key.
        if text.is_empty() {
            return Ok(());
        }
        flag.validate(&text).map_err(|error| wrong(error.to_string()))?;
        self.given.set_as(name, flag, text);
        Ok(())
    }

    fn unknown(&mut self, key: &str) {
        self.notes.push(format!("unrecognized key {key:?} in the configuration file"));
    }
}

/// Converts a scalar or a list of scalars to command-line syntax.
fn text_of(value: &Value) -> Option<String> {
    match value {
        Value::Null => Some(String::new()),
        Value::Bool(truth) => Some(truth.to_string()),
        Value::Number(number) => Some(number.to_string()),
        Value::String(text) => Some(text.clone()),
        Value::Sequence(items) => {
            let items: Option<Vec<String>> = items.iter().map(text_of).collect();
            Some(items?.join(","))
        }
        Value::Mapping(_) | Value::Tagged(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn keys_are_flag_names_and_values_their_plain_forms() {
        let text = "\
name: 'a'
snapshot-count: 5000
pre-vote: false
log-outputs: [stderr, /tmp/x]
grpc-keepalive-interval: 7200000000000
experimental-corrupt-check-time: 5m
wal-dir:
socket-options: {reuse-port: true}
nonsense: 1
peer-transport-security:
  cert-file: /c
  odd: 1
client-transport-security:
  allowed-cn: [a, b]
";
        let (given, notes) = read_file(text).unwrap();
        assert_eq!(given.text("name"), "a");
        assert_eq!(given.integer("snapshot-count"), 5000);
        assert!(!given.switch("pre-vote") && given.switch("socket-reuse-port"));
        assert_eq!(given.list("log-outputs"), ["stderr", "/tmp/x"]);
        assert_eq!(given.duration("grpc-keepalive-interval"), Duration::from_secs(7200));
        assert_eq!(given.duration("experimental-corrupt-check-time"), Duration::from_secs(300));
        assert!(!given.has("wal-dir"));
        assert_eq!(given.text("peer-cert-file"), "/c");
        assert_eq!(given.client_common_names(), ["a", "b"]);
        assert_eq!(
            notes,
            [
                "unrecognized key \"nonsense\" in the configuration file",
                "unrecognized key \"peer-transport-security.odd\" in the configuration file"
            ]
        );
    }

    #[test]
    fn yaml_spellings_accepted_by_go_are_equivalent() {
        for text in [
            "\u{feff}snapshot-count: 5000\r\npre-vote: False\r\n",
            "snapshot-count: 5_000\npre-vote: no",
            "Snapshot-Count: 5e3\npre-vote: OFF",
            "snapshot-count: many\npre-vote: yes\nsnapshot-count: 5000\npre-vote: n",
            "a: &a {snapshot-count: 5000, Pre-Vote: on}\nb: &b {<<: *a}\n<<: *b\npre-vote: off",
            "note: !tag text\nsnapshot-count: 5000\npre-vote: false",
            "---\nsnapshot-count: 5000\npre-vote: false\n---\npre-vote: true",
        ] {
            let (given, _) = read_file(text).unwrap();
            assert_eq!(
                (given.integer("snapshot-count"), given.switch("pre-vote")),
                (5000, false),
                "{text}"
            );
        }
        let text = "name: no\ndata-dir: 1_0\npeer-transport-security: {cert-file: /c}\npeer-transport-security: {auto-tls: no, auto-tls: Yes}";
        let (given, _) = read_file(text).unwrap();
        assert_eq!((given.text("name"), given.text("data-dir")), ("no", "1_0"));
        assert!(given.switch("peer-auto-tls") && !given.has("peer-cert-file"));
    }

    #[test]
    fn bad_files_are_refused() {
        for text in ["[1, 2", "- a", "pre-vote: 3", "snapshot-count: many", "name: {a: b}"] {
            assert_eq!(read_file(text).unwrap_err().exit, 1, "{text}");
        }
        for text in ["[".repeat(100_000), "#".repeat(FILE_BYTES_MAX + 1)] {
            assert!(read_file(&text).unwrap_err().to_string().contains("exceeds"));
        }
        assert!(read_file("").is_ok());
    }
}
