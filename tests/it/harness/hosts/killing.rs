//! Kills an agent just before a chosen write to its journal.

use std::{fs, path::PathBuf, time::Duration};

use anyhow::{Context, Result, anyhow};
use lossy::UndoLog;

use super::{AgentsHave, Hosts, production::STATE_ROOT};
use crate::harness::{lossy::preload_library, wait};

/// The file in a host's home directory that holds the number of steps.
const KILL_REQUEST: &str = "kill-request";

impl Hosts {
    /// Kills a host's agent after `step` more writes and syncs of its journal.
    #[expect(clippy::disallowed_methods, reason = "the rename makes the file appear atomically")]
    pub(crate) fn kill_at(&self, number: u8, step: u32) -> Result<()> {
        let request = self.home(number)?.join(KILL_REQUEST);
        let new = request.with_extension("new");
        fs::write(&new, step.to_string())?;
        fs::rename(&new, &request).context("write the kill request for an agent")
    }

    /// Cancels a pending kill. Returns true if the agent was already killed and needs a restart.
    pub(crate) fn spare(&mut self, number: u8) -> Result<bool> {
        fs::remove_file(self.home(number)?.join(KILL_REQUEST))
            .context("remove the kill request")?;
        Ok(self.is_dead(number))
    }

    /// Whether a host's agent has exited.
    pub(crate) fn is_dead(&mut self, number: u8) -> bool {
        let index = self.index(number);
        self.agents[index].as_mut().is_none_or(|agent| !agent.is_alive())
    }

    /// Waits until a host's node runs, and returns its pid from /proc.
    pub(crate) fn node_pid(&self, number: u8) -> Result<i32> {
        wait::until_blocking(Duration::from_secs(20), "its node runs", || {
            self.running_node(number)?.context("the host runs no node")
        })
    }

    /// The pid of a host's node, if it runs now.
    pub(crate) fn running_node(&self, number: u8) -> Result<Option<i32>> {
        let dir = [self.data_dir_on_host(number)];
        let mut found = crate::harness::manager::processes_of(&dir)?;
        if self.production.is_some() {
            // The nodes of other tests have the same paths.
            let own = self.network.processes(number)?;
            found.retain(|(pid, _)| own.contains(pid));
        }
        let node = found
            .into_iter()
            .find(|(_, line)| line.contains("etcd-node") || line.trim_end().ends_with("/etcd"));
        Ok(node.map(|(pid, _)| pid))
    }

    /// Waits until all agents are running.
    ///
    /// # Errors
    /// If one has exited.
    pub(crate) fn all_alive(&mut self) -> Result<()> {
        wait::until_blocking(Duration::from_secs(5), "all agents run", || {
            let dead: Vec<u8> =
                self.all.clone().into_iter().filter(|host| self.is_dead(*host)).collect();
            if dead.is_empty() { Ok(()) } else { Err(anyhow!("{dead:?}")) }
        })
    }

    /// The environment of a host's agent.
    pub(super) fn environment_of(&self, number: u8) -> Result<Vec<(String, String)>> {
        let library = preload_library()?;
        let text = |path: PathBuf| path.display().to_string();
        if let Some((_, ahead)) = self.wrong_clock.filter(|(host, _)| *host == number) {
            return Ok(vec![
                ("LD_PRELOAD".to_owned(), text(library)),
                (lossy::CLOCK_AHEAD.to_owned(), ahead.to_string()),
            ]);
        }
        if self.agents_have != AgentsHave::KillSwitch {
            return Ok(Vec::new());
        }
        // The notes hold hard links, so they must be on the same mount as the journal.
        let notes = format!("{STATE_ROOT}/unsynced");
        UndoLog::new(self.state_dir(number).join("control"), self.file(number, &notes))
            .prepare()?;
        // The host sees its home directory at this path.
        let home = self.root.path().canonicalize()?;
        Ok(vec![
            ("LD_PRELOAD".to_owned(), text(library)),
            (lossy::ROOT.to_owned(), format!("{STATE_ROOT}/agent/control")),
            (lossy::NOTES.to_owned(), notes),
            (lossy::KILL_ORDER.to_owned(), text(home.join(KILL_REQUEST))),
        ])
    }
}
