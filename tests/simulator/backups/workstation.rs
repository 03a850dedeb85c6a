//! The operator's machine, which runs the real commands of the crate `ops`.

use std::{
    io,
    path::{Path, PathBuf},
    rc::Rc,
    sync::Arc,
};

use futures::future::LocalBoxFuture;
use ops::{
    catalog::{
        discover::{self, BackupSource, ClusterBackups},
        restore_point::RestorePointSelector,
    },
    connect::options::{AgentOptions, TlsOptions},
    environment::Environment,
    outcome::{Failure, Outcome},
    prune::Pruning,
    rebuild::source::{RebuildSource, SourceRequest},
    reporter::{Interrupt, Output, Reporter},
    restore::RestoreRequest,
    session::Session,
    workstation::{Workstation, run_on},
};
use tokio::{
    task::JoinHandle,
    time::{Duration, Instant, sleep_until, timeout},
};
use tonic::{Streaming, transport::Channel};
use wire::agentpb::{BackupLocation, Progress, agent_client::AgentClient, progress::Kind};

use crate::{
    connections,
    operator::{OPERATION_MAX, Operator, SPEC_FILE},
    other_files::OtherHostFiles,
    process::SimulatedClock,
    storage::settings::{BUCKET, KEY_FILE},
    world::{SharedWorld, WORKSTATION},
};

/// The `--timeout` of `restore`.
pub(super) const COMMAND_MAX: Duration = Duration::from_secs(120);

/// The record of a pending rebuild.
pub(super) const PENDING: &str = "/simulated/pki/rebuild.json";

/// The options of one command.
#[derive(Debug, Clone, Copy, Default)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub(super) struct Options {
    /// The host of `--agent`.
    pub(super) agent: usize,
    pub(super) is_from_bucket: bool,
    /// Passes `--confirm-old-hosts-gone`.
    pub(super) is_rebuild: bool,
    pub(super) revision: Option<i64>,
    /// The time of `--at`, in milliseconds since 1970.
    pub(super) at_ms: Option<u64>,
    pub(super) is_dry_run: bool,
    /// When the operator presses Ctrl-C.
    pub(super) interrupt: Option<Instant>,
}

/// What a command has printed.
#[derive(Debug)]
pub(super) struct Printed {
    pub(super) status: u8,
    /// The error, or the agents' last line.
    pub(super) last: String,
    pub(super) warnings: String,
}

struct Machine {
    world: SharedWorld,
    spec: String,
    agent: usize,
    channel: Channel,
}

impl Workstation for Machine {
    fn spec(&self) -> spec::Loaded {
        spec::parse(SPEC_FILE.as_ref(), &self.spec).unwrap()
    }

    fn agent(&self) -> Option<AgentClient<Channel>> {
        let world = self.world.lock();
        let answers =
            world.agents.contains_key(&self.agent) && world.can_reach(WORKSTATION, self.agent);
        answers.then(|| AgentClient::new(self.channel.clone()))
    }

    fn files(&self, listed: &BackupLocation) -> Arc<dyn backup::RemoteFiles> {
        let (world, listed) = (self.world.clone(), listed.clone());
        Arc::new(OtherHostFiles { world, from: WORKSTATION, listed })
    }

    fn objects(&self) -> Arc<dyn bucket::Objects> {
        Arc::new(self.world.lock().storage().bucket_from(WORKSTATION))
    }

    fn pki_dir(&self) -> PathBuf {
        Path::new(PENDING).parent().unwrap().to_owned()
    }

    fn new_issuers(&self) -> Vec<(String, String)> {
        vec![Default::default()]
    }
}

/// Everything that a command needs.
fn prepare(operator: &Operator, options: Options) -> (Machine, BackupSource, Session<Terminal>) {
    let (world, agent) = (operator.world.clone(), options.agent);
    let (spec, channel) = (operator.spec_text(), connections::from_workstation(&world, agent));
    let machine = Machine { world: world.clone(), spec, agent, channel };
    let terminal = Terminal {
        world,
        interrupt: options.interrupt,
        last: String::new(),
        warnings: String::new(),
    };
    let mut world = operator.world.lock();
    let environment = Environment {
        manager: "/simulated/bin/etcd-manager".into(),
        disk: world.storage().workstation.clone(),
        clock: Arc::new(SimulatedClock { started: world.started, ahead_s: Arc::default() }),
        variables: Default::default(),
        manual: Default::default(),
        offline_key: None,
        meter: Default::default(),
    };
    let agent = Some(world.nodes[agent].host.clone());
    let source = BackupSource {
        from: options.is_from_bucket.then(|| BUCKET.into()),
        credentials_file: None,
        key_file: Some(KEY_FILE.into()),
        agent_options: AgentOptions { agent, tls: TlsOptions::default() },
        spec_file: SPEC_FILE.into(),
    };
    (machine, source, Session::new(environment, terminal))
}

/// Lists the backups as `backup export` does. Also returns its warnings.
pub(super) async fn list(
    operator: &Operator,
    options: Options,
) -> Option<(ClusterBackups, String)> {
    let (machine, source, mut session) = prepare(operator, options);
    let listed = Box::pin(discover::list_cluster_backups(&source, &mut session));
    let listed =
        timeout(OPERATION_MAX, run_on(Rc::new(machine), listed)).await.expect("a listing ends");
    Some((listed.ok()?, session.warnings.clone()))
}

/// Does the part of `init --from` that needs no certificates. Returns false if the bucket has no kit yet.
pub(super) async fn prepare_rebuild(operator: &Operator) -> bool {
    let (machine, _, Session { environment, .. }) = prepare(operator, Options::default());
    let (from, key_file) = (BUCKET.as_ref(), Some(KEY_FILE.as_ref()));
    let request = SourceRequest { from, key_file, credentials_file: None, cluster: Some("c") };
    let open = async { RebuildSource::open(&request, &environment)?.kit() };
    let Ok((kit, _)) = run_on(Rc::new(machine), open).await else { return false };
    assert_eq!(kit.spec, operator.spec_text(), "invariant 1: the kit has another spec");
    let record = serde_json::json!({
        "version": 1, "uuid": kit.uuid, "from": BUCKET, "addresses": [], "revoked": [],
    });
    let (disk, file) = (&*environment.disk, Path::new(PENDING));
    disk.create_dir_all(file.parent().unwrap()).unwrap();
    disk::replace(disk, file, record.to_string().as_bytes()).unwrap();
    true
}

/// Runs `backup prune` beside a spec file with a shorter retention, which was never applied.
pub(super) async fn prune(operator: &Operator, agent: usize) {
    let (mut machine, source, mut session) =
        prepare(operator, Options { agent, ..Options::default() });
    let settings = operator.world.lock().storage().settings;
    machine.spec = machine.spec.replace(&settings.text(), &settings.keeping_nothing().text());
    let prune = async {
        Box::pin(Pruning::new(&source, false, &mut session)).await?.run(&mut session).await
    };
    let result = timeout(OPERATION_MAX, run_on(Rc::new(machine), Box::pin(prune))).await;
    let is_done = result.expect("a prune ends").is_ok();
    operator.world.lock().coverage.extend(is_done.then_some("prune beside another spec"));
}

/// Runs `etcd-manager restore --again --trust-records --confirm c`.
pub(super) async fn restore(operator: &Operator, options: Options) -> Printed {
    let (machine, source, mut session) = prepare(operator, options);
    let Options { agent, revision, at_ms, is_dry_run, .. } = options;
    session.line(&format!(
        "restore through host {}, revision {revision:?}, time {at_ms:?}, dry run: {is_dry_run}",
        agent + 1
    ));
    let at = at_ms.map(|it| std::time::UNIX_EPOCH + Duration::from_millis(it));
    let request = RestoreRequest {
        selector: RestorePointSelector { at, revision, ..RestorePointSelector::default() },
        from_snapshot: None,
        prefix: None,
        overwrite: false,
        skip_hash_check: false,
        discard_v2_keys: false,
        v2_only: false,
        unknown_lease_ttl: backup::SUBSTITUTE_TTL,
        no_backup: false,
        again: true,
        trust_records: true,
        skip_space_check: false,
        allow_weaker_auth: false,
        dry_run: is_dry_run,
        confirm: Some("c".to_owned()),
        confirm_lost: options.is_rebuild,
        ssh: Default::default(),
        timeout: COMMAND_MAX,
        output: Output::Text,
        source,
    };
    let restore = Box::pin(ops::restore::restore(&request, &mut session));
    let result = timeout(OPERATION_MAX, run_on(Rc::new(machine), restore)).await;
    let result = result.expect("R19: a restore never ends");
    let status = ops::audit::exit_status(&result);
    let last = result.err().map_or_else(|| session.last.clone(), |it| it.text);
    session.line(&format!("exit status {status}: {last}"));
    Printed { status, last, warnings: session.warnings.clone() }
}

/// Adds the output to the trace. It has no input.
struct Terminal {
    world: SharedWorld,
    interrupt: Option<Instant>,
    last: String,
    warnings: String,
}

impl Reporter for Terminal {
    fn line(&mut self, text: &str) {
        self.world.lock().note(format_args!("workstation: {text}"));
    }

    fn error(&mut self, text: &str) {
        self.line(text);
    }

    fn warning(&mut self, text: &str) {
        self.warnings.push_str(text);
        self.line(&format!("warning: {text}"));
    }

    fn is_verbose(&self) -> bool {
        false
    }

    fn can_ask(&self) -> bool {
        false
    }

    fn assumes_yes(&self) -> bool {
        false
    }

    fn confirm(&mut self, _: &str) -> io::Result<bool> {
        Ok(false)
    }

    fn confirm_name(
        &mut self,
        cluster: &str,
        given: Option<&String>,
        _: &str,
    ) -> Result<(), Failure> {
        assert_eq!(Some(cluster), given.map(String::as_str));
        Ok(())
    }

    fn read_line(&mut self) -> JoinHandle<io::Result<Option<String>>> {
        unreachable!("a command asks only at a terminal")
    }

    fn interrupt(&self) -> io::Result<Interrupt> {
        Ok(match self.interrupt {
            Some(at) => Box::pin(sleep_until(at)),
            None => Box::pin(std::future::pending()),
        })
    }

    fn start_progress(&mut self, _: Output) {}

    fn is_json(&self) -> bool {
        false
    }

    fn elapsed(&self) -> Duration {
        Duration::ZERO
    }

    fn step(&mut self, _: String) {}

    fn update(&mut self, _: &dyn Fn() -> String) {}

    fn aside(&mut self, text: &str) {
        self.line(text);
    }

    fn clear(&mut self) {}

    fn follow_with_message<'a>(
        &'a mut self,
        _: &'a str,
        mut lines: Streaming<Progress>,
        _: Output,
    ) -> LocalBoxFuture<'a, Result<Outcome, Failure>> {
        Box::pin(async move {
            while let Ok(Some(line)) = lines.message().await {
                if line.kind() == Kind::End {
                    self.last.clone_from(&line.text);
                    return Ok(Outcome::Verdict(line.outcome()));
                }
            }
            Err(Failure::failed(LOST))
        })
    }
}

/// The error of a command that cannot know the result.
pub(super) const LOST: &str = "lost contact with the agent";
