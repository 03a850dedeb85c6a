//! Changes and faults between the preview of `restore --prefix` and its writes. The command waits at its question on a pseudo-terminal.

use std::{
    fs::{self, File},
    io::Write as _,
    path::PathBuf,
    process::{Child, Command},
};

use anyhow::{Context, Result, ensure};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use serde_json::{Value, json};
use wire::etcdserverpb::{CompactionRequest, DeleteRangeRequest, LeaseRevokeRequest};

use super::{BACKUP, SOON, await_revision, counts, delete_app, grant, keys, put, run, start};
use crate::harness::{
    api::Api,
    manager::{Managed, pids},
    oracle::{self, Kind},
    phrases, wait,
};

/// A restore that has shown its plan.
struct Prompt {
    child: Child,
    terminal: File,
    log: PathBuf,
}

impl Prompt {
    #[expect(clippy::disallowed_methods, reason = "the test runs the program under test")]
    fn open(managed: &Managed, arguments: &str) -> Result<Self> {
        let (terminal, log) = (nix::pty::openpty(None, None)?, managed.root().join("restore.log"));
        let output = File::create(&log)?;
        let child = Command::new(oracle::manager())
            .args(arguments.split(' ').chain(["--output", "json"]))
            .current_dir(managed.root())
            .stdin(terminal.slave)
            .stdout(output.try_clone()?)
            .stderr(output)
            .spawn()?;
        let prompt = Self { child, terminal: terminal.master.into(), log };
        prompt.await_output(phrases::restore::NAME_PROMPT)?;
        Ok(prompt)
    }

    fn await_output(&self, text: &str) -> Result<()> {
        wait::until_blocking(SOON, text, || {
            let output = fs::read_to_string(&self.log)?;
            ensure!(output.contains(text), "{output}");
            anyhow::Ok(())
        })
    }

    fn confirm(&mut self) -> Result<()> {
        Ok(self.terminal.write_all(b"it\n")?)
    }

    /// Returns the final report.
    fn finish(&mut self, code: i32) -> Result<Value> {
        let status =
            wait::until_blocking(SOON, "it exits", || self.child.try_wait()?.context("running"))?;
        let output = fs::read_to_string(&self.log)?;
        ensure!(status.code() == Some(code), "{status}: {output}");
        Ok(serde_json::from_str(output.lines().last().context("a report")?)?)
    }
}

impl Drop for Prompt {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

fn node(managed: &Managed, at: usize) -> Result<Pid> {
    Ok(Pid::from_raw(pids(&managed.status()?)?[at].try_into()?))
}

/// Writes and deletes `/app/0` to `/app/9`. Returns the command that restores them.
async fn lose_ten_keys(managed: &Managed, api: &mut Api, lease_of_last: i64) -> Result<String> {
    for number in 0..10 {
        put(
            api,
            format!("/app/{number}").as_bytes(),
            b"old",
            if number == 9 { lease_of_last } else { 0 },
        )
        .await?;
    }
    let error = delete_app(api).await?;
    await_revision(managed, error)?;
    Ok(format!("restore --prefix /app/ --revision {}", error - 1))
}

async fn concurrent_writers_win(kind: Kind) -> Result<()> {
    let (managed, mut api) = start(kind, 1, BACKUP)?;
    let lease = grant(&mut api).await?;
    let restore = lose_ten_keys(&managed, &mut api, lease).await?;
    for key in ["/app/1", "/app/2", "/app/3"] {
        api.put(key, "changed").await?;
    }
    let mut prompt = Prompt::open(&managed, &format!("{restore} --overwrite"))?;
    api.put("/app/0", "concurrent").await?;
    api.put("/app/2", "concurrent").await?;
    api.kv.delete_range(DeleteRangeRequest { key: "/app/3".into(), ..Default::default() }).await?;
    api.lease.lease_revoke(LeaseRevokeRequest { id: lease }).await?;
    prompt.confirm()?;
    let report = prompt.finish(0)?;
    assert_eq!(
        counts(&report),
        json!({ "created": 5, "overwritten": 1, "conflicts": 3, "lease_expired": 1 })
    );
    assert_eq!(report["conflicts"]["examples"], json!(["/app/0", "/app/2", "/app/3"]));
    let value = |number| if number == 0 || number == 2 { "concurrent" } else { "old" };
    let expected = [0, 1, 2, 4, 5, 6, 7, 8]
        .map(|number| (format!("/app/{number}").into(), (value(number).into(), 0)));
    assert_eq!(keys(&mut api).await?, expected.into());
    Ok(())
}

#[tokio::test]
async fn concurrent_writers_win_and_the_rest_of_the_batch_is_written() -> Result<()> {
    concurrent_writers_win(Kind::Ours).await?;
    concurrent_writers_win(Kind::Real37).await
}

#[tokio::test]
async fn keys_that_no_backup_has_survive_a_compaction_at_the_question() -> Result<()> {
    let managed = Managed::new(1, "[backup]\nto = \"backups\"\ndeltas = false\nverify = false\n")?;
    managed.ended(&["apply"], 0)?;
    await_revision(&managed, 1)?;
    let mut api = Api::with_timeout(&managed.urls()[0], SOON)?;
    let restore = format!("restore --prefix /app/ --revision {}", api.put("/app/a", "old").await?);
    let (expected, revision) = (keys(&mut api).await?, delete_app(&mut api).await?);
    let mut prompt = Prompt::open(&managed, &restore)?;
    prompt.await_output(r#""source":"cluster""#)?;
    api.kv.compact(CompactionRequest { revision, physical: true }).await?;
    prompt.confirm()?;
    prompt.finish(0)?;
    assert_eq!(keys(&mut api).await?, expected);
    let refused = run(&managed, &restore, 2)?;
    let has_backup = refused.contains("--id ");
    ensure!(
        has_backup && refused.contains(&phrases::restore::oldest_readable(revision)),
        "{refused}"
    );
    Ok(())
}

#[tokio::test]
async fn a_restore_continues_on_another_member() -> Result<()> {
    let (managed, mut api) = start(Kind::Ours, 3, BACKUP)?;
    let restore = lose_ten_keys(&managed, &mut api, 0).await?;
    let mut prompt = Prompt::open(&managed, &restore)?;
    run(&managed, "stop n1", 0)?;
    prompt.confirm()?;
    assert_eq!(counts(&prompt.finish(0)?), json!({ "created": 10 }));
    assert_eq!(keys(&mut api).await?.len(), 10);
    Ok(())
}

#[tokio::test]
async fn limits_lowered_after_the_preview_split_batches_and_name_oversized_keys() -> Result<()> {
    let (managed, mut api) = start(Kind::Ours, 1, BACKUP)?;
    put(&mut api, b"/app/5-large", &[0; 20_000], 0).await?;
    let restore = lose_ten_keys(&managed, &mut api, 0).await?;
    let mut prompt = Prompt::open(&managed, &restore)?;
    let binary = oracle::server(Kind::Ours)?;
    let flags = "[defaults.flags]\nmax-txn-ops = 3\nmax-request-bytes = 8192\n";
    managed
        .write_spec(&format!("[defaults]\nbinary = \"{}\"\n{flags}{BACKUP}", binary.display()))?;
    run(&managed, "apply", 0)?;
    prompt.confirm()?;
    let report = prompt.finish(1)?;
    assert_eq!(counts(&report), json!({ "created": 10, "too_large": 1 }));
    assert_eq!(report["too_large"]["examples"], json!(["/app/5-large"]));
    Ok(())
}

#[tokio::test]
async fn an_unanswered_batch_is_reported_as_unconfirmed_and_a_rerun_completes_it() -> Result<()> {
    let (managed, mut api) =
        start(Kind::Ours, 1, &format!("[defaults.flags]\nmax-txn-ops = 4\n{BACKUP}"))?;
    let restore = lose_ten_keys(&managed, &mut api, 0).await?;
    let (node, mut prompt) = (node(&managed, 0)?, Prompt::open(&managed, &restore)?);
    kill(node, Signal::SIGSTOP)?;
    prompt.confirm()?;
    prompt.await_output("Writing")?;
    kill(Pid::from_raw(prompt.child.id().try_into()?), Signal::SIGINT)?;
    let report = prompt.finish(6);
    kill(node, Signal::SIGCONT)?;
    let report = report?;
    assert_eq!((counts(&report), &report["remaining"]), (json!({ "unknown": 4 }), &json!(6)));
    run(&managed, &format!("{restore} --confirm it"), 0)?;
    assert_eq!(keys(&mut api).await?.len(), 10);
    Ok(())
}
