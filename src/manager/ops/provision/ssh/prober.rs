//! Starts the `probe` command on a host and exchanges requests with it.

use std::{io, time::Duration};

use base::Clock;
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Split},
    process::{Child, ChildStdout},
    time::timeout,
};

use super::{
    install::STAGE,
    probe::{PREFIX, ProbeRequest, ProbeResponse},
    programs::Program,
    shell::{COPY_MAX, Shell, SshError, frame},
};

const ANSWER_MAX: Duration = Duration::from_secs(30);
const EXIT_MAX: Duration = Duration::from_secs(10);
/// Runs the installed program.
const INSTALLED: &str = r#"exec "$1/etcd-manager" probe"#;
/// Runs a temporary copy. It is placed in the programs' directory, since /tmp may be `noexec`.
const COPIED: &str = r#"receive etcd-manager "$2" "$3"; "$stage/etcd-manager" probe"#;

/// A running probe. Dropping this closes its connection, which stops it.
pub(super) struct Prober {
    shell: Shell,
    child: Option<Child>,
    lines: Split<BufReader<ChildStdout>>,
    /// The output other than answers, which may explain a failure.
    skipped: Vec<u8>,
}

impl Prober {
    /// Starts the program installed in `dir`, or a temporary copy of `copy`.
    pub(super) async fn start(
        shell: &Shell,
        dir: &str,
        copy: Option<&Program>,
    ) -> Result<Self, SshError> {
        let mut child = Box::pin(shell.spawn()).await?;
        let stdout = child.stdout.take();
        let stdout = stdout.ok_or_else(|| SshError::Spawn(io::ErrorKind::BrokenPipe.into()))?;
        let lines = BufReader::new(stdout).split(b'\n');
        let mut prober =
            Self { shell: shell.clone(), child: Some(child), lines, skipped: Vec::new() };
        let framed = match copy {
            None => frame(INSTALLED, &[dir]),
            Some(Program { bytes, sha256 }) => {
                frame(&format!("{STAGE}\n{COPIED}"), &[dir, &bytes.len().to_string(), sha256])
            }
        };
        let bytes = copy.map_or_default(|program| program.bytes.as_slice());
        prober.exchange(&[framed.as_bytes(), bytes], COPY_MAX).await?;
        Ok(prober)
    }

    pub(super) async fn ask(&mut self, request: &ProbeRequest) -> Result<ProbeResponse, SshError> {
        self.ask_within(request, ANSWER_MAX).await
    }

    pub(super) async fn ask_within(
        &mut self,
        request: &ProbeRequest,
        limit: Duration,
    ) -> Result<ProbeResponse, SshError> {
        let line = serde_json::to_vec(request).map_err(|error| SshError::Script(error.to_string()));
        self.exchange(&[&line?, b"\n"], limit).await
    }

    /// The smallest offset of the host's clock from this machine's that fits a round trip, in
    /// milliseconds. Positive if the host is ahead.
    pub(super) async fn clock_ahead_ms(&mut self, clock: &dyn Clock) -> Result<i64, SshError> {
        let signed = |ms: u64| i64::try_from(ms).unwrap_or(i64::MAX);
        let before = signed(base::unix_ms(clock.wall()));
        let there = signed(self.ask(&ProbeRequest::default()).await?.unix_ms);
        let after = signed(base::unix_ms(clock.wall()));
        Ok(there - there.clamp(before, after.max(before)))
    }

    async fn exchange(
        &mut self,
        parts: &[&[u8]],
        limit: Duration,
    ) -> Result<ProbeResponse, SshError> {
        let exchange = async {
            let stdin = self.child.as_mut()?.stdin.as_mut()?;
            for part in parts {
                // If sending fails, the remaining output gives the cause.
                drop(stdin.write_all(part).await);
            }
            loop {
                let line = self.lines.next_segment().await.ok()??;
                if let Some(json) = line.strip_prefix(PREFIX.as_bytes()) {
                    return serde_json::from_slice(json).ok();
                }
                self.skipped.extend(line.into_iter().chain(*b"\n"));
            }
        };
        match timeout(limit, exchange).await {
            Ok(Some(answer)) => Ok(answer),
            Ok(None) => Err(self.stop().await.unwrap_or(SshError::Timeout(EXIT_MAX))),
            Err(_elapsed) => Err(SshError::Timeout(limit)),
        }
    }

    /// Waits until the probe has released its ports and removed its copy. Returns the error to
    /// report if the exit was unexpected.
    pub(super) async fn stop(&mut self) -> Option<SshError> {
        let mut child = self.child.take()?;
        drop(child.stdin.take());
        let mut output = timeout(EXIT_MAX, child.wait_with_output()).await.ok()?.ok()?;
        output.stdout = std::mem::take(&mut self.skipped);
        Some(self.shell.explain(&output))
    }
}
