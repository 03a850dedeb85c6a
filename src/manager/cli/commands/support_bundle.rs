//! `support-bundle`: writes an archive for a bug report. Every file passes through [`Redactor`].

mod redact;

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use agent::{
    StatusReport,
    doctor::{CollectedFile, FileKind},
};
use base::layout::{Page, WIDTH};
use clap::Args;
use disk::{Disk, Open};
use flate2::{Compression, write::GzEncoder};
use futures::future::join_all;
use ops::{
    doctor::{self, survey::Survey},
    outcome::{Failure, Outcome, REFUSED},
    reporter::{Output, Reporter},
};
use serde::Serialize;
use serde_json::Value;
use wire::agentpb::EventsRequest;

use self::redact::Redactor;
use crate::{
    options::{ScopeArgs, output_format, parsed::Parsed},
    ui::{
        Session,
        status_table::{StatusView, status_table},
    },
};

const EVENTS_MAX: Duration = Duration::from_secs(20);

#[derive(Debug, Args)]
pub(crate) struct SupportBundle {
    /// The archive to create [default: etcd-manager-support-TIME.tar.gz]
    #[arg(value_name = "ARCHIVE")]
    archive: Option<PathBuf>,
    #[command(flatten)]
    scope: Parsed<ScopeArgs>,
    /// Output format
    #[arg(long, value_parser = output_format(), default_value = "text")]
    output: Output,
}

/// The list of contents, which is printed and stored as `manifest.json`.
#[derive(Debug, Serialize)]
struct Manifest<'a> {
    archive: String,
    created: String,
    version: &'static str,
    files: Vec<&'a String>,
    /// The reason for each file that could not be collected.
    missing: BTreeMap<&'a String, &'a String>,
}

/// The redacted text of each file, or the reason why it is missing.
type Contents = BTreeMap<String, Result<String, String>>;

pub(crate) async fn run(
    arguments: &SupportBundle,
    session: &mut Session,
) -> Result<Outcome, Failure> {
    let environment = &*session.environment();
    let now = environment.clock.wall();
    let created = humantime::format_rfc3339_seconds(now).to_string();
    let default = || format!("etcd-manager-support-{}.tar.gz", created.replace(['-', ':'], ""));
    let path = arguments.archive.clone().unwrap_or_else(|| default().into());
    if path.symlink_metadata().is_ok() {
        return Err(cannot_write(&path, &io::ErrorKind::AlreadyExists.into()));
    }
    let survey = Box::pin(Survey::start(&arguments.scope, environment)).await?;
    let contents = Box::pin(gather(&survey)).await;
    let manifest = Manifest {
        archive: path.display().to_string(),
        created,
        version: control::build_name(),
        files: contents.iter().filter(|(_, it)| it.is_ok()).map(|(name, _)| name).collect(),
        missing: contents
            .iter()
            .filter_map(|(name, it)| Some((name, it.as_ref().err()?)))
            .collect(),
    };
    let written = pack(&contents, &manifest, base::unix_ms(now) / 1000)
        .and_then(|archive| create(&*environment.disk, &path, &archive));
    written.map_err(|error| cannot_write(&path, &error))?;
    if arguments.output == Output::Json {
        session.json(&manifest)?;
        return Ok(Outcome::Done);
    }
    for (name, reason) in &manifest.missing {
        session.line(&format!("not collected: {name}: {reason}"));
    }
    session.line(&format!("wrote {} ({} files)", manifest.archive, manifest.files.len() + 1));
    session.line("It contains host names, addresses and paths. Review it before you share it.");
    Ok(Outcome::Done)
}

async fn gather(survey: &Survey<'_>) -> Contents {
    let file = survey.file.as_ref().and_then(|file| file.as_ref().ok());
    let redactor = Redactor::new(survey.loaded.iter().chain(file).map(|it| it.text.as_str()));
    let mut contents = Contents::new();
    let mut add = |name: &str, content: Result<String, String>| {
        contents.insert(name.to_owned(), content.map_err(|reason| redactor.text(&reason)));
    };
    // Text is rendered from redacted documents, because wrapping could split a secret.
    let status = survey.status.clone().and_then(|report| redactor.document(&report));
    add("status.json", status.clone().map(|status| format!("{status:#}\n")));
    let report = status
        .and_then(|it| serde_json::from_value::<StatusReport>(it).map_err(|it| it.to_string()));
    let view = StatusView { is_wide: true, ..StatusView::default() };
    add("status.txt", report.map(|report| status_table(&report, &view)));
    let mut diagnosis = doctor::diagnose(survey).await;
    diagnosis.rewrite(|text| redactor.text(text));
    add("doctor.json", serde_json::to_string_pretty(&diagnosis).map_err(|it| it.to_string()));
    add("doctor.txt", Ok(doctor::text(&diagnosis, true, Page::new(WIDTH, false))));
    let events = events(survey).await.and_then(|events| redactor.document(&events));
    add("events.json", events.map(|events| format!("{events:#}\n")));
    let applied = survey.loaded.as_ref().filter(|_| survey.is_applied);
    let unknown = || "no applied spec was found".to_owned();
    add(
        "applied-spec.toml",
        applied.ok_or_else(unknown).and_then(|it| redactor.configuration(&it.text)),
    );
    if let Some(file) = &survey.file {
        let invalid = |_errors| "the file is invalid; doctor.txt lists the errors".to_owned();
        add(
            "spec-file.toml",
            file.as_ref().map_err(invalid).and_then(|it| redactor.configuration(&it.text)),
        );
    }
    let answers = join_all(survey.hosts.iter().map(|host| survey.collect(host))).await;
    for (host, answer) in survey.hosts.iter().zip(answers) {
        let dir =
            format!("hosts/{}", if host.is_empty() { "local".to_owned() } else { plain(host) });
        let Some(found) = answer.content else {
            add(&dir, Err(answer.fault.map_or_default(|fault| fault.text)));
            continue;
        };
        for CollectedFile { name, kind, content } in found.files {
            let content = content.and_then(|text| match kind {
                FileKind::Configuration => redactor.configuration(&text),
                FileKind::AgentLog => Ok(redactor.agent_log(&text)),
                FileKind::NodeLog => Ok(redactor.node_log(&text)),
            });
            add(&format!("{dir}/{}", plain(&name)), content);
        }
    }
    contents
}

/// The events from an agent, or else from this host's state directory.
async fn events(survey: &Survey<'_>) -> Result<Value, String> {
    let Ok((mut agent, _)) = survey.entry.clone() else {
        return serde_json::to_value(survey.stored_state()?.events).map_err(|it| it.to_string());
    };
    let answer = tokio::time::timeout(EVENTS_MAX, agent.events(EventsRequest::default())).await;
    let answer = answer.map_err(|it| it.to_string())?.map_err(|it| it.message().to_owned())?;
    serde_json::from_str(&answer.into_inner().json).map_err(|error| error.to_string())
}

/// Makes a name safe as one component of a path.
fn plain(name: &str) -> String {
    name.trim_start_matches('.')
        .replace(|it: char| !it.is_alphanumeric() && !".-".contains(it), "_")
}

fn pack(contents: &Contents, manifest: &Manifest<'_>, now_s: u64) -> io::Result<Vec<u8>> {
    let mut archive = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::default()));
    let manifest = serde_json::to_string_pretty(manifest)?;
    let files = contents.iter().filter_map(|(name, it)| Some((name.as_str(), it.as_ref().ok()?)));
    for (name, text) in [("manifest.json", &manifest)].into_iter().chain(files) {
        let mut header = tar::Header::new_gnu();
        header.set_size(text.len() as u64);
        header.set_mode(0o600);
        header.set_mtime(now_s);
        header.set_uid(0);
        header.set_gid(0);
        archive.append_data(&mut header, format!("support-bundle/{name}"), text.as_bytes())?;
    }
    archive.into_inner()?.finish()
}

/// Creates the file with mode 0600, and removes it again if it cannot be completed.
fn create(disk: &dyn Disk, path: &Path, bytes: &[u8]) -> io::Result<()> {
    let file = disk.open(path, Open::CreateNew)?;
    file.write_at(bytes, 0).and_then(|()| file.sync()).inspect_err(|_| drop(disk.remove_file(path)))
}

fn cannot_write(path: &Path, error: &io::Error) -> Failure {
    let path = path.display();
    match error.kind() {
        io::ErrorKind::AlreadyExists => {
            Failure::new(REFUSED, format!("{path} already exists; choose another name"))
        }
        _ => Failure::failed(format!("cannot write {path}: {error}; choose another path")),
    }
}
