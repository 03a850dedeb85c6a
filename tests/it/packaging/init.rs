//! Init systems: the sysvinit script in a temporary root, with each shell and functions file, and
//! the agent's notifications to a mock systemd socket.

use std::{
    os::unix::net::UnixDatagram,
    path::Path,
    process::{Child, Command, Stdio},
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};

use crate::harness::{manager::Managed, oracle, phrases, skip, wait};

const SOON: Duration = Duration::from_secs(40);

#[expect(clippy::disallowed_methods, reason = "the tests run the program under test")]
fn walk(shell: &str, style: &str) -> Result<()> {
    skip::unless_root()?;
    let repo = Path::new(env!("CARGO_MANIFEST_DIR"));
    let programs =
        oracle::manager().parent().context("the programs have no parent directory")?.to_owned();
    let output = Command::new("unshare")
        .args(["--mount", "--pid", "--fork", "--net", "--kill-child", "sh"])
        .arg(repo.join("tests/it/packaging/init/verbs.sh"))
        .args([repo.as_os_str(), programs.as_os_str()])
        .args([shell, style])
        .output()
        .context("run unshare (needs root)")?;
    let printed = String::from_utf8_lossy(&output.stdout);
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(
        output.status.success() && printed.contains(&format!("walked: {shell} {style}")),
        "{printed}\n{errors}"
    );
    Ok(())
}

#[test]
fn init_script_works_under_dash_without_functions() -> Result<()> {
    walk("dash", "plain")
}

#[test]
fn init_script_works_under_dash_with_lsb_functions() -> Result<()> {
    walk("dash", "lsb")
}

#[test]
fn init_script_works_under_bash_with_red_hat_functions() -> Result<()> {
    walk("bash", "redhat")
}

/// Always checks the syntax with both shells. Runs shellcheck and checkbashisms if they are
/// installed.
#[test]
#[expect(clippy::disallowed_methods, reason = "the tests run the program under test")]
fn the_scripts_are_plain_sh_and_clean_to_the_checkers() -> Result<()> {
    let repo = Path::new(env!("CARGO_MANIFEST_DIR"));
    let packages = ["deb", "rpm"].map(|kind| repo.join("scripts/package").join(kind));
    let mut scripts = vec![repo.join("sysvinit/etcd"), repo.join("scripts/package/service")];
    for dir in packages {
        for script in std::fs::read_dir(dir)? {
            scripts.push(script?.path());
        }
    }
    ensure!(scripts.len() == 10, "{scripts:?}");
    for checker in ["dash -n", "bash -n", "shellcheck -s sh"] {
        let mut words = checker.split(' ');
        let program = skip::unless_installed(words.next().context("a program")?)?;
        let options: Vec<&str> = words.collect();
        for script in &scripts {
            let output = Command::new(&program).args(&options).arg(script).output()?;
            ensure!(output.status.success(), "{checker} {}: {output:?}", script.display());
        }
    }
    Ok(())
}

/// An agent started as systemd would start it. Dropping this kills it.
struct Notified {
    child: Child,
    socket: UnixDatagram,
    heard: Vec<String>,
}

impl Notified {
    fn start(managed: &Managed) -> Result<Self> {
        Self::begin(managed, &[])
    }

    /// Starts the agent with extra options.
    #[expect(clippy::disallowed_methods, reason = "the tests run the program under test")]
    fn begin(managed: &Managed, options: &[&str]) -> Result<Self> {
        let path = managed.root().join("notify");
        if path.exists() {
            std::fs::remove_file(&path)?;
        }
        let socket = UnixDatagram::bind(&path)?;
        socket.set_read_timeout(Some(Duration::from_millis(200)))?;
        let child = Command::new(oracle::manager())
            .args(["agent", "--file", "cluster.toml"])
            .args(options)
            .current_dir(managed.root())
            .env("NOTIFY_SOCKET", &path)
            .env("WATCHDOG_USEC", "1000000")
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()?;
        Ok(Self { child, socket, heard: Vec::new() })
    }

    /// Waits for the next notification that contains `desired`.
    fn await_notification(&mut self, desired: &str) -> Result<String> {
        let (socket, heard) = (&self.socket, &mut self.heard);
        wait::until_blocking(SOON, desired, || {
            let mut buffer = [0; 4096];
            let length = socket.recv(&mut buffer)?;
            let text = String::from_utf8_lossy(&buffer[..length]).into_owned();
            heard.push(text.clone());
            ensure!(text.contains(desired), "heard {text:?}");
            Ok::<_, anyhow::Error>(text)
        })
        .with_context(|| format!("received so far: {:?}", self.heard))
    }

    fn signal(&self, signal: Signal) -> Result<()> {
        Ok(kill(Pid::from_raw(i32::try_from(self.child.id())?), signal)?)
    }
}

impl Drop for Notified {
    fn drop(&mut self) {
        self.child.kill().ok();
        self.child.wait().ok();
    }
}

#[test]
fn agent_notifies_systemd_of_readiness_status_liveness_and_stopping() -> Result<()> {
    let managed = Managed::new(1, "")?;
    let mut agent = Notified::start(&managed)?;
    agent.await_notification("READY=1")?;
    agent.await_notification("WATCHDOG=1")?;
    let printed = managed.run(&["apply", "cluster.toml"])?;
    ensure!(printed.code == 0, "apply: {printed:?}");
    agent.await_notification(&phrases::health::running("n1"))?;
    agent.await_notification("WATCHDOG=1")?;
    agent.signal(Signal::SIGTERM)?;
    agent.await_notification("STOPPING=1")?;
    ensure!(agent.child.wait()?.success(), "a clean end");
    let nodes = managed.processes()?;
    ensure!(
        nodes.iter().any(|(_, line)| line.contains("etcd-node")),
        "the node must keep running: {nodes:?}"
    );

    // The next agent adopts the node, and stops it when the host's service stops.
    let mut agent = Notified::start(&managed)?;
    agent.await_notification("READY=1")?;
    agent.await_notification(&phrases::health::running("n1"))?;
    agent.signal(Signal::SIGUSR1)?;
    agent.await_notification("STOPPING=1")?;
    ensure!(agent.child.wait()?.success(), "a clean end");
    let left = managed.processes()?;
    ensure!(!left.iter().any(|(_, line)| line.contains("etcd-node")), "the node exited: {left:?}");
    Ok(())
}

/// The pids of the cluster's processes that run `program`.
fn running(managed: &Managed, program: &str) -> Result<Vec<i32>> {
    let processes = managed.processes()?;
    Ok(processes.iter().filter(|(_, line)| line.contains(program)).map(|(pid, _)| *pid).collect())
}

#[test]
#[expect(clippy::disallowed_methods, reason = "simulates a failing disk")]
fn the_nodes_of_a_host_are_stopped_with_an_agent_and_without() -> Result<()> {
    let managed = Managed::new(1, "")?;
    let stop = ["agent", "--file", "cluster.toml", "--stop"];
    // Nothing was ever started.
    managed.ended(&stop, 0)?;
    managed.ended(&["apply", "cluster.toml"], 0)?;
    managed.ended(&stop, 0)?;
    ensure!(managed.processes()?.is_empty(), "left: {:?}", managed.processes()?);

    // The stop was not permanent, so the next agent starts the node.
    let mut agent = Notified::start(&managed)?;
    agent.await_notification(&phrases::health::running("n1"))?;
    agent.signal(Signal::SIGKILL)?;
    agent.child.wait()?;
    // An agent exits immediately on unreadable control state.
    for item in std::fs::read_dir(managed.root().join("data/agent/control"))? {
        let path = item?.path();
        if path.is_file() {
            std::fs::write(path, "what a failing disk has left")?;
        }
    }
    managed.ended(&["agent", "--file", "cluster.toml"], 8)?;
    ensure!(!running(&managed, "etcd-node")?.is_empty(), "the node outlives its agent");
    managed.ended(&stop, 0)?;
    ensure!(managed.processes()?.is_empty(), "left: {:?}", managed.processes()?);
    Ok(())
}

#[test]
fn replacing_an_agent_keeps_its_node_running() -> Result<()> {
    let managed = Managed::new(1, "")?;
    managed.ended(&["apply", "cluster.toml"], 0)?;
    let node = running(&managed, "etcd-node")?;
    ensure!(running(&managed, "etcd-manager agent")?.len() == 1, "the agent that apply started");
    managed.ended(&["agent", "--file", "cluster.toml"], 7)?;
    let mut agent = Notified::begin(&managed, &["--replace"])?;
    agent.await_notification("READY=1")?;
    agent.await_notification(&phrases::health::running("n1"))?;
    ensure!(running(&managed, "etcd-node")? == node, "the node was touched");
    // The new agent is not listed, because its command line does not name the directory.
    let agents = running(&managed, "etcd-manager agent")?;
    ensure!(agents.is_empty(), "the other agent is still there: {agents:?}");
    Ok(())
}
