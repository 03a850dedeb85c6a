//! Reads a host's logs and `agent.toml` for a support bundle. The command line redacts them.

use std::{
    fs::{self, File},
    io::{self, Read, Seek, SeekFrom},
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};
use supervise::{child, discover};

use super::Subject;

/// The amount that is read from the end of each file.
const TAIL_BYTES: u64 = 2 << 20;
const JOURNALCTL: [&str; 2] = ["/usr/bin/journalctl", "/bin/journalctl"];
const JOURNAL_OPTIONS: [&str; 5] =
    ["--unit=etcd-manager", "--unit=etcd", "--lines=5000", "--output=cat", "--quiet"];

/// The format of a file, which decides how it is redacted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FileKind {
    Configuration,
    AgentLog,
    NodeLog,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CollectedFile {
    /// The name in the bundle.
    pub name: String,
    pub kind: FileKind,
    /// The text, or the reason why it is missing.
    pub content: Result<String, String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostFiles {
    pub files: Vec<CollectedFile>,
}

/// Reads the files. Blocks.
#[must_use]
pub fn collect(subject: &Subject) -> HostFiles {
    let file = |name: &str, kind, content| CollectedFile { name: name.to_owned(), kind, content };
    let mut files = vec![file("agent.log", FileKind::AgentLog, agent_log(subject))];
    if let Some(configuration) = &subject.agent_file {
        files.push(file("agent.toml", FileKind::Configuration, tail(configuration.source())));
    }
    if let Some(spec) = &subject.spec {
        for node in subject.nodes() {
            let allowed = subject.agent_file.as_ref().map(|it| it.allow.permits(spec, node));
            let log =
                allowed.unwrap_or(Ok(())).and_then(|()| tail(&discover::log_of(spec, &node.name)));
            files.push(file(&format!("node-{}.log", node.name), FileKind::NodeLog, log));
        }
    }
    HostFiles { files }
}

fn agent_log(subject: &Subject) -> Result<String, String> {
    let mut candidates: Vec<PathBuf> = Vec::new();
    if subject.is_agent {
        let mut arguments = std::env::args_os().skip_while(|word| word != "--log-file");
        candidates.extend(arguments.nth(1).map(PathBuf::from));
        candidates.push("/proc/self/fd/2".into());
    } else {
        candidates.extend(subject.state_dir.iter().map(|dir| dir.join("agent.log")));
        candidates.extend(subject.agent_file.iter().map(|_| "/var/log/etcd-manager.log".into()));
    }
    if let Some(path) = candidates.iter().find(|path| path.is_file()) {
        return tail(path);
    }
    let program = JOURNALCTL.iter().map(Path::new).find(|path| path.exists());
    let program = program.ok_or("no log file was found, and journalctl is not installed")?;
    let text = child::tool(program, &JOURNAL_OPTIONS.map(str::to_owned));
    match text.map_err(|error| format!("cannot read the journal: {error}"))? {
        text if text.is_empty() => Err("no log file or journal entry was found".to_owned()),
        text => Ok(String::from_utf8_lossy(&text).into_owned()),
    }
}

/// The last complete lines of a regular file.
fn tail(path: &Path) -> Result<String, String> {
    let read = || {
        let found = fs::metadata(path)?;
        if !found.is_file() {
            return Err(io::Error::other("not a regular file"));
        }
        let (mut file, mut bytes) = (File::open(path)?, Vec::new());
        let start = file.seek(SeekFrom::Start(found.len().saturating_sub(TAIL_BYTES)))?;
        file.take(TAIL_BYTES).read_to_end(&mut bytes)?;
        let text = String::from_utf8_lossy(&bytes);
        // The redaction cannot recognise the second half of a line.
        let whole = if start == 0 { &text } else { text.split_once('\n').map_or("", |it| it.1) };
        Ok(whole.to_owned())
    };
    read().map_err(|error| format!("cannot read {}: {error}", path.display()))
}
