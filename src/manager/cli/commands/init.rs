//! `init`: creates a new cluster's spec, CA, operator credentials, context and join tokens. It
//! changes no host.

mod from;
mod stock;

use std::{
    fmt::Write as _,
    fs::{self, Permissions},
    io,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
};

use clap::Args;
use ops::{
    backup_setup::{BackupSetup, SetupRequest},
    connect::context,
    environment::Environment,
    outcome::{Failure, Outcome, REFUSED, USAGE},
    provision::{
        enrol::{
            ledger::Ledger,
            tokens::{self, shown},
        },
        workstation::{OPERATOR, set_up_workstation},
    },
    rebuild::source::SourceRequest,
    reporter::Reporter,
};
use pki::store::{AUTHORITY, PEOPLE};
use spec::tls::bare;

use self::stock::Stock;
use crate::{
    options::{SpecOption, cluster_name},
    ui::{Session, Ui},
};

const HOW: &str = "for example: etcd-manager init prod 10.0.0.1 10.0.0.2 10.0.0.3";

const LOCAL_BACKUPS: &str =
    "`etcd-manager backup setup` adds a destination that survives the loss of all hosts.";
const OFF_HOST_BACKUPS: &str = "`recipients` has the public key of offline.key. The hosts get their files from ./pki/host-files.";

const NODE_VERSION: &str = r#"# The version of etcd that etcd-node runs as. Change it by one minor version at a time.
etcd-version = "3.7"
"#;
const NODE_CHOSEN: &str = "\nThe members will run etcd-node, this project's server. For stock etcd, delete the spec and repeat this command with `--etcd FILE`.";

const AUTH: &str = r#"
# Every client needs a user. Add one with `etcd-manager user add NAME --prefix PREFIX`.
[auth]
enabled = true

# Your certificate in pki/people/admin, which `etcd-manager ctl` uses.
[[user]]
name = "admin"
roles = ["root"]
"#;

const PROTECT: &str = "
# Scripts need `--yes` even for changes that they name, such as `member remove` and `stop`.
[apply]
protect = true
";

#[derive(Debug, Args)]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag of the command line")]
pub(crate) struct Init {
    /// Name of the cluster; asked for on a terminal if missing
    #[arg(value_name = "NAME")]
    name: Option<String>,
    /// IP addresses or names of the hosts, usually three or five; asked for on a terminal if
    /// missing
    #[arg(value_name = "HOST")]
    hosts: Vec<String>,
    /// Enable etcd's authentication, with your certificate as the administrator [default]
    #[arg(long, overrides_with = "no_auth")]
    auth: bool,
    /// Leave authentication off, so that every client with a certificate can use all keys
    #[arg(long, overrides_with = "auth", conflicts_with_all = ["from", "key_file", "operator"])]
    no_auth: bool,
    /// Run this stock etcd instead of etcd-node: a binary, or a release's .tar.gz; once for each
    /// architecture
    #[arg(long, value_name = "FILE", conflicts_with = "from")]
    etcd: Vec<PathBuf>,
    /// Require --yes from scripts even for changes that they name, such as `member remove`
    #[arg(long, conflicts_with = "from")]
    protect: bool,
    /// Keep encrypted backups, the spec and the CA in this object store (s3://BUCKET/PREFIX) or
    /// mounted directory, and write the key for a rebuild to offline.key
    #[arg(long, value_name = "URL|DIR", group = "backups")]
    backup_to: Option<String>,
    /// Recover the spec and the CA from the backups in this object store or directory. With hosts,
    /// prepare a rebuild on them; without, manage the running cluster from this machine
    #[arg(long, value_name = "URL|DIR", group = "backups")]
    #[arg(conflicts_with = "auth")]
    from: Option<PathBuf>,
    /// With --from: the cluster's offline key
    #[arg(long = "offline-key", value_name = "FILE", requires = "from", conflicts_with_all = ["backup_to", "auth"])]
    key_file: Option<PathBuf>,
    /// With --from: your name, for your new certificate [default: that of your context, or admin]
    #[arg(long, value_name = "NAME", requires = "from", conflicts_with_all = ["backup_to", "auth"])]
    operator: Option<String>,
    /// File with the object store's credentials, region and endpoint
    #[arg(long, value_name = "FILE", requires = "backups")]
    credentials_file: Option<PathBuf>,
    #[command(flatten)]
    spec: SpecOption,
}

/// Runs `init --from`, whose directory may become a repository later.
async fn recover(
    request: &SourceRequest<'_>,
    init: &Init,
    hosts: &[String],
    session: &mut Session,
) -> Result<Outcome, Failure> {
    let (file, operator) = (&init.spec.file, init.operator.as_deref());
    let outcome = Box::pin(from::run(request, file, (hosts, operator), session)).await?;
    let secrets = request.credentials_file.into_iter().chain(request.key_file);
    secrets.filter(|it| !ops::host_files::is_copy(it)).for_each(pki::gitignore::add_if_near);
    Ok(outcome)
}

pub(crate) async fn run(init: &Init, session: &mut Session) -> Result<Outcome, Failure> {
    let environment = &*session.environment();
    let (name, hosts) = name_and_hosts(init, session)?;
    if let Some(from) = &init.from {
        let missing =
            || Failure::new(USAGE, "--from needs the offline key; pass --offline-key FILE");
        let key_file = environment.offline_key.as_deref().ok_or_else(missing)?;
        let credentials_file = init.credentials_file.as_deref();
        let request = SourceRequest {
            from,
            key_file: Some(key_file),
            credentials_file,
            cluster: Some(&name),
        };
        return Box::pin(recover(&request, init, &hosts, session)).await;
    }
    let file = std::path::absolute(&init.spec.file)?;
    let protect = if init.protect { PROTECT } else { "" };
    let stock = Box::pin(Stock::read(&init.etcd)).await?;
    let text =
        spec_text(&name, &hosts, stock.as_ref()) + protect + if init.no_auth { "" } else { AUTH };
    let ledger = Ledger { pki: file.with_file_name("pki") };
    let backups = plan_backups(init, &file, &text, &ledger, environment)?;
    let text = backups.as_ref().map_or(text, |setup| setup.after.text.clone());
    let loaded = spec::parse(&file, &text)?;

    let is_resumed = check_spec_file(&file, &text, environment)?;

    session.warnings(&loaded.warnings);
    backups.iter().flat_map(BackupSetup::notes).for_each(|it| session.error(it));

    let mut rows = Vec::new();
    let mut report = |is_new: bool, path: &Path, what: &str| {
        let word = if is_new { "created" } else { "kept" };
        rows.push(vec![word.to_owned(), shown(path), what.to_owned()]);
    };
    let (ca, credentials) = (ledger.pki.join(AUTHORITY), ledger.pki.join(PEOPLE).join(OPERATOR));
    let (had_ca, had_credentials) = (ca.exists(), credentials.join("client.pem").exists());
    set_up_workstation(&loaded.spec, environment)?;
    backups.iter().try_for_each(|setup| setup.write(&*environment.disk))?;
    let binaries = stock.map(|it| it.store(&ledger.pki, &*environment.disk)).transpose()?;
    if !is_resumed {
        write_spec(&file, &text, environment)?;
    }
    report(!is_resumed, &file, "the spec");
    report(!had_ca, &ca, if backups.is_some() { "the CA" } else { "the CA; keep a safe copy" });
    report(!had_credentials, &credentials, "your credentials");
    binaries.iter().flatten().for_each(|(file, what)| report(!is_resumed, file, what));
    for file in backups.iter().flat_map(|setup| &setup.files) {
        report(file.is_new(), &file.local, file.description);
    }
    for host in &hosts {
        if !ledger.read(&*environment.disk, host)?.is_some_and(|record| record.was_enrolled) {
            let is_new = tokens::ensure_file(&ledger, &loaded.spec, host, environment)?;
            report(is_new, &ledger.token_file(host), "a join token");
        }
    }

    if let Some(contexts) = context::path() {
        rows.push(vec!["updated".to_owned(), shown(&contexts), "your contexts".to_owned()]);
    }
    session.print(&base::table(&rows));
    backups.iter().for_each(|setup| session.line(&setup.advice()));
    if binaries.is_none() {
        session.line(NODE_CHOSEN);
    }
    session.line(&next_steps(&name, &hosts[0], &init.spec.file, &ledger));
    Ok(Outcome::Done)
}

/// Adds the destination of `--backup-to` to the spec. Writes nothing.
fn plan_backups(
    init: &Init,
    file: &Path,
    text: &str,
    ledger: &Ledger,
    environment: &Environment,
) -> Result<Option<BackupSetup>, Failure> {
    let Some(destination) = &init.backup_to else { return Ok(None) };
    let before = spec::parse(file, &text.replace(LOCAL_BACKUPS, OFF_HOST_BACKUPS))?;
    if before.spec.backup.iter().flat_map(|it| &it.to).any(|it| it == Path::new(destination)) {
        let text = format!(
            "{destination} holds each host's own backups. Pass --backup-to an object store, or a directory that is mounted from another machine"
        );
        return Err(Failure::new(USAGE, text));
    }
    let credentials_file = init.credentials_file.as_deref();
    let request = SetupRequest {
        destination,
        credentials_file,
        variables: &environment.variables,
        pki: &ledger.pki,
        has_ca: true,
    };
    Ok(Some(BackupSetup::plan(&before, request, &*environment.disk)?))
}

/// Takes the name and hosts from the arguments, or from the terminal, and validates them.
fn name_and_hosts(init: &Init, ui: &mut Ui) -> Result<(String, Vec<String>), Failure> {
    let usage = |text: String| Failure::new(USAGE, format!("{text}; {HOW}"));
    let name = match &init.name {
        Some(name) => name.clone(),
        None => ui.ask("Cluster name: ")?.unwrap_or_default(),
    };
    if name.is_empty() {
        return Err(usage("give the cluster's name and its hosts".to_owned()));
    }
    if name.parse::<std::net::IpAddr>().is_ok() {
        return Err(usage("the first argument is the cluster's name, not a host".to_owned()));
    }
    cluster_name(&name).map_err(usage)?;
    if init.from.is_some() && init.hosts.is_empty() {
        return Ok((name, Vec::new()));
    }
    let given = if init.hosts.is_empty() {
        ui.ask("Hosts (addresses or names, separated by spaces): ")?.unwrap_or_default()
    } else {
        init.hosts.join(" ")
    };
    let mut hosts = Vec::new();
    for word in given.split([' ', '\t', ',']).filter(|word| !word.is_empty()) {
        let host = tokens::normal(word)?;
        if hosts.contains(&host) {
            return Err(usage(format!("host {host} is given twice")));
        }
        hosts.push(host);
    }
    if hosts.is_empty() {
        return Err(usage("give at least one host".to_owned()));
    }
    Ok((name, hosts))
}

fn spec_text(name: &str, hosts: &[String], stock: Option<&Stock>) -> String {
    let version = stock.map_or_else(|| NODE_VERSION.to_owned(), Stock::version_lines);
    let binary = stock.map_or_default(|it| format!("binary = \"{}\"\n", it.binary()));
    // The agent's own directories are siblings of the cluster's.
    let suffix = if ["agent", "nodes"].contains(&name) { "-cluster" } else { "" };
    let mut text = format!(
        r#"# After each edit, run `etcd-manager apply`.
# All keys are described in docs/spec.md.

[cluster]
name = "{name}"
{version}# Data and logs on each host.
dir = "/var/lib/etcd-manager/{name}{suffix}"

[defaults]
# The nodes' metrics at http://HOST:2381/metrics, without authentication and without access to keys.
metrics-port = 2381
user = "etcd"
{binary}
# Mutual TLS between clients, nodes and agents. Each host keeps its certificates in `dir` and renews
# them automatically. The CA stays in ./pki, next to this file.
[tls]
mode = "managed"
dir = "/etc/etcd-manager/pki"
renew = true
# Only the hosts may use the peer port.
restrict-peers = true

# Each backup is verified by a test restore and copied to every host.
# {LOCAL_BACKUPS}
[backup]
to = "/var/backups/etcd"
every = "1h"
# Delete older backups from a host if its disk has no space for the next one.
fit-disk = true

# Defragment members and clear an exhausted space quota automatically.
[space]
auto = true
# Discard old revisions once this share of the quota is in use.
compact-percent = 60

# Restart a node that answers no host for this long, while the others have a quorum.
[supervise]
restart-hung-after = "1m"

# The agents' metrics name users and backup destinations, and need no authentication. To let
# Prometheus reach them at http://HOST:2377/metrics, change the value to ":2377".
[agent]
metrics = "127.0.0.1:2377"
"#
    );
    for (number, host) in (1..).zip(hosts) {
        let host = bare(host);
        write!(text, "\n[[node]]\nname = \"n{number}\"\nhost = \"{host}\"\n").unwrap_or_default();
    }
    text
}

/// Returns whether an earlier run has written this spec. Fails if the file has other content.
fn check_spec_file(file: &Path, text: &str, environment: &Environment) -> Result<bool, Failure> {
    match disk::read(&*environment.disk, file) {
        Ok(found) if found == text.as_bytes() => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::NotFound && !file.is_symlink() => Ok(false),
        _ => Err(Failure::new(
            REFUSED,
            format!(
                "{} already exists, so nothing was written. Run `etcd-manager apply` to use it, or \
                 run `init` in another directory",
                shown(file)
            ),
        )),
    }
}

fn write_spec(file: &Path, text: &str, environment: &Environment) -> Result<(), Failure> {
    disk::replace(&*environment.disk, file, text.as_bytes())
        .and_then(|()| fs::set_permissions(file, Permissions::from_mode(0o644)))
        .map_err(|error| Failure::failed(format!("cannot write {}: {error}", file.display())))
}

fn next_steps(name: &str, host: &str, file: &Path, ledger: &Ledger) -> String {
    let is_default = file == Path::new(ops::connect::DEFAULT);
    let file = if is_default { String::new() } else { format!(" {}", shown(file)) };
    let ssh = ops::connect::ssh_user::option(name);
    format!(
        "\nThe current context is now {name}. Review the spec, then create the cluster:\n\n    \
         etcd-manager apply{file} {ssh}\n\n\
         Without SSH, install etcd-manager on each host and pass it its token within 24 hours:\n\n    \
         etcd-manager join --token-file {}\n\n\
         Then run `etcd-manager apply{file}` here.\n\n\
         For a trial on one machine, without SSH or root, follow docs/handbook/first-cluster.md instead.",
        ledger.token_file(host).file_name().unwrap_or_default().to_string_lossy()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_generated_spec_is_valid_without_warnings() {
        let hosts = ["10.0.0.1", "[fd00::2]", "db3.example.org"].map(str::to_owned);
        for name in ["prod", "agent"] {
            let loaded = spec::parse(
                Path::new("/w/cluster.toml"),
                &(spec_text(name, &hosts, None) + PROTECT + AUTH),
            );
            let loaded = loaded.unwrap();
            spec::choices::check(&loaded, None).unwrap();
            let spec::Loaded { spec, warnings, .. } = loaded;
            assert!(warnings.is_empty(), "{warnings:?}");
            assert_eq!(spec.etcd_version, base::versions::NodeVersion::ALL.last().copied());
            assert!(spec.nodes.iter().map(|node| &node.host).eq(&hosts));
            assert!(spec.backup.unwrap().verify && spec.space.auto && spec.pki.is_some());
            assert!(spec.running.metrics.unwrap().on("10.0.0.1".parse().ok()).ip().is_loopback());
            assert!(!spec.dir.starts_with("/var/lib/etcd-manager/agent"));
        }
    }
}
