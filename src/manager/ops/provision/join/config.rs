//! Computes the text of a joining host's `agent.toml` and service arguments. Existing settings and
//! comments are kept.

use std::path::{Path, PathBuf};

use agent::enrol::Token;
use spec::{AGENT_PORT, agent_file::normal_host, tls::bare};
use spec::{DATA_ROOTS, FILE_ROOTS};
use toml_edit::{Array, DocumentMut, Item, Value};

/// The start of a new file.
const HEADER: &str = "\
# This host's agent (docs/agent-toml.md). After an edit, run `service etcd restart`.
[agent]

[tls]

# Limits on what a spec may use on this host.
[allow]
";
pub(crate) const STATE_DIR: &str = "/var/lib/etcd-manager/agent";
pub(crate) const RECORD_DIR: &str = "/var/lib/etcd-manager/nodes";
const BINARIES: [&str; 2] = ["/usr/bin/etcd", "/usr/local/bin/etcd"];
const HOOKS: [&str; 1] = ["/etc/etcd-manager/hooks"];

/// An existing `agent.toml` that `join` cannot complete.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Conflict {
    #[error("it is not valid TOML: {0}")]
    Syntax(String),
    #[error(
        "it is the configuration of host {found}, but the token is for {desired}. Use the token of \
         {found}, or remove `host` from the file"
    )]
    OtherHost { found: String, desired: String },
    #[error("it sets `{0}`, but an enrolled host uses the cluster's certificates. Remove that key")]
    OwnTls(&'static str),
}

/// Adds the keys that the host needs and that `existing` lacks.
pub(super) fn agent_toml(existing: Option<&str>, token: &Token) -> Result<String, Conflict> {
    let parsed = existing.unwrap_or(HEADER).parse::<DocumentMut>();
    let mut file = parsed.map_err(|error| Conflict::Syntax(error.to_string()))?;
    let get = |table: &str, key: &str| file.get(table).and_then(|table| table.get(key));
    let host = get("agent", "host").and_then(Item::as_str);
    if let Some(found) = host.filter(|it| normal_host(it).as_ref() != Some(&token.host)) {
        return Err(Conflict::OtherHost { found: found.to_owned(), desired: token.host.clone() });
    }
    if get("agent", "insecure").and_then(Item::as_bool) == Some(true) {
        return Err(Conflict::OwnTls("insecure"));
    }
    let files = ["cert-file", "key-file", "trusted-ca-file"];
    if let Some(key) = files.into_iter().find(|key| get("tls", key).is_some()) {
        return Err(Conflict::OwnTls(key));
    }
    // A file that already names its host is in use: keep its defaults and its limits.
    let is_new = host.is_none();
    let has_state_dir = get("agent", "state-dir").is_some();
    let mut add = |table: &str, key: &str, value: Value| {
        if let Some(table) = file.entry(table).or_insert_with(toml_edit::table).as_table_like_mut()
        {
            table.entry(key).or_insert(Item::Value(value));
        }
    };
    let setup = &token.setup;
    add("agent", "host", bare(&token.host).into());
    if token.port != AGENT_PORT {
        let is_address = bare(&token.host).parse::<std::net::IpAddr>().is_ok();
        let address = if is_address { &token.host } else { "0.0.0.0" };
        add("agent", "listen", format!("{address}:{}", token.port).into());
    }
    if !has_state_dir {
        add("agent", "state-dir", STATE_DIR.into());
        add("agent", "record-dir", RECORD_DIR.into());
    }
    add("tls", "dir", setup.pki.to_string_lossy().as_ref().into());
    if is_new {
        add("allow", "cluster", token.cluster.as_str().into());
        add("allow", "users", Value::from_iter([setup.user.as_deref().unwrap_or("root")]));
        add("allow", "data-roots", paths(&DATA_ROOTS, &setup.data_roots));
        add("allow", "binaries", paths(&BINARIES, &setup.binaries));
        add("allow", "hooks", paths(&HOOKS, &setup.hooks));
        let names: std::collections::BTreeSet<&String> = setup.environment.iter().collect();
        add("allow", "environment", Value::from_iter(names));
        if let Some(files) = &setup.files {
            // A path under a default is listed too, because it may be a link that leads elsewhere.
            let needed = std::iter::once(&setup.pki).chain(files).filter_map(|path| path.to_str());
            add("allow", "files", FILE_ROOTS.into_iter().chain(needed).collect());
        }
    }
    Ok(file.to_string())
}

/// The defaults, followed by the needed paths that they do not cover.
fn paths(defaults: &[&str], needed: &[PathBuf]) -> Value {
    let mut all: Vec<&Path> = defaults.iter().map(Path::new).collect();
    for path in needed {
        if !all.iter().any(|known| path.starts_with(known)) {
            all.push(path);
        }
    }
    all.iter().map(|path| path.to_string_lossy().into_owned()).collect::<Array>().into()
}

/// The `DAEMON_ARGS` line that makes the service use `config`, or `None` if it already does.
/// `settings` is the text of the service's environment files, in the order in which they are read.
pub(super) fn daemon_args(settings: &str, config: &str, is_default: bool) -> Option<String> {
    let last = settings.lines().rev().find_map(|line| line.trim().strip_prefix("DAEMON_ARGS="));
    let mut words = last.unwrap_or_default().trim_matches(['"', '\'']).split_whitespace();
    let (mut selected, mut is_auto, mut kept) = (None, last.is_none(), String::new());
    while let Some(word) = words.next() {
        let (option, value) = word.split_once('=').map_or((word, None), |(a, b)| (a, Some(b)));
        match option {
            "--auto" => is_auto = true,
            "--config" | "--file" | "-f" | "--state-dir" => {
                selected = Some((option, value.or_else(|| words.next())));
            }
            _ => kept.extend([" ", word]),
        }
    }
    let is_right = selected.map_or(is_auto && is_default, |it| it == ("--config", Some(config)));
    (!is_right).then(|| format!("DAEMON_ARGS=\"--config {config}{kept}\"\n"))
}

#[cfg(test)]
mod tests {
    use agent::enrol::{HostSetup, Secret};
    use spec::agent_file::{self, AgentFile};

    use super::*;

    fn token(host: &str, port: u16) -> Token {
        let setup = HostSetup {
            pki: "/etc/etcd-manager/pki".into(),
            user: Some("etcd".to_owned()),
            data_roots: vec!["/var/lib/etcd-manager/prod".into(), "/fast".into()],
            ..HostSetup::default()
        };
        let (cluster, host, secret) = ("prod".to_owned(), host.to_owned(), Secret::generate());
        Token { cluster, host, port, expires: 0, ca: String::new(), secret, replaces: None, setup }
    }

    fn load(text: &str) -> AgentFile {
        let path = Path::new("/etc/etcd-manager/agent.toml");
        agent_file::parse(path, path, text).unwrap().0
    }

    #[test]
    fn a_missing_file_and_the_template_become_valid_and_then_stay_unchanged() {
        for existing in [None, Some(include_str!("../../../../../config/agent.toml"))] {
            for (host, port) in [("10.0.0.1", 2378), ("[fd00::1]", 99), ("db1", 99)] {
                let token = token(host, port);
                let text = agent_toml(existing, &token).unwrap();
                let file = load(&text);
                assert_eq!((file.host.as_str(), file.listen.port()), (host, port));
                assert_eq!(file.allow.users, Some(vec!["etcd".to_owned()]));
                assert_eq!(file.allow.data_roots.unwrap().len(), DATA_ROOTS.len() + 1);
                assert_eq!(agent_toml(Some(&text), &token), Ok(text));
            }
        }
    }

    #[test]
    fn files_are_limited_only_if_the_token_lists_them_and_the_host_is_new() {
        let mut token = token("10.0.0.1", 2378);
        let earlier = agent_toml(None, &token).unwrap();
        token.setup.files = Some(vec!["/keys/backup.key".into()]);
        assert_eq!(load(&agent_toml(Some(&earlier), &token).unwrap()).allow.files, None);
        let allow = load(&agent_toml(None, &token).unwrap()).allow;
        assert_eq!(allow.permits_read("/keys/backup.key".as_ref(), "h"), Ok(()));
        assert!(allow.permits_read("/keys/other.key".as_ref(), "h").is_err());
    }

    #[test]
    fn own_settings_are_kept_or_reported() {
        let token = token("10.0.0.1", 2378);
        let own = "# mine\n[agent]\nstate-dir = \"/ssd/agent\"\n[allow]\nusers = [\"db\"]\n";
        let text = agent_toml(Some(own), &token).unwrap();
        let file = load(&text);
        assert!(text.starts_with("# mine\n"));
        assert_eq!((file.state_dir, file.record_dir), ("/ssd/agent".into(), None));
        assert_eq!(file.allow.users, Some(vec!["db".to_owned()]));
        let conflict = |text| agent_toml(Some(text), &token).unwrap_err();
        assert!(matches!(conflict("[agent]\nhost = \"10.0.0.2\""), Conflict::OtherHost { .. }));
        assert_eq!(conflict("[agent]\ninsecure = true"), Conflict::OwnTls("insecure"));
        assert!(matches!(conflict("[agent"), Conflict::Syntax(_)));
    }

    #[test]
    fn the_service_arguments_change_only_if_they_select_another_file() {
        let line = |settings| daemon_args(settings, "/a.toml", true);
        assert_eq!(line("#DAEMON_ARGS=\"--file /c.toml\"\n"), None);
        assert_eq!(line("DAEMON_ARGS=\"--auto\"\r\n"), None);
        assert_eq!(line("DAEMON_ARGS='-f /c.toml'\nDAEMON_ARGS=\"--config=/a.toml\""), None);
        let changed = line("DAEMON_ARGS=\"--file /c.toml --log-file /l\"").unwrap();
        assert_eq!(changed, "DAEMON_ARGS=\"--config /a.toml --log-file /l\"\n");
        assert!(daemon_args("DAEMON_ARGS=--auto", "/b/a.toml", false).is_some());
    }
}
