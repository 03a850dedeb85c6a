//! The production profile, which is the default fixture for multi-host tests: the cluster that
//! `init`, `token`, `join` and `apply` create, with etcd's authentication enabled.
//!
//! Each host has its own files and programs, and its node runs as the user `etcd`. Commands run on
//! the workstation, through the context that `init` saved. The spec differs from the one that
//! `init` writes only in [`TIMERS`], [`BALLAST`], [`METRICS`], the bcrypt cost, the server and
//! [`Profile::settings`].

use std::{fs, path::PathBuf};

use anyhow::{Context, Result, ensure};
use toml::{Table, Value};

use super::{AgentsHave, Build, Hosts, builds::PROGRAMS};
use crate::harness::{
    choices,
    oracle::{Kind, Version},
};

/// The cluster's name.
const NAME: &str = "many";
/// The parent of the agent's and the cluster's directories on each host.
pub(super) const STATE_ROOT: &str = "/var/lib/etcd-manager";
pub(super) const AGENT_CONFIG: &str = "/etc/etcd-manager/agent.toml";

const TIMERS: &str = "[supervise]\nbackoff-min = \"100ms\"\n[recovery]\nafter = \"2s\"\n\
    [backup]\ndelta-every = \"2s\"\n";
/// In /dev/shm, the default size would make the kernel clear 256 MiB of memory for each host.
const BALLAST: &str = "[space]\nballast = 1048576\n";

/// The edit with which the handbook sets up monitoring.
const METRICS: &str = "agent.metrics = ':2377'";

/// The `etcdctl` commands that enable authentication. The user `app` may read and write all keys.
const ACCOUNTS: [&[&str]; 8] = [
    &["user", "add", "root:secret"],
    &["role", "add", "root"],
    &["user", "grant-role", "root", "root"],
    &["user", "add", "app:secret"],
    &["role", "add", "app"],
    &["role", "grant-permission", "app", "readwrite", "", "--prefix"],
    &["user", "grant-role", "app", "app"],
    &["auth", "enable"],
];

/// The users of [`Hosts::with_auth`]. The agents create `root`.
const DECLARED_ACCOUNTS: &str = "user = [{ name = 'admin', roles = ['root'] }, { name = 'app', roles = ['app'] }]\n\
    role = [{ name = 'app', read-write = '' }]";

/// The variable parts of the production profile.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Profile<'a> {
    pub(crate) server: Kind,
    /// The number of hosts in the spec.
    pub(crate) hosts: u8,
    /// The number of further hosts that have joined and wait to be added.
    pub(crate) spare: u8,
    /// The initial programs of the hosts and the workstation. The build must have `init`.
    pub(crate) build: Build,
    /// TOML that is merged into the spec: the setting under test.
    pub(crate) settings: &'a str,
    /// Whether the agents support [`Hosts::kill_at`].
    pub(crate) is_killable: bool,
    /// The size of each host's `/var`, which holds its data, backups and logs, in units of 10^6
    /// bytes. `None` means no limit.
    pub(crate) disk_mb: Option<u64>,
}

impl<'a> Profile<'a> {
    /// Three hosts with this server and the programs under test.
    pub(crate) const fn of(server: Kind) -> Self {
        Self {
            server,
            hosts: 3,
            spare: 0,
            build: Build::This,
            settings: "",
            is_killable: false,
            disk_mb: None,
        }
    }

    /// Three hosts with `etcd-node` and these settings.
    pub(crate) const fn with(settings: &'a str) -> Self {
        Self { settings, ..Self::of(Kind::Ours) }
    }
}

/// The state of hosts with the production profile.
#[derive(Debug)]
pub(super) struct Production {
    /// The spec that `init` wrote.
    initial: Table,
    server: Kind,
    disk_mb: Option<u64>,
}

impl Hosts {
    /// Creates a running cluster with the production profile, on hosts 15, 16 and so on.
    ///
    /// # Errors
    /// If namespaces cannot be created, or a command fails.
    pub(crate) fn new(profile: Profile<'_>) -> Result<Self> {
        let hosts = Self::before_apply(profile)?;
        hosts.form()?;
        Ok(hosts)
    }

    /// Like [`Hosts::new`], but from `init --auth`, so that the agents enable authentication.
    pub(crate) fn with_auth(profile: Profile<'_>) -> Result<Self> {
        let mut hosts = Self::initialized_with(profile, &["--auth"])?;
        let production = hosts.production.as_mut().context("the production profile")?;
        merge_text(&mut production.initial, DECLARED_ACCOUNTS)?;
        hosts.write_spec(profile.settings)?;
        hosts.apply()?;
        Ok(hosts)
    }

    /// Like [`Hosts::new`], but backups start last, so that the first one has the users.
    pub(crate) fn with_one_backup(profile: Profile<'_>) -> Result<Self> {
        let hosts = Self::before_apply(profile)?;
        hosts.disable_backups()?;
        hosts.form()?;
        hosts.write_spec(profile.settings)?;
        hosts.apply()?;
        Ok(hosts)
    }

    /// Creates the cluster after [`Hosts::before_apply`], and enables authentication.
    pub(crate) fn form(&self) -> Result<()> {
        self.apply()?;
        self.enable_authentication()
    }

    /// Like [`Hosts::new`], but stops once every host has joined. The test may then edit the spec
    /// or the hosts' files, and creates the cluster itself.
    pub(crate) fn before_apply(profile: Profile<'_>) -> Result<Self> {
        Self::initialized_with(profile, &[])
    }

    /// Like [`Hosts::before_apply`], with these options of `init`.
    pub(crate) fn initialized_with(profile: Profile<'_>, options: &[&str]) -> Result<Self> {
        let mut hosts = Self::without_agents(profile.hosts, profile.spare)?;
        hosts.agents_have =
            if profile.is_killable { AgentsHave::KillSwitch } else { AgentsHave::OwnPrograms };
        hosts.data_dir = NAME;
        let Profile { server, disk_mb, .. } = profile;
        hosts.production = Some(Production { initial: Table::new(), server, disk_mb });
        hosts.install_on_workstation(profile.build)?;

        let addresses: Vec<String> = hosts.numbers.iter().map(|it| hosts.host(*it)).collect();
        // The test enables authentication itself, unless it passes `--auth`. Releases need no option.
        let default = if profile.build == Build::This { &["--no-auth"][..] } else { &[] };
        let mut init = [&["init", NAME], default, options].concat();
        init.extend(addresses.iter().map(String::as_str));
        hosts.succeed(&init)?;
        hosts.production = Some(Production { initial: hosts.read_spec()?, server, disk_mb });
        hosts.write_spec(profile.settings)?;
        for user in ["root", "app"] {
            hosts.succeed(&["pki", "issue", user, "--for", "client"])?;
        }
        for number in hosts.all.clone() {
            hosts.join(number, profile.build)?;
        }
        Ok(hosts)
    }

    /// Creates the users `root` and `app`, and enables etcd's authentication.
    pub(crate) fn enable_authentication(&self) -> Result<()> {
        ACCOUNTS.into_iter().try_for_each(|command| self.etcdctl(command).map(drop))
    }

    /// Installs the programs on an empty host, joins it with a new token and starts its agent,
    /// which then waits for the next `apply`.
    #[expect(clippy::disallowed_methods, reason = "simulates an operator's editor")]
    pub(crate) fn join(&mut self, number: u8, build: Build) -> Result<()> {
        self.new_boot_id(number)?;
        if let Some(megabytes) = self.production.as_ref().and_then(|it| it.disk_mb) {
            self.mount_var(number, megabytes)?;
        }
        self.install(number, build)?;
        self.install_server(number, self.server())?;
        let token = self.succeed(&["token", &self.host(number)])?;
        fs::write(self.home(number)?.join("token"), token)?;
        // The test is the service manager.
        let output = self.run_at(number, &["join", "--no-start", "--token-file", "token"])?;
        ensure!(output.code == 0, "join on host {number}: {output:?}");
        // `join` allows only the spec's current server, and a test may install another.
        let config = self.file(number, AGENT_CONFIG);
        let allowed = format!("binaries = [\"{PROGRAMS}\", ");
        fs::write(&config, fs::read_to_string(&config)?.replace("binaries = [", &allowed))?;
        self.start_agent(number)
    }

    /// Installs a server on every host and selects it in the spec, without applying that.
    pub(crate) fn use_server(&mut self, server: Kind) -> Result<()> {
        self.production.as_mut().context("needs the production profile")?.server = server;
        for number in &self.all {
            self.install_server(*number, server)?;
        }
        self.edit_spec(|spec| select_server(spec, server))
    }

    fn server(&self) -> Kind {
        self.production.as_ref().map_or(Kind::Ours, |production| production.server)
    }

    /// Merges TOML into the workstation's spec, without applying it.
    pub(crate) fn set(&self, settings: &str) -> Result<()> {
        self.edit_spec(|spec| merge_text(spec, settings))
    }

    /// Edits the workstation's spec, without applying it. Unlike [`Hosts::write_spec`], this keeps
    /// earlier edits, including those of `member` commands.
    #[expect(clippy::disallowed_methods, reason = "simulates an operator's editor")]
    pub(crate) fn edit_spec(&self, edit: impl FnOnce(&mut Table) -> Result<()>) -> Result<()> {
        let mut spec = self.read_spec()?;
        edit(&mut spec)?;
        choices::decline(&mut spec);
        fs::write(self.spec(), toml::to_string(&spec)?).context("write cluster.toml")
    }

    /// Removes the backups that `init` configures from the spec, without applying it.
    pub(crate) fn disable_backups(&self) -> Result<()> {
        self.edit_spec(|spec| spec.remove("backup").map(drop).context("[backup]"))
    }

    fn read_spec(&self) -> Result<Table> {
        Ok(fs::read_to_string(self.spec())?.parse()?)
    }

    /// The spec from `init` with one node on each of [`Hosts::numbers`], and `settings` merged in.
    pub(super) fn production_spec(
        &self,
        production: &Production,
        settings: &str,
    ) -> Result<String> {
        let mut spec = production.initial.clone();
        merge_text(&mut spec, TIMERS)?;
        merge_text(&mut spec, BALLAST)?;
        merge_text(&mut spec, METRICS)?;
        if production.server == Kind::Real33 {
            // This version can neither restrict its peers nor set the bcrypt cost.
            merge_text(&mut spec, "tls.restrict-peers = false")?;
        } else {
            merge_text(&mut spec, "[defaults.flags]\nbcrypt-cost = 4")?;
        }
        select_server(&mut spec, production.server)?;
        let nodes = self.numbers.iter().map(|number| {
            let mut node = Table::new();
            node.insert("name".to_owned(), self.node(*number).into());
            node.insert("host".to_owned(), self.host(*number).into());
            if self.peer_port != 2380 {
                node.insert("peer-port".to_owned(), i64::from(self.peer_port).into());
            }
            if self.data_dir != NAME {
                node.insert("data-dir".to_owned(), self.data_dir_on_host(*number).into());
            }
            Value::Table(node)
        });
        spec.insert("node".to_owned(), Value::Array(nodes.collect()));
        merge_text(&mut spec, settings)?;
        choices::decline(&mut spec);
        Ok(toml::to_string(&spec)?)
    }

    /// A node's data directory, as its host sees it.
    pub(crate) fn data_dir_on_host(&self, number: u8) -> String {
        if self.production.is_none() {
            return self.data_dir(number).display().to_string();
        }
        format!("{STATE_ROOT}/{}/{}", self.data_dir, self.node(number))
    }
}

/// The directory of a stock etcd's programs on each host.
pub(super) fn stock_dir(version: Version) -> PathBuf {
    PathBuf::from(format!("{PROGRAMS}/etcd-{}", version.number()))
}

/// Sets `binary` and, for stock etcd, the matching `etcd-version`. That key starts at 3.5.
fn select_server(spec: &mut Table, server: Kind) -> Result<()> {
    let defaults = spec.get_mut("defaults").and_then(Value::as_table_mut).context("[defaults]")?;
    let Some(version) = server.version() else {
        defaults.remove("binary");
        return Ok(());
    };
    let binary = stock_dir(version).join("etcd").display().to_string();
    defaults.insert("binary".to_owned(), binary.into());
    let cluster = spec.get_mut("cluster").and_then(Value::as_table_mut).context("[cluster]")?;
    if matches!(version, Version::V33 | Version::V34) {
        cluster.remove("etcd-version");
    } else {
        let (minor, _patch) = version.number().rsplit_once('.').context("a version number")?;
        cluster.insert("etcd-version".to_owned(), minor.into());
    }
    Ok(())
}

fn merge_text(spec: &mut Table, settings: &str) -> Result<()> {
    merge(spec, settings.parse().with_context(|| format!("invalid settings: {settings}"))?);
    Ok(())
}

/// Merges tables key by key. Any other value replaces the existing one.
fn merge(spec: &mut Table, settings: Table) {
    for (key, value) in settings {
        match (spec.get_mut(&key), value) {
            (Some(Value::Table(existing)), Value::Table(table)) => merge(existing, table),
            (_, value) => drop(spec.insert(key, value)),
        }
    }
}
