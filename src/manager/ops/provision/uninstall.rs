//! Removes from this machine what `--ssh` and `join` have installed. Data, archives and backups are
//! never touched (R4), and neither is the membership (R10). Every step can be repeated.

mod guard;
pub(super) mod secrets;

use std::{
    fmt, fs, io,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};
use spec::{
    agent_file::{self, AgentFile},
    tls::{HOSTS_DIR, bare},
};

use self::secrets::{Secret, Verdict};
use super::{
    enrol::tokens::PKI_DIR,
    join::{
        config::{RECORD_DIR, STATE_DIR},
        sandbox::DROP_IN,
        system::{self, cannot},
    },
};
use crate::{
    environment::{CONFIG_DIR, Environment},
    outcome::Failure,
};

/// The next step for a host that still belongs to a cluster.
pub(super) const HOW_TO_LEAVE: &str = "First run one of these:
  etcd-manager member remove NODE   # the cluster continues without this host
  etcd-manager eject --ssh USER     # the cluster continues under plain systemd units
  etcd-manager adopt --undo         # an adopted cluster returns to its original service
  etcd-manager destroy              # the cluster stops, and its data is archived";

const UNIT_DIR: &str = "/etc/systemd/system";
const AGENT_UNIT: &str = "etcd-manager.service";
const SCRIPT: &str = "/etc/init.d/etcd";
/// Only the manager's units have this line, whatever their names. A user's may mention the program.
const UNIT_MARK: &str = "Documentation=man:etcd-manager(1)";
/// How the drop-ins of an adoption start.
const DROP_IN_MARKS: [&str; 2] =
    ["# Written by etcd-manager: settings of the adopted", "# Emptied by etcd-manager"];
const SCRIPT_MARK: &str = "# processname: etcd-manager";
const PROGRAMS: [&str; 5] = [
    ".etcd-manager-unconfirmed",
    "etcd-node.previous",
    "etcd-manager.previous",
    "etcd-node",
    "etcd-manager",
];

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct UninstallRequest {
    /// The directory of the programs.
    pub(super) programs: PathBuf,
    /// The name under which the operator reaches this host.
    #[serde(default)]
    pub(super) host: String,
    /// The UUID of a cluster whose agents confirm that this host is not among them.
    pub(super) outside_of: Option<String>,
    #[serde(default)]
    pub(super) secrets: Vec<Secret>,
    pub(super) is_dry_run: bool,
}

enum Step {
    Run(Vec<String>),
    Delete(PathBuf),
    /// Appends a suffix, so that the host can join another cluster.
    Rename(PathBuf),
    /// Reports the keys of another address. They may be another host's, on shared storage.
    Keep(PathBuf),
    /// Reports a secret of the spec that stays, and the reason.
    KeepSecret(PathBuf, &'static str),
    /// Reports that the host's keys could not be located.
    UnknownKeys,
}

impl fmt::Display for Step {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Run(words) => write!(formatter, "run {}", words.join(" ")),
            Self::Delete(path) => write!(formatter, "delete {}", path.display()),
            Self::Keep(path) => write!(
                formatter,
                "keep the private keys in {}; delete them yourself if that was this host's address",
                path.display()
            ),
            Self::KeepSecret(path, reason) => write!(
                formatter,
                "keep the secret {}, because {reason}; delete it yourself",
                path.display()
            ),
            Self::UnknownKeys => write!(
                formatter,
                "keep any private keys, because agent.toml is missing and they are not in {PKI_DIR}; delete them yourself"
            ),
            Self::Rename(path) => {
                write!(formatter, "rename {} to *.uninstalled-TIME", path.display())
            }
        }
    }
}

impl Step {
    fn run(words: &[&str]) -> Self {
        Self::Run(words.iter().map(|&word| word.to_owned()).collect())
    }

    fn execute(&self, suffix: &str, environment: &Environment) -> Result<(), Failure> {
        match self {
            Self::Run(words) => system::run(&words.iter().map(String::as_str).collect::<Vec<_>>()),
            Self::Delete(path) => delete(path).map_err(cannot("delete", path)),
            Self::Keep(_) | Self::KeepSecret(..) | Self::UnknownKeys => Ok(()),
            // It was inside a directory that has just been renamed.
            Self::Rename(path) if !path.exists() => Ok(()),
            Self::Rename(path) => {
                let mut renamed = path.clone().into_os_string();
                renamed.push(suffix);
                environment.disk.rename(path, renamed.as_ref()).map_err(cannot("rename", path))
            }
        }
    }
}

#[expect(clippy::disallowed_methods, reason = "the only directory is that of the certificates")]
fn delete(path: &Path) -> io::Result<()> {
    if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) }
}

/// Returns a description of each step.
pub(super) async fn uninstall(
    request: &UninstallRequest,
    environment: &Environment,
) -> Result<Vec<String>, Failure> {
    let config = Path::new(CONFIG_DIR).join("agent.toml");
    let loaded =
        agent_file::names_a_host(&config).then(|| agent_file::load(&config)).transpose()?;
    let has_config = loaded.is_some();
    let file = loaded.map(|(file, _)| file).or_else(|| purged_file(&config, &request.host));
    let lib = request.programs.with_file_name("lib/etcd-manager");
    let programs = PROGRAMS.map(|name| request.programs.join(name));
    let mut deleted: Vec<PathBuf> = file.iter().filter_map(certificate_dir).collect();
    let drop_ins = drop_ins();
    deleted.extend(drop_ins.iter().cloned().chain([lib.join("etcdctl")]).chain(programs));
    let mut kept = Vec::new();
    for secret in &request.secrets {
        let path = secret.path.clone();
        match secret.verdict(&*environment.disk) {
            Some(Verdict::Delete) => deleted.push(path),
            Some(Verdict::OnlyCopy) => kept.push(Step::KeepSecret(path, "it may be the only copy")),
            Some(Verdict::Foreign) => kept.push(Step::KeepSecret(path, "others may use it")),
            None => {}
        }
    }
    deleted.retain(|path| path.exists());
    let units = units();
    let checked = async {
        if let Some(file) = &file {
            guard::check_has_left(file, request.outside_of.as_ref(), environment).await?;
        }
        let removed =
            Vec::from_iter(file.iter().flat_map(agent_dirs).chain(deleted.iter().cloned()));
        guard::check_is_unused(file.as_ref().filter(|_| has_config), &removed, &units).await
    };
    Box::pin(checked).await.map_err(|obstacle| Failure::failed(obstacle.to_string()))?;

    let mut steps = service_steps(&units, has_config.then_some(&*config), environment);
    steps.extend(deleted.into_iter().map(Step::Delete).chain(kept));
    if let Some(own) = file.as_ref().and_then(certificate_dir) {
        steps.extend((!has_config && !own.exists()).then_some(Step::UnknownKeys));
        let all = own.parent().into_iter().flat_map(list);
        steps.extend(all.filter(|dir| *dir != own && dir.is_dir()).map(Step::Keep));
    }
    if let Some([state_dir, records]) = file.as_ref().map(agent_dirs) {
        // agent.toml comes last, because a repeated run finds the other paths through it.
        let paths = [state_dir, records, config.with_file_name("service.conf"), config];
        steps.extend(paths.into_iter().filter(|path| path.exists()).map(Step::Rename));
    }
    if !request.is_dry_run {
        let suffix = format!(".uninstalled-{}", base::unix_ms(environment.clock.wall()) / 1000);
        steps.iter().try_for_each(|step| step.execute(&suffix, environment))?;
        for dir in drop_ins.iter().filter_map(|file| file.parent()).chain([&*lib]) {
            // It may be missing, or hold the user's files.
            drop(environment.disk.remove_empty_dir(dir));
        }
    }
    Ok(steps.iter().map(ToString::to_string).collect())
}

/// The settings that `join` writes, if its state directory exists. Purging the package deletes
/// `agent.toml`, but neither the keys nor the agent's state.
fn purged_file(config: &Path, host: &str) -> Option<AgentFile> {
    if !Path::new(STATE_DIR).is_dir() {
        return None;
    }
    let host = toml_edit::Value::from(bare(host));
    let text = format!(
        "[agent]\nhost = {host}\nstate-dir = '{STATE_DIR}'\nrecord-dir = '{RECORD_DIR}'\n[tls]\ndir = '{PKI_DIR}'\n"
    );
    agent_file::parse(config, config, &text).ok().map(|(file, _)| file)
}

/// The directories that an uninstallation deletes or renames.
pub(super) fn removed_dirs(file: &AgentFile) -> Vec<PathBuf> {
    agent_dirs(file).into_iter().chain(certificate_dir(file)).collect()
}

fn agent_dirs(AgentFile { state_dir, record_dir, .. }: &AgentFile) -> [PathBuf; 2] {
    let records = record_dir.clone().unwrap_or_else(|| agent_file::default_record_dir(state_dir));
    [state_dir.clone(), records]
}

/// The host's own directory of keys, unless `agent.toml` names single files.
fn certificate_dir(file: &AgentFile) -> Option<PathBuf> {
    let dir = file.tls.as_ref()?.key.parent()?;
    dir.ends_with(Path::new(HOSTS_DIR).join(bare(&file.host))).then(|| dir.to_owned())
}

fn list(dir: &Path) -> Vec<PathBuf> {
    fs::read_dir(dir).into_iter().flatten().flatten().map(|item| item.path()).collect()
}

fn has_mark(path: &Path, mark: &str) -> bool {
    !path.is_symlink() && disk::read_small_text(path).is_ok_and(|text| text.contains(mark))
}

/// The names of the manager's units, with the agent's last.
fn units() -> Vec<String> {
    let items = fs::read_dir(UNIT_DIR).into_iter().flatten().flatten();
    let own = items.filter(|item| {
        let path = item.path();
        path.extension().is_some_and(|it| it == "service") && has_mark(&path, UNIT_MARK)
    });
    let mut names: Vec<String> = own.filter_map(|it| it.file_name().into_string().ok()).collect();
    names.sort_by_key(|name| (name == AGENT_UNIT, name.clone()));
    names
}

/// The drop-ins that `join` and `adopt` wrote. A package may have removed their units already.
fn drop_ins() -> Vec<PathBuf> {
    let dirs = list(Path::new(UNIT_DIR))
        .into_iter()
        .filter(|dir| dir.extension().is_some_and(|it| it == "d"));
    let is_adoptions = |file: &PathBuf| DROP_IN_MARKS.iter().any(|mark| has_mark(file, mark));
    dirs.flat_map(|dir| list(&dir)).filter(is_adoptions).chain([DROP_IN.into()]).collect()
}

/// Stops the agent, and removes its units or init script.
fn service_steps(units: &[String], config: Option<&Path>, environment: &Environment) -> Vec<Step> {
    let mut steps = Vec::new();
    let has_systemd = !units.is_empty() && Path::new("/run/systemd/system").is_dir();
    for unit in units.iter().filter(|unit| has_systemd && !unit.ends_with("@.service")) {
        steps.extend(["stop", "disable"].map(|verb| Step::run(&["systemctl", verb, unit])));
    }
    if let Some(config) = config.filter(|_| !has_systemd) {
        let (manager, config) = (environment.manager.to_string_lossy(), config.to_string_lossy());
        steps.push(Step::run(&[&manager, "agent", "--config", &config, "--stop"]));
    }
    if has_mark(Path::new(SCRIPT), SCRIPT_MARK) {
        let tools = [&["update-rc.d", "-f", "etcd", "remove"][..], &["chkconfig", "--del", "etcd"]];
        steps.extend(tools.into_iter().find(|it| system::find(it[0]).is_some()).map(Step::run));
        steps.push(Step::Delete(SCRIPT.into()));
    }
    steps.extend(units.iter().map(|unit| Step::Delete(Path::new(UNIT_DIR).join(unit))));
    steps.extend(has_systemd.then(|| Step::run(&["systemctl", "daemon-reload"])));
    steps
}
