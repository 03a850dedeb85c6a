//! Parses `agent.toml`, the configuration of one host's agent. As for the spec, all errors are
//! reported at once. docs/agent-toml.md is the reference.

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
};

use crate::{
    address::Host,
    allow::Allow,
    diagnostic::{Code, Diagnostic, Report, SpecErrors},
    keys::Table,
    load::read_file,
    paths::{self, AGENT_PORT, path},
    raw::{self, Located, RawSpec, Section},
    tls::{BUNDLE_FILE, HOSTS_DIR, bare},
};

/// A validated `agent.toml`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AgentFile {
    /// This host's name in the spec.
    pub host: String,
    pub listen: SocketAddr,
    pub state_dir: PathBuf,
    /// The directory of the member records. Defaults to [`default_record_dir`].
    pub record_dir: Option<PathBuf>,
    /// The spec file to watch.
    pub spec: Option<PathBuf>,
    /// Whether plaintext is allowed on addresses other than loopback.
    pub insecure: bool,
    /// The files for mutual TLS, or `None` for plaintext.
    pub tls: Option<AgentTls>,
    /// The listen address for metrics.
    pub metrics: Option<SocketAddr>,
    /// The limits on what a spec may use on this host.
    pub allow: Allow,
    /// The file's path and its text when it was loaded.
    read: (PathBuf, String),
}

impl AgentFile {
    /// The path of the file.
    #[must_use]
    pub fn source(&self) -> &Path {
        &self.read.0
    }

    /// A warning if the file has changed so that the next agent would fail to start.
    pub fn fault(&self) -> Option<String> {
        let (source, text) = &self.read;
        if disk::read_small_text(source).is_ok_and(|now| now == *text) {
            return None;
        }
        load(source).err()?;
        let file = source.display();
        Some(format!(
            "{file} is missing or invalid; run `etcd-manager agent --config {file} --check`"
        ))
    }
}

/// An agent's files for mutual TLS.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AgentTls {
    /// Used both as a server and as a client certificate.
    pub certificate: PathBuf,
    pub key: PathBuf,
    /// The trusted CA bundle.
    pub trusted: PathBuf,
    /// The certificate revocation list.
    pub revoked: Option<PathBuf>,
}

/// Loads the file and returns it with its warnings.
///
/// # Errors
/// Every error in the file.
pub fn load(file: &Path) -> Result<(AgentFile, Vec<Diagnostic>), SpecErrors> {
    let (source, text) =
        read_file(file, "pass the path of a readable agent.toml (docs/agent-toml.md)")?;
    parse(file, &source, &text)
}

/// Reads only `state-dir`, ignoring other errors so that they cannot hide a running agent.
///
/// # Errors
/// The file is unreadable, is not TOML, or lacks that key.
pub fn state_dir(file: &Path) -> Result<PathBuf, SpecErrors> {
    let (source, text) =
        read_file(file, "pass the path of a readable agent.toml (docs/agent-toml.md)")?;
    let mut report = Report::new(file, &text);
    let raw = raw::read_tables(&text, &Table::OF_AGENT, &mut report);
    let agent = raw.section(Table::HostAgent);
    let base = source.parent().unwrap_or_else(|| Path::new("."));
    if let Some(dir) = path(agent, "state-dir", base).filter(|_| !raw.broken) {
        return Ok(dir.value);
    }
    missing(&raw, agent, "state-dir", &mut report);
    Err(SpecErrors { diagnostics: report.finish() })
}

/// Whether the file sets `host`, which the package's template does not. A file that cannot be
/// parsed counts as set, so that its errors are reported.
#[must_use]
pub fn names_a_host(file: &Path) -> bool {
    let text = match disk::read_small_text(file) {
        Ok(text) => text,
        Err(error) => return error.kind() != std::io::ErrorKind::NotFound,
    };
    let raw = raw::read_tables(&text, &Table::OF_AGENT, &mut Report::new(file, &text));
    raw.broken || raw.section(Table::HostAgent).given("host").is_some()
}

/// Returns a host name or address in the spec's spelling, or `None` if it is invalid.
#[must_use]
pub fn normal_host(text: &str) -> Option<String> {
    Host::parse(bare(text)).filter(|host| !host.is_wildcard()).map(|host| host.to_string())
}

/// Parses the text of the file. Relative paths are resolved against the directory of `source`.
pub fn parse(
    shown: &Path,
    source: &Path,
    text: &str,
) -> Result<(AgentFile, Vec<Diagnostic>), SpecErrors> {
    let mut report = Report::new(shown, text);
    let raw = raw::read_tables(text, &Table::OF_AGENT, &mut report);
    let built = build(&raw, source, text, &mut report);
    match built {
        Some(file) if !report.has_errors() => Ok((file, report.finish())),
        _ => Err(SpecErrors { diagnostics: report.finish() }),
    }
}

fn build(raw: &RawSpec, source: &Path, text: &str, report: &mut Report<'_>) -> Option<AgentFile> {
    let base = source.parent().unwrap_or_else(|| Path::new("."));
    let agent = raw.section(Table::HostAgent);
    let insecure = agent.switch("insecure").is_some_and(|on| *on.value);
    let host = host(raw, agent, report);
    let state_dir = path(agent, "state-dir", base);
    if state_dir.is_none() {
        missing(raw, agent, "state-dir", report);
    }
    if let Some(state_dir) = &state_dir {
        paths::check_socket(state_dir, report);
    }
    let listen = listen(agent, host.as_ref(), report);
    let tls = tls(raw.section(Table::HostTls), host.as_ref(), base, report);
    if let Some(listen) = &listen
        && tls.is_none()
        && !listen.value.ip().is_loopback()
    {
        check_plaintext(listen, insecure, report);
    }
    let metrics = paths::metrics(agent, report);
    let state_dir = state_dir?.value;
    let record_dir = path(agent, "record-dir", base).map(|dir| dir.value);
    let key = tls.as_ref().map(|tls| tls.key.clone());
    let records = record_dir.clone().unwrap_or_else(|| default_record_dir(&state_dir));
    let issuer = |name| key.as_ref().map(|key| key.with_file_name(name));
    let (issuer, next) = (issuer("issuer-key.pem"), issuer("issuer-next-key.pem"));
    let own = [Some(state_dir.clone()), Some(records), key, issuer, next];
    let allow = raw.section(Table::HostAllow);
    Some(AgentFile {
        host: host?.value.to_string(),
        listen: listen?.value,
        state_dir,
        record_dir,
        spec: path(agent, "spec", base).map(|spec| spec.value),
        insecure,
        tls,
        metrics,
        allow: Allow {
            cluster: allow.text("cluster").map(|name| name.value.to_owned()),
            binaries: paths(allow, "binaries", base).unwrap_or_default(),
            data_roots: paths(allow, "data-roots", base),
            hooks: paths(allow, "hooks", base).unwrap_or_default(),
            users: words(allow, "users"),
            environment: words(allow, "environment"),
            files: paths(allow, "files", base),
            own: own.into_iter().flatten().collect(),
        },
        read: (source.to_owned(), text.to_owned()),
    })
}

/// Plaintext beyond loopback is an error, or a warning with `insecure`.
fn check_plaintext(listen: &Located<SocketAddr>, insecure: bool, report: &mut Report<'_>) {
    let address = listen.value;
    if insecure {
        let reason = format!(
            "{address} is served without TLS: anyone who can reach it can control the cluster"
        );
        let remedy = "restrict access to this network, or add a [tls] section";
        report.warning(Code::NoTls, &listen.span, reason, remedy);
    } else {
        let reason = format!("{address} is not a loopback address, and TLS is not configured");
        let remedy = "add a [tls] section (docs/pki.md), or set `insecure = true` to allow plaintext on this network";
        report.error(Code::NoTls, &listen.span, reason, remedy);
    }
}

/// Reads `[tls]`, which needs `dir` or all three files. An explicit file overrides the one in
/// `dir`.
fn tls(
    section: &Section,
    host: Option<&Located<Host>>,
    base: &Path,
    report: &mut Report<'_>,
) -> Option<AgentTls> {
    let keys = ["dir", "cert-file", "key-file", "trusted-ca-file", "crl-file"];
    keys.iter().find(|key| section.given(key).is_some())?;
    let dir = path(section, "dir", base).map(|dir| dir.value);
    let directory =
        dir.and_then(|dir| Some(dir.join(HOSTS_DIR).join(bare(&host?.value.to_string()))));
    let mut file = |key: &str, name: &str| {
        let named = path(section, key, base).map(|file| file.value);
        let found = named.or_else(|| Some(directory.as_ref()?.join(name)));
        if found.is_none() && host.is_some() {
            let reason = format!("`{key}` is missing");
            let remedy = "set `dir`, or all of `cert-file`, `key-file` and `trusted-ca-file`";
            report.error(Code::MissingKey, &section.span, reason, remedy);
        }
        found
    };
    let certificate = file("cert-file", "agent.pem");
    let (key, trusted) = (file("key-file", "agent-key.pem"), file("trusted-ca-file", BUNDLE_FILE));
    let revoked = path(section, "crl-file", base).map(|file| file.value);
    Some(AgentTls { certificate: certificate?, key: key?, trusted: trusted?, revoked })
}

/// Reads `host` and normalises it to the spec's spelling.
fn host(raw: &RawSpec, section: &Section, report: &mut Report<'_>) -> Option<Located<Host>> {
    let Some(text) = section.text("host") else {
        missing(raw, section, "host", report);
        return None;
    };
    let host = Host::parse(bare(text.value)).filter(|host| !host.is_wildcard());
    if host.is_none() {
        let reason = format!("invalid host {:?}", text.value);
        let remedy = "use this machine's `host` value from the spec: an IP address or host name";
        report.error(Code::IllegalHost, &text.span, reason, remedy);
    }
    host.map(|host| Located::new(host, text.span))
}

fn missing(raw: &RawSpec, section: &Section, key: &'static str, report: &mut Report<'_>) {
    if !raw.broken && section.given(key).is_none() {
        let reason = format!("`{key}` is missing");
        let remedy = format!("add `{key} = \"...\"` under [agent]");
        report.error(Code::MissingKey, &section.span, reason, remedy);
    }
}

fn listen(
    section: &Section,
    host: Option<&Located<Host>>,
    report: &mut Report<'_>,
) -> Option<Located<SocketAddr>> {
    if let Some(given) = section.text("listen") {
        if let Ok(address) = given.value.parse() {
            return Some(Located::new(address, given.span));
        }
        let reason = format!("{:?} is not an IP address and port", given.value);
        let remedy = format!(
            "use the form `10.0.0.1:{AGENT_PORT}` or `[::1]:{AGENT_PORT}`, or `0.0.0.0:{AGENT_PORT}` for all addresses"
        );
        report.error(Code::IllegalUrl, &given.span, reason, remedy);
        return None;
    }
    let host = host?;
    let address = match &host.value {
        Host::Ip(address) => *address,
        name if name.is_loopback() => IpAddr::V4(Ipv4Addr::LOCALHOST),
        // A name's address may change, and may resolve to loopback on the machine itself.
        Host::Name(_) => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
    };
    Some(Located::new(SocketAddr::new(address, AGENT_PORT), host.span.clone()))
}

fn paths(section: &Section, key: &str, base: &Path) -> Option<Vec<PathBuf>> {
    let given = section.urls(key)?;
    Some(given.value.iter().map(|path| paths::resolve(base, &path.value)).collect())
}

fn words(section: &Section, key: &str) -> Option<Vec<String>> {
    let given = section.urls(key)?;
    Some(given.value.iter().map(|word| word.value.clone()).collect())
}

/// The default directory for member records. It is a sibling of the state directory, so that it
/// survives the loss of that directory.
pub fn default_record_dir(state_dir: &Path) -> PathBuf {
    let mut name = state_dir.file_name().unwrap_or_default().to_owned();
    name.push("-records");
    state_dir.with_file_name(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<(AgentFile, Vec<Diagnostic>), SpecErrors> {
        parse(Path::new("agent.toml"), Path::new("/etc/etcd-manager/agent.toml"), text)
    }

    const GOOD: &str = "[agent]\nhost = \"127.0.0.2\"\nstate-dir = \"/var/lib/etcd-manager\"\n";

    #[test]
    fn a_host_that_is_an_address_needs_no_listen() {
        let (file, warnings) = read(GOOD).unwrap();
        assert_eq!(file.listen, "127.0.0.2:2378".parse().unwrap());
        assert_eq!(file.state_dir, Path::new("/var/lib/etcd-manager"));
        assert!(warnings.is_empty() && !file.insecure);
        let own = vec!["/var/lib/etcd-manager".into(), "/var/lib/etcd-manager-records".into()];
        assert_eq!(file.allow, Allow { own, ..Allow::default() });
    }

    #[test]
    fn a_host_is_found_in_the_spec_however_it_is_spelled() {
        for (host, known, listen) in [
            ("Db1.Example.ORG", "db1.example.org", "0.0.0.0:2378"),
            ("localhost", "localhost", "127.0.0.1:2378"),
            ("[FD00:0::15]", "[fd00::15]", "[fd00::15]:2378"),
            ("fd00::15", "[fd00::15]", "[fd00::15]:2378"),
        ] {
            let text = GOOD.replace("127.0.0.2", host) + "insecure = true\n";
            let (file, _) = read(&text).unwrap();
            assert_eq!((file.host.as_str(), file.listen), (known, listen.parse().unwrap()));
        }
        let refused = read(&GOOD.replace("127.0.0.2", "http://db1:2378")).unwrap_err();
        assert_eq!(refused.diagnostics[0].code, Code::IllegalHost);
    }

    #[test]
    fn plaintext_beyond_loopback_requires_insecure() {
        let beyond = GOOD.replace("127.0.0.2", "10.0.34.15");
        let refused = read(&beyond).unwrap_err();
        assert_eq!(refused.diagnostics[0].code, Code::NoTls);
        assert_eq!((refused.diagnostics[0].line, refused.diagnostics[0].column), (2, 8));
        let (_, warnings) = read(&format!("{beyond}insecure = true\n")).unwrap();
        assert_eq!(warnings[0].code, Code::NoTls, "it warns each time");
    }

    #[test]
    fn tls_needs_a_directory_or_three_files() {
        let beyond = GOOD.replace("127.0.0.2", "10.0.34.15");
        let (file, warnings) = read(&format!("{beyond}[tls]\ndir = \"pki\"\n")).unwrap();
        assert!(warnings.is_empty(), "{warnings:?}");
        let tls = file.tls.unwrap();
        let dir = Path::new("/etc/etcd-manager/pki/hosts/10.0.34.15");
        assert_eq!(tls.certificate, dir.join("agent.pem"));
        assert_eq!((tls.key, tls.trusted), (dir.join("agent-key.pem"), dir.join("ca.pem")));
        let some = format!("{beyond}[tls]\ncert-file = \"/a.pem\"\nkey-file = \"/k.pem\"\n");
        let refused = read(&some).unwrap_err();
        assert!(refused.to_string().contains("`trusted-ca-file` is missing"), "{refused}");
        let (file, _) = read(&format!("{some}trusted-ca-file = \"/ca.pem\"\n")).unwrap();
        assert_eq!(file.tls.unwrap().trusted, Path::new("/ca.pem"));
        let listed = format!("{some}trusted-ca-file = \"/ca.pem\"\ncrl-file = \"crl.pem\"\n");
        let (file, _) = read(&listed).unwrap();
        let list = Path::new("/etc/etcd-manager/crl.pem");
        assert_eq!(file.tls.unwrap().revoked.as_deref(), Some(list));
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "an operator's editor does it so")]
    fn an_invalid_edit_is_detected_after_loading() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("agent.toml");
        std::fs::write(&path, GOOD).unwrap();
        let (file, _) = load(&path).unwrap();
        assert_eq!(file.fault(), None);
        std::fs::write(&path, GOOD.replace("host", "hots")).unwrap();
        assert!(file.fault().unwrap().contains("agent.toml --check`"), "{:?}", file.fault());
        std::fs::write(&path, GOOD.replace("127.0.0.2", "127.0.0.3")).unwrap();
        assert_eq!(file.fault(), None, "another one would start");
        std::fs::remove_file(&path).unwrap();
        assert!(file.fault().is_some(), "it is gone");
    }

    #[test]
    fn every_error_is_reported_with_its_line() {
        let bad = "[agent]\nhots = \"h\"\nlisten = \"nowhere\"\ninsecure = 1\n[node]\n";
        let refused = read(bad).unwrap_err();
        let found: Vec<(usize, Code)> =
            refused.diagnostics.iter().map(|found| (found.line, found.code)).collect();
        let expected = [
            (1, Code::MissingKey),
            (1, Code::MissingKey),
            (2, Code::UnknownKey),
            (3, Code::IllegalUrl),
            (4, Code::WrongType),
            (5, Code::UnknownKey),
        ];
        assert_eq!(found, expected, "{refused}");
        assert!(refused.to_string().contains("did you mean `host`?"), "{refused}");
    }

    #[test]
    fn allow_lists_and_the_agents_own_paths_are_read() {
        let lists = "[allow]\nbinaries = [\"/usr/bin/etcd\"]\ndata-roots = \"/srv\"\nhooks = \"/h\"\n\
            users = \"etcd\"\nenvironment = [\"PATH\", \"GODEBUG\"]\nfiles = \"pki\"\n";
        let tls = "[tls]\ndir = \"pki\"\n";
        let (file, _) = read(&format!("{GOOD}{tls}{lists}")).unwrap();
        let dir = Path::new("/etc/etcd-manager/pki");
        let expected = Allow {
            cluster: None,
            binaries: vec!["/usr/bin/etcd".into()],
            data_roots: Some(vec!["/srv".into()]),
            hooks: vec!["/h".into()],
            users: Some(vec!["etcd".to_owned()]),
            environment: Some(vec!["PATH".to_owned(), "GODEBUG".to_owned()]),
            files: Some(vec![dir.to_owned()]),
            own: vec![
                "/var/lib/etcd-manager".into(),
                "/var/lib/etcd-manager-records".into(),
                dir.join("hosts/127.0.0.2/agent-key.pem"),
                dir.join("hosts/127.0.0.2/issuer-key.pem"),
                dir.join("hosts/127.0.0.2/issuer-next-key.pem"),
            ],
        };
        assert_eq!(file.allow, expected);
    }

    #[test]
    fn the_reference_of_all_keys_is_in_the_documentation() {
        let page = &std::fs::read_to_string("../../../docs/agent-toml.md").unwrap();
        let reference = crate::reference::agent_reference();
        assert!(page.contains(&reference), "docs/agent-toml.md lacks:\n{reference}");
    }
}
