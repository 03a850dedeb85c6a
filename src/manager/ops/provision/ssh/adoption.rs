//! `adopt --ssh`: finds the hosts of a running cluster, and gives each an enrolled agent. The agents
//! use the CA next to the spec, or a new one; the members' own TLS settings are not changed.

use std::{
    collections::BTreeSet,
    fmt::Write as _,
    fs,
    path::{Path, PathBuf},
};

use host::FoundMember;
use pki::store::AUTHORITY;
use spec::{ClusterSpec, host_and_port, tls::BUNDLE_FILE};
use tls::authority::{KEY_FILE, fingerprints};

use super::{
    Prepared, Setup, SshOptions,
    agents::Agents,
    decide,
    execute::AFTER_MAX,
    install, prepare,
    probe::ProbeRequest,
    prober::Prober,
    programs::Programs,
    read_programs,
    report::note,
    shell::{SCRIPT_MAX, Shell},
    survey::survey,
};
use crate::{
    connect::options::AgentOptions,
    environment::Environment,
    outcome::{Failure, REFUSED, USAGE},
    provision::{
        enrol::tokens::{PKI_DIR, shown},
        workstation::copies_of,
    },
    reporter::Output,
    session::Session,
};

/// The `[cluster] dir` of a generated spec that is stored under `/etc` or on a workstation.
pub const PACKAGED_DIR: &str = "/var/lib/etcd-manager";

/// The arguments of `adopt` that `--ssh` uses.
#[derive(Debug)]
pub struct Adoption<'a> {
    /// The spec file, which may not exist yet. The CA is created next to it.
    pub file: &'a Path,
    /// The name for a generated spec.
    pub name: Option<&'a str>,
    pub endpoints: &'a [String],
    pub trusted: Option<&'a Path>,
    /// The etcd user and its password file on the hosts.
    pub login: Option<(&'a str, &'a Path)>,
    pub options: &'a SshOptions,
    pub agent_options: &'a AgentOptions,
    pub output: Output,
    pub is_dry_run: bool,
}

/// The name of a generated spec. A member that joined later may have no token.
pub fn name_of<'a>(members: impl Iterator<Item = &'a FoundMember>) -> String {
    let ranked = members.map(|found| {
        let lacks_token = !found.node.flags.contains_key("initial-cluster-token");
        (lacks_token, found.neighbours.is_empty(), &found.node.name, found.cluster_name())
    });
    ranked.min().map_or_default(|(.., name)| name)
}

fn refused(host: &str, reason: &str) -> Failure {
    Failure::new(REFUSED, format!("{host}: {reason}\nno host was changed"))
}

impl Adoption<'_> {
    /// Does nothing without `--ssh`.
    pub async fn prepare(&self, session: &mut Session) -> Result<Prepared, Failure> {
        let environment = &*session.environment();
        let Some(user) = &self.options.ssh else { return Ok(Prepared::default()) };
        let shell =
            Shell { user: user.clone(), host: String::new(), may_prompt: session.can_ask() };
        let members =
            self.discover(shell.clone(), &read_programs(self.options, environment)?).await?;
        let spec = match self.existing_spec()?.filter(|spec| spec.renewal.is_some()) {
            Some(spec) => self.check_nodes(&spec, &members).map(|()| spec)?,
            None => self.enrolment_spec(&members)?,
        };
        let setup = Setup::new(&spec, self.options, self.agent_options, self.output);
        let files = &self.files(&members)?;
        let setup = Setup { files, is_adoption: true, is_dry_run: self.is_dry_run, ..setup };
        let prepared = Box::pin(prepare(setup, session)).await?;
        if let Some((host, _)) =
            members.first().filter(|_| prepared.has("enrol") && !self.is_dry_run)
        {
            let shell = Shell { host: host.clone(), ..shell };
            if let Err(cause) = Box::pin(self.keep_password(&spec, &shell, environment)).await {
                session.warning(&format!(
                    "cannot keep a copy of the manager's password file: {}",
                    cause.text
                ));
            }
        }
        Ok(prepared)
    }

    /// Copies the manager's password file from a host, because new hosts and a rebuild need it.
    async fn keep_password(
        &self,
        spec: &ClusterSpec,
        shell: &Shell,
        environment: &Environment,
    ) -> Result<(), Failure> {
        let auth = self.existing_spec()?.and_then(|it| it.auth).or_else(|| spec.auth.clone());
        let Some(path) = auth.map(|it| it.password_file) else { return Ok(()) };
        let content = read_remote(shell, &path).await.map_err(Failure::failed)?;
        Ok(copies_of(spec)?.write(&*environment.disk, &path, content.as_bytes())?)
    }

    /// Restarts the agents on `hosts` one at a time, so that the nodes that they start inherit the
    /// settings of the adopted units. Does nothing without `--ssh`.
    pub async fn restart_agents(
        &self,
        spec: &ClusterSpec,
        hosts: &BTreeSet<&str>,
        session: &mut Session,
    ) -> Result<(), Failure> {
        let Some(user) = &self.options.ssh else { return Ok(()) };
        let agents = Agents::new(spec, self.agent_options)?;
        for &host in hosts {
            let failed = |cause: String| {
                Failure::failed(format!(
                    "{host}: the cluster is adopted, but the agent's restart failed: {cause}. Fix that, then run `systemctl restart etcd-manager` on one host at a time"
                ))
            };
            let shell =
                Shell { user: user.clone(), host: host.to_owned(), may_prompt: session.can_ask() };
            install::restart(&shell).await.map_err(|error| failed(error.to_string()))?;
            agents.wait(host, true, AFTER_MAX).await.map_err(failed)?;
            note(session, self.output, &format!("{host}: restarted the agent"));
        }
        Ok(())
    }

    /// Finds each member of the first endpoint's cluster on the host of its peer URL.
    async fn discover(
        &self,
        mut shell: Shell,
        programs: &[Programs],
    ) -> Result<Vec<(String, FoundMember)>, Failure> {
        let endpoint = self.endpoints.first().and_then(|url| host_and_port(url));
        let Some((host, port)) = endpoint.filter(|(host, _)| !is_loopback(host)) else {
            let text =
                "--ssh needs a member's client URL, such as `--endpoints http://10.0.0.1:2379`";
            return Err(Failure::new(USAGE, text));
        };
        host.clone_into(&mut shell.host);
        let serves = |all: &[FoundMember]| FoundMember::serving(all.iter(), host, port).cloned();
        let first = self.find(&shell, programs, serves).await.map_err(|it| refused(host, &it))?;
        let no_list = |reason| refused(host, &format!("cannot get the member list: {reason}"));
        let mut members = Vec::new();
        for member in first.members.as_ref().map_err(no_list)? {
            let peer = member.peer_urls.first().and_then(|url| host_and_port(url));
            let peer = peer.map(|(name, _)| name).filter(|name| !is_loopback(name));
            peer.unwrap_or(host).clone_into(&mut shell.host);
            let refuse = |reason: &str| refused(&shell.host, &format!("{}: {reason}", member.name));
            if member.learner {
                return Err(refuse("it is a learner. Promote or remove it with `etcdctl member`"));
            }
            let ids = (first.ids.0, member.id.get());
            let is_it = |all: &[FoundMember]| all.iter().find(|found| found.ids == ids).cloned();
            let found = self.find(&shell, programs, is_it).await.map_err(|it| refuse(&it))?;
            members.push((shell.host.clone(), found));
        }
        Ok(members)
    }

    async fn find(
        &self,
        shell: &Shell,
        programs: &[Programs],
        select: impl Fn(&[FoundMember]) -> Option<FoundMember>,
    ) -> Result<FoundMember, String> {
        let survey = survey(shell, Path::new(PKI_DIR)).await.map_err(|it| it.to_string())?;
        let programs = decide::select(&survey, programs)?;
        let copy = (!decide::is_current(&survey, programs)).then_some(&programs.manager);
        let trusted = self.trusted.map(Path::to_owned);
        let request = ProbeRequest { finds_members: true, trusted, ..ProbeRequest::default() };
        let prober = Prober::start(shell, &survey.dir, copy).await;
        let mut prober = prober.map_err(|it| it.to_string())?;
        let answer = prober.ask(&request).await.map_err(|it| it.to_string())?;
        prober.stop().await;
        let Some(found) = select(&answer.members) else {
            let missing =
                "the member's etcd process was not found. Start it, or correct --endpoints";
            return Err([vec![missing.to_owned()], answer.errors].concat().join("\n"));
        };
        // Once the host has an agent, that agent decides whether the member can be adopted.
        if survey.running.is_none() {
            found.blocker.clone().map_or(Ok(()), Err)?;
            self.check_ca(shell, &found).await?;
        }
        Ok(found)
    }

    /// With managed TLS, a restart gives a member certificates from the CA next to the spec. Fails
    /// unless its peers would accept those.
    async fn check_ca(&self, shell: &Shell, found: &FoundMember) -> Result<(), String> {
        let is_managed =
            self.existing_spec().map_err(|it| it.text)?.is_some_and(|it| it.pki.is_some());
        let file =
            found.node.flags.get("peer-trusted-ca-file").filter(|it| is_managed && !it.is_empty());
        let Some(file) = file else { return Ok(()) };
        let dir = self.file.with_file_name("pki").join(AUTHORITY);
        let own = fingerprints(&disk::read_small_text(dir.join(BUNDLE_FILE)).unwrap_or_default());
        let trusted = fingerprints(&read_remote(shell, Path::new(file)).await?);
        if dir.join(KEY_FILE).exists() && own.first().is_some_and(|ca| trusted.contains(ca)) {
            return Ok(());
        }
        Err(format!(
            "the spec has managed certificates, but {} does not hold the member's CA with its key. Run the command in the cluster's original directory, or recover that from the backups (docs/hosts/eject.md#manage-it-again)",
            shown(&dir)
        ))
    }

    /// Keeps an outdated spec from installing agents on hosts that have left the cluster.
    fn check_nodes(
        &self,
        spec: &ClusterSpec,
        members: &[(String, FoundMember)],
    ) -> Result<(), Failure> {
        let running = BTreeSet::from_iter(members.iter().map(|(_, found)| &*found.node.name));
        let is_listed = |(host, found): &(String, FoundMember)| {
            spec.node(&found.node.name).is_some_and(|node| {
                let mut urls = node.advertise_peer_urls.iter().filter_map(|url| host_and_port(url));
                node.host == *host || urls.any(|(name, _)| name == host)
            })
        };
        if running.len() == spec.nodes.len() && members.iter().all(is_listed) {
            return Ok(());
        }
        let all =
            Vec::from_iter(members.iter().map(|(host, it)| format!("{} on {host}", it.node.name)));
        let reason =
            format!("the members are {}. Make the spec's nodes match them", all.join(", "));
        Err(refused(&shown(self.file), &reason))
    }

    /// The operator's spec file, if there is one yet.
    fn existing_spec(&self) -> Result<Option<ClusterSpec>, Failure> {
        let exists = fs::metadata(self.file).is_ok_and(|found| found.len() > 0);
        Ok(exists.then(|| spec::load(self.file)).transpose()?.map(|loaded| loaded.spec))
    }

    /// The files that the members read, and those that the adopted spec will name.
    fn files(&self, members: &[(String, FoundMember)]) -> Result<Vec<PathBuf>, Failure> {
        let mut files = BTreeSet::from_iter(self.trusted.map(std::path::absolute).transpose()?);
        files.extend(members.iter().flat_map(|(_, found)| spec::files_in_flags(&found.node.flags)));
        if let Some(spec) = self.existing_spec()? {
            files.extend(spec.nodes.iter().flat_map(|node| spec::files_read(&spec, node)));
        }
        Ok(files.into_iter().collect())
    }

    /// A spec that describes the hosts for their checks and join tokens. It is never applied.
    fn enrolment_spec(&self, members: &[(String, FoundMember)]) -> Result<ClusterSpec, Failure> {
        // A JSON string is also a TOML string.
        let quoted = |text: &str| serde_json::json!(text);
        let path = |path: &Path| quoted(&path.to_string_lossy());
        let nodes = || members.iter().map(|(_, found)| &found.node);
        let derived = || name_of(members.iter().map(|(_, found)| found));
        let generated = || self.name.map_or_else(derived, str::to_owned);
        let name = self.existing_spec()?.map_or_else(generated, |spec| spec.name);
        let mut text = format!(
            "[cluster]\nname = {}\ndir = \"{PACKAGED_DIR}\"\n[tls]\nmode = \"managed\"\ndir = \"{PKI_DIR}\"\nrenew = true\n",
            quoted(&name)
        );
        let mut add = |line: String| writeln!(text, "{line}").unwrap_or_default();
        if let Some(user) = nodes().find_map(|node| node.user.as_deref()) {
            add(format!("[defaults]\nuser = {}", quoted(user)));
        }
        if let Some((user, file)) = self.login {
            let file = path(&std::path::absolute(file)?);
            add(format!("[auth]\nuser = {}\npassword-file = {file}", quoted(user)));
        }
        for (host, FoundMember { node, .. }) in members {
            add(format!("[[node]]\nname = {}\nhost = {}", quoted(&node.name), quoted(host)));
            add(format!("binary = {}\ndata-dir = {}", path(&node.binary), path(&node.data_dir)));
            node.wal_dir.iter().for_each(|dir| add(format!("wal-dir = {}", path(dir))));
            for side in ["client", "peer"] {
                let urls = node.urls(&format!("listen-{side}-urls"));
                let port = urls.iter().find_map(|url| host_and_port(url)?.1.parse::<u16>().ok());
                port.iter().for_each(|port| add(format!("{side}-port = {port}")));
            }
            add("[node.environment]".to_owned());
            for (variable, value) in &node.environment {
                add(format!("{} = {}", quoted(variable), quoted(value)));
            }
        }
        let unsupported = |errors| {
            let advice = "Set the agents up manually (docs/start/adopt.md)";
            Failure::new(
                REFUSED,
                format!("cannot adopt this cluster with --ssh. {advice}\n{errors}"),
            )
        };
        Ok(spec::parse(self.file, &text).map_err(unsupported)?.spec)
    }
}

/// Reads a small text file on a host.
async fn read_remote(shell: &Shell, path: &Path) -> Result<String, String> {
    let path = path.to_string_lossy();
    let output = shell.run(r#"head -c 1048576 -- "$1""#, &[&path], &[], SCRIPT_MAX).await;
    output.map_err(|error| format!("cannot read {path}: {error}"))
}

fn is_loopback(host: &str) -> bool {
    let address = spec::tls::bare(host).parse::<std::net::IpAddr>();
    host == "localhost" || address.is_ok_and(|address| address.is_loopback())
}
