//! Owns the agent's long-running tasks, and tells `run` when one exits or anything panics.
//!
//! Many tasks and threads are started elsewhere and never joined, such as node supervisors. A panic
//! hook covers them too: the agent exits with a failure, and the init system restarts it. A panic
//! in blocking work only fails the operation that awaits it, so it causes a warning instead.

use std::{collections::HashMap, panic, sync::Arc, thread};

use tokio::{
    runtime::Handle,
    sync::{mpsc, watch},
    task::{self, JoinSet},
};

use crate::{
    background::{Periodic, drive},
    cluster::AgentContext,
    error::AgentError,
};

/// The name that the runtime of [`crate::run()`] must give its blocking threads.
pub const BLOCKING_THREAD: &str = "blocking";

type Exit = Result<(), AgentError>;

/// Named tasks, which are aborted when the set is dropped.
pub(crate) struct TaskSet {
    working: JoinSet<Exit>,
    /// Tasks that continue after [`TaskSet::stop_work`].
    lasting: JoinSet<Exit>,
    names: HashMap<task::Id, &'static str>,
    /// The first fatal panic.
    panics: mpsc::Receiver<Panic>,
    blocking_panic: watch::Receiver<Option<String>>,
}

struct Panic {
    task: Option<task::Id>,
    thread: String,
    /// The message and the source location.
    cause: String,
}

impl TaskSet {
    /// Creates an empty set, and installs the panic hook of the process.
    pub(crate) fn new() -> Self {
        let (fatal, panics) = mpsc::channel(1);
        let (warning, blocking_panic) = watch::channel(None);
        let print = panic::take_hook();
        // The hook must not log, because the panicking thread may hold the lock of the log.
        panic::set_hook(Box::new(move |panic| {
            print(panic);
            let thread = thread::current().name().unwrap_or("unnamed").to_owned();
            let cause = panic.to_string().replace('\n', " ");
            if thread == BLOCKING_THREAD {
                warning.send_replace(Some(format!(
                    "a background operation {cause}. This is a bug. Report it, and restart the \
                     agent, which leaves its nodes running"
                )));
            } else {
                drop(fatal.try_send(Panic { task: task::try_id(), thread, cause }));
            }
        }));
        let (working, lasting) = (JoinSet::new(), JoinSet::new());
        Self { working, lasting, names: HashMap::new(), panics, blocking_panic }
    }

    /// Spawns a task whose result ends the agent.
    pub(crate) fn spawn(
        &mut self,
        name: &'static str,
        task: impl Future<Output = Exit> + Send + 'static,
    ) {
        self.spawn_on(name, task, &Handle::current());
    }

    pub(crate) fn spawn_on(
        &mut self,
        name: &'static str,
        task: impl Future<Output = Exit> + Send + 'static,
        runtime: &Handle,
    ) {
        self.names.insert(self.working.spawn_on(task, runtime).id(), name);
    }

    /// Spawns a task that returns only because another has failed, which reports the error.
    pub(crate) fn spawn_endless(
        &mut self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        self.spawn(name, async {
            task.await;
            std::future::pending().await
        });
    }

    /// Spawns a periodic task.
    pub(crate) fn drive<T: Periodic + Default>(&mut self, cluster: &Arc<AgentContext>) {
        self.spawn_endless(T::NAME, drive(T::default(), cluster.clone()));
    }

    /// Like [`TaskSet::spawn`], for a task that also runs while the agent stops its nodes.
    pub(crate) fn spawn_lasting(
        &mut self,
        name: &'static str,
        task: impl Future<Output = Exit> + Send + 'static,
    ) {
        self.names.insert(self.lasting.spawn(task).id(), name);
    }

    /// Subscribes to a warning about the latest panic in blocking work.
    pub(crate) fn blocking_panic(&self) -> watch::Receiver<Option<String>> {
        self.blocking_panic.clone()
    }

    /// Waits until a task of the set exits, or any task or thread of the process panics.
    pub(crate) async fn first_exit(&mut self) -> Exit {
        // A panic comes first, because it causes other tasks to fail.
        let joined = tokio::select! {
            biased;
            Some(panic) = self.panics.recv() => return Err(self.failure(panic)),
            Some(joined) = self.working.join_next() => joined,
            Some(joined) = self.lasting.join_next() => joined,
        };
        joined.unwrap_or_else(|error| {
            let task = format!("task \"{}\"", self.names[&error.id()]);
            Err(AgentError::TaskFailed { task, cause: format!("failed: {error}") })
        })
    }

    /// Aborts all tasks except those of [`TaskSet::spawn_lasting`].
    pub(crate) fn stop_work(&mut self) {
        self.working.abort_all();
    }

    fn failure(&self, Panic { task, thread, cause }: Panic) -> AgentError {
        let task = match task.map(|id| self.names.get(&id)) {
            Some(Some(name)) => format!("task \"{name}\""),
            Some(None) => format!("a task on thread \"{thread}\""),
            None => format!("thread \"{thread}\""),
        };
        AgentError::TaskFailed { task, cause }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::{runtime::Builder, time::timeout};

    use super::*;

    fn fail() {
        panic!("on purpose");
    }

    /// The error of a set with one healthy task, after `start`.
    async fn failure(start: impl FnOnce(&mut TaskSet)) -> String {
        let mut tasks = TaskSet::new();
        tasks.spawn_endless("healthy", async {});
        start(&mut tasks);
        let exit = timeout(Duration::from_secs(30), tasks.first_exit()).await.unwrap();
        exit.unwrap_err().to_string()
    }

    /// The cases share one test, because the hook sees the panics of the whole process.
    #[test]
    fn a_panic_is_a_failure_that_names_the_task_or_in_blocking_work_a_warning() {
        let runtime = Builder::new_current_thread()
            .thread_name(BLOCKING_THREAD)
            .enable_time()
            .build()
            .unwrap();
        let check = |start: fn(&mut TaskSet), name: &str| {
            let error = runtime.block_on(failure(start));
            assert!(error.starts_with(name), "{error}");
            assert!(error.contains("on purpose"), "{error}");
            error
        };
        check(
            |tasks| tasks.spawn_endless("backups", async { fail() }),
            "task \"backups\" panicked",
        );
        check(
            |tasks| {
                tasks.spawn_lasting("socket", async {
                    fail();
                    Ok(())
                });
            },
            "task \"socket\" panicked",
        );
        // This form of panic does not call the hook.
        check(
            |tasks| tasks.spawn("relay", async { panic::resume_unwind(Box::new("on purpose")) }),
            "task \"relay\" failed",
        );
        let detached = check(|_| drop(tokio::spawn(async { fail() })), "a task on thread");
        assert!(detached.contains(file!()), "{detached}");
        check(
            |_| drop(thread::Builder::new().name("control-apply".to_owned()).spawn(fail)),
            "thread \"control-apply\" panicked",
        );

        runtime.block_on(async {
            let mut tasks = TaskSet::new();
            tasks.spawn("caller", async {
                drop(task::spawn_blocking(fail).await);
                Ok(())
            });
            tasks.first_exit().await.unwrap();
            let warning = tasks.blocking_panic().borrow().clone().unwrap();
            assert!(warning.contains("on purpose"), "{warning}");
        });
    }
}
