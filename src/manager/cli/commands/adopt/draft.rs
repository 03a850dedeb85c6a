//! The spec for an adoption: an existing file, or one generated from the running processes.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
};

use disk::{Disk, replace};
use ops::{
    connect,
    environment::Environment,
    outcome::{Failure, REFUSED},
    provision::ssh::adoption::{PACKAGED_DIR, name_of},
};
use spec::{
    Binary, Code, FoundNode, LaunchChange, ListedNode, Loaded, SpecErrors, Surroundings, describe,
    differences, tls::bare,
};
use wire::agentpb::AdoptRequest;

use super::{
    Adopt,
    gather::{Adoptee, named_port},
};

pub(crate) struct Draft {
    pub(crate) file: PathBuf,
    pub(crate) loaded: Loaded,
    /// Whether the spec was generated and has not been written yet.
    pub(crate) is_new: bool,
}

impl Draft {
    pub(crate) fn of(
        arguments: &Adopt,
        members: &[Adoptee],
        environment: &Environment,
    ) -> Result<Self, Failure> {
        let file = std::path::absolute(arguments.spec.file())?;
        let needs_login = members.iter().any(|member| member.found.needs_login);
        // An empty file counts as absent: `adopt --dry-run > cluster.toml` creates one.
        if fs::metadata(&file).is_ok_and(|found| found.len() > 0) {
            let loaded = spec::load(&file)?;
            if loaded.spec.auth.is_none() && (needs_login || arguments.user.is_some()) {
                let text = format!(
                    "cannot adopt: {} is used unchanged, and names no etcd user. Set `user` and `password-file` under [auth] in it (docs/access/authentication.md)",
                    file.display()
                );
                return Err(Failure::new(REFUSED, text));
            }
            return Ok(Self { file, loaded, is_new: false });
        }
        let nodes = members.iter().map(|member| ListedNode {
            host: member.host.clone(),
            peer_urls: member.listed.peer_urls.clone(),
            found: member.found.node.clone(),
        });
        let known = members.iter().find_map(|member| member.found.cluster.as_ref());
        let known = arguments.name.as_ref().or(known);
        let name = known.cloned().unwrap_or_else(|| name_of(members.iter().map(|it| &it.found)));
        let is_packaged = file.starts_with("/etc") || arguments.ssh.ssh.is_some();
        // Clusters on the same hosts must not share logs, backups or an agent's state.
        let is_shared = !was_managed(members)
            && members
                .iter()
                .any(|it| !it.found.neighbours.is_empty() || it.found.other_cluster.is_some());
        let around = Surroundings {
            dir: match (is_packaged, is_shared) {
                (true, true) => Some(format!("{PACKAGED_DIR}/clusters/{name}").into()),
                (true, false) => Some(PACKAGED_DIR.into()),
                (false, true) => Some(format!("data-{name}").into()),
                (false, false) => None,
            },
            name,
            agent_port: named_port(arguments).unwrap_or_else(connect::agent_port),
            trusted: arguments.trusted_ca_file.clone(),
            default_binary: members
                .first()
                .filter(|_| was_managed(members))
                .map(|it| Binary::InTree.resolve(manager_of(it, environment))),
        };
        let auth = auth_table(arguments, needs_login)?;
        let loaded =
            generate(&file, &nodes.collect::<Vec<_>>(), around, &auth).map_err(|reason| {
                Failure::new(REFUSED, format!("cannot generate a spec for this cluster: {reason}"))
            })?;
        Ok(Self { file, loaded, is_new: true })
    }

    pub(crate) fn request(&self, arguments: &Adopt) -> AdoptRequest {
        AdoptRequest {
            text: self.loaded.text.clone(),
            source: self.file.to_string_lossy().into_owned(),
            timeout_ms: base::millis(arguments.timeout),
            dry_run: false,
            release: false,
            stopped: arguments.stopped,
        }
    }

    pub(crate) fn write(&self, disk: &dyn Disk) -> Result<(), Failure> {
        let dir = self.file.parent().unwrap_or_else(|| Path::new("/"));
        let written = disk.create_dir_all(dir);
        written.and_then(|()| replace(disk, &self.file, self.loaded.text.as_bytes())).map_err(
            |error| Failure::failed(format!("cannot write {}: {error}", self.file.display())),
        )
    }

    pub(crate) fn next_step(&self, members: &[Adoptee]) -> Option<&'static str> {
        if self.is_new {
            return Some(
                "The spec keeps the running settings. To add the protection of a cluster from `init`, see docs/start/adopt.md#after-the-adoption",
            );
        }
        (!was_managed(members))
            .then_some("Run `etcd-manager apply` to roll out the spec's settings")
    }

    /// Describes what happens to each process, now and at its next restart.
    pub(crate) fn announcement(
        &self,
        arguments: &Adopt,
        members: &[Adoptee],
        environment: &Environment,
    ) -> Result<String, Failure> {
        let changes = self.changes(members, environment)?;
        let becomes = match (members.len(), arguments.restart) {
            (1, false) => "its member keeps running".to_owned(),
            (1, true) => "its member will be restarted".to_owned(),
            (count, false) => format!("its {count} members keep running"),
            (count, true) => format!("its {count} members will be restarted one at a time"),
        };
        let mut text = format!("cluster {}: {becomes}; all data is kept", self.loaded.spec.name);
        for member in members {
            text.push_str(&about(member));
            let own = changes.iter().filter(|(node, _)| *node == member.listed.name);
            let node = self.loaded.spec.node(&member.listed.name);
            let unavoidable =
                node.into_iter().flat_map(|it| member.found.node.unavoidable_changes(it));
            for change in own.map(|(_, change)| change.to_string()).chain(unavoidable) {
                text.push_str(&format!("\n    its next restart changes {change}"));
            }
        }
        text.push_str("\nenvironment variables that the spec does not list, such as TZ, are unset from a member's next start");
        if self.is_new && was_managed(members) {
            text.push_str(
                "\nwarning: a manager ran this cluster before, and the new spec lacks its settings, such as [backup] and [recovery]. If you \
                 have the old spec file, adopt with that file instead",
            );
        }
        Ok(text)
    }

    /// Compares the spec with the processes. An existing file may differ in its settings, but not
    /// in its members or binary. A generated spec must not differ at all.
    fn changes(
        &self,
        members: &[Adoptee],
        environment: &Environment,
    ) -> Result<Vec<(String, LaunchChange)>, Failure> {
        let (file, spec) = (self.file.display(), &self.loaded.spec);
        let refused = |text: String| Err(Failure::new(REFUSED, text));
        for Adoptee { host, listed, .. } in members {
            let node = spec.node(&listed.name);
            if node.is_none_or(|node| bare(&node.host) != bare(host)) {
                let name = &listed.name;
                return refused(format!(
                    "cannot adopt: member {name} runs on {host}, but {file} has no such node on that host. Add the node or correct its `host`"
                ));
            }
        }
        let is_unknown = |name: &String| members.iter().all(|member| member.listed.name != *name);
        if let Some(node) = spec.nodes.iter().find(|node| is_unknown(&node.name)) {
            let name = &node.name;
            return refused(format!(
                "cannot adopt: {file} has a node {name}, which is not a member of the cluster. Remove it from the spec"
            ));
        }
        let changes: Vec<_> = members
            .iter()
            .flat_map(|it| differences(&[&it.found.node], spec, manager_of(it, environment)))
            .collect();
        let listed = changes.iter().map(|(node, change)| format!("{node}: {change}"));
        let listed = listed.collect::<Vec<_>>().join(", ");
        if changes.iter().any(|(_, change)| change.is_of_program()) {
            return refused(format!(
                "cannot adopt: {file} names a different binary or version from the running one: {listed}. Name the running one, and change it with `apply` after the adoption"
            ));
        }
        if self.is_new && !changes.is_empty() {
            return refused(format!(
                "cannot generate a spec that matches the running members: it would change {listed}. Restart them with these settings first, or write a spec and pass it to `adopt`"
            ));
        }
        Ok(changes)
    }
}

/// Fails if `--name` contradicts an existing spec, which is used unchanged.
pub(super) fn check_name(arguments: &Adopt) -> Result<(), Failure> {
    let file = arguments.spec.file();
    let exists = fs::metadata(&file).is_ok_and(|found| found.len() > 0);
    let Some(name) = arguments.name.as_ref().filter(|_| exists) else { return Ok(()) };
    let found = spec::load(&file)?.spec.name;
    if found == *name {
        return Ok(());
    }
    let text = format!(
        "cannot adopt as {name}: {} is used unchanged, and names the cluster {found}. Omit --name, or use another directory",
        file.display()
    );
    Err(Failure::new(REFUSED, text))
}

/// The path of `etcd-manager` on a member's host, which may differ from that on the workstation.
fn manager_of<'a>(member: &'a Adoptee, environment: &'a Environment) -> &'a Path {
    member.found.manager.as_ref().unwrap_or(&environment.manager)
}

/// Generates and parses a spec. If a member uses the manager's default directory, `data` next to the
/// spec, the manager takes another.
fn generate(
    file: &Path,
    nodes: &[ListedNode],
    around: Surroundings,
    auth: &str,
) -> Result<Loaded, String> {
    match spec::parse(file, &(describe(nodes, &around)? + auth)) {
        Err(errors) if around.dir.is_none() && has_overlap(&errors) => {
            let dir = Some(format!("data-{}", around.name).into());
            generate(file, nodes, Surroundings { dir, ..around }, auth)
        }
        Err(errors) => Err(reasons(&errors)),
        Ok(loaded) => spec::choices::write_out(&loaded).map_err(|error| error.to_string()),
    }
}

fn has_overlap(errors: &SpecErrors) -> bool {
    errors.diagnostics.iter().any(|it| it.code == Code::DirsOverlap)
}

/// The `[auth]` table of a generated spec.
fn auth_table(arguments: &Adopt, needs_login: bool) -> Result<String, Failure> {
    let Some((user, file)) = arguments.user.as_deref().zip(arguments.password_file.as_ref()) else {
        let text = "cannot adopt: the cluster has authentication enabled. Write the password of a user with the root role to a file on each host, with mode 600, and pass --user NAME --password-file FILE";
        return if needs_login { Err(Failure::new(REFUSED, text)) } else { Ok(String::new()) };
    };
    let file = std::path::absolute(file)?;
    let (user, file) = (toml::Value::from(user), toml::Value::from(&*file.to_string_lossy()));
    Ok(format!("\n[auth]\nuser = {user}\npassword-file = {file}\n"))
}

/// The errors in a generated spec, without positions in a file that the user does not have.
fn reasons(errors: &SpecErrors) -> String {
    let reasons: BTreeSet<&str> = errors.diagnostics.iter().map(|it| it.reason.as_str()).collect();
    let reasons: String = reasons.iter().map(|reason| format!("\n  {reason}")).collect();
    if has_overlap(errors) {
        return format!(
            "its directories overlap:{reasons}\nName a spec file outside the members' directories, as in `etcd-manager adopt DIR/cluster.toml`, or write a spec with another `dir` under [cluster]"
        );
    }
    format!(
        "a spec does not allow its settings:{reasons}\nRestart the members with other settings, one at a time, or move the data with `etcd-manager migrate --from URL cluster.toml`"
    )
}

/// Whether a manager started any of the members.
pub(super) fn was_managed(members: &[Adoptee]) -> bool {
    members.iter().any(|member| member.found.was_managed)
}

/// Describes a process and the files that start it at boot.
fn about(member: &Adoptee) -> String {
    let (found, node) = (&member.found, &member.found.node);
    let mut text = format!(
        "\n  {} on {}: pid {}, {} ({}), {}",
        node.name,
        member.host,
        found.pid,
        node.binary.display(),
        node.version,
        node.data_dir.display()
    );
    if found.is_binary_replaced {
        text.push_str(&format!(
            "\n    warning: {} was replaced after this process started, and any restart runs the new file, even after a crash. Check its `--version`. Unless you intend that upgrade, reinstall etcd {} first",
            node.binary.display(),
            node.version
        ));
    }
    if let Some(file) = &found.edited_file {
        text.push_str(&format!(
            "\n    warning: {} was modified after this process started. The spec follows the file, so the next restart may change settings. Check that you intend those in the file",
            file.display()
        ));
    }
    for file in &found.starters {
        let file = file.display();
        text.push_str(&format!(
            "\n    {file} will start the agent instead; a copy of the original is kept"
        ));
    }
    for line in found.unit_settings.iter().flatten() {
        text.push_str(&format!("\n    {line}"));
    }
    if let Some(warning) = &found.package_warning {
        text.push_str(&format!("\n    warning: {warning}"));
    }
    if let Some(url) = FoundNode::wildcard_in(&node.urls("advertise-client-urls")) {
        text.push_str(&format!(
            "\n    it advertises {url} (--advertise-client-urls); from its next restart, it advertises the spec's address instead"
        ));
    }
    for other in &found.neighbours {
        let urls = other.client_urls.join(",");
        text.push_str(&format!(
            "\n    another cluster's member on this host ({urls}) is not affected"
        ));
    }
    if found.starters.is_empty() && !found.is_agent_started {
        text.push_str("\n    no init script or unit was found for it; make sure that this host's agent starts at boot (docs/hosts/service.md)");
    }
    if !found.left_out.is_empty() {
        text.push_str(&format!(
            "\n    its next restart drops these settings, which are not known for etcd {}: {}",
            node.version,
            found.left_out.join(", ")
        ));
    }
    text
}
