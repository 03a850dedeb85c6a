//! Checks that programs using the Python, Node.js and Rust client libraries get the same results
//! from etcd-node and stock etcd 3.5.

use std::{path::PathBuf, process::Command};

use anyhow::{Context, Result, ensure};

use crate::harness::{
    cluster::Cluster,
    oracle::{self, Kind},
    reference,
};

/// Timeout of one program, in seconds.
const WALK_MAX: &str = "100";

/// A program in `tests/it/node/clients`, by language.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Program {
    Python(&'static str),
    Node(&'static str),
    Java(&'static str),
    Rust,
}

impl Program {
    #[expect(clippy::disallowed_methods, reason = "the tests run programs that use the server")]
    pub(crate) fn command(self) -> Result<Command> {
        let here = PathBuf::from(env!("CARGO_MANIFEST_DIR"));
        let script = |name: &str| here.join("tests/it/node/clients").join(name);
        let mut command = Command::new("timeout");
        command.arg(WALK_MAX);
        match self {
            Self::Python(name) => command
                .arg("python3")
                .arg(script(name))
                .env("PYTHONPATH", oracle::clients("python")?)
                .env("PYTHONDONTWRITEBYTECODE", "1")
                // An older client's generated code needs this with a newer protobuf.
                .env("PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION", "python"),
            Self::Node(name) => command
                .arg("node")
                .arg(script(name))
                .env("NODE_PATH", oracle::clients("node")?.join("node_modules")),
            Self::Java(name) => {
                oracle::clients("java")?;
                command.arg("java").arg(script(name))
            }
            Self::Rust => command.arg(oracle::clients("rust")?.join("debug/etcd-client-walk")),
        };
        Ok(command)
    }

    /// Runs the program against a server, and returns its output lines.
    fn says(self, url: &str, further: &[&str]) -> Result<Vec<String>> {
        let mut command = self.command()?;
        command.arg(url.trim_start_matches("http://")).args(further);
        let output = command.output().context("run a client program")?;
        let [out, err] =
            [output.stdout, output.stderr].map(|it| String::from_utf8_lossy(&it).into_owned());
        ensure!(output.status.success(), "{self:?}: {}\n{out}{err}", output.status);
        Ok(out.lines().map(str::to_owned).collect())
    }
}

/// Checks that the program prints the same lines for both servers, and at least `count` of them.
/// Each cluster has one member, so that the numbers match.
async fn sees_no_difference(program: Program, further: &[&str], count: usize) -> Result<()> {
    sees_no_difference_with(&[], program, further, count).await
}

/// Like [`sees_no_difference`], with `flags` for both servers.
async fn sees_no_difference_with(
    flags: &[&str],
    program: Program,
    further: &[&str],
    count: usize,
) -> Result<()> {
    let ours = Cluster::start(Kind::Ours, 1, flags).await?;
    let real = Cluster::start(reference::kind(), 1, flags).await?;
    let expected = program.says(&real.nodes[0].url(), further)?;
    ensure!(expected.len() >= count, "the program printed too few lines: {expected:#?}");
    let seen = program.says(&ours.nodes[0].url(), further)?;
    for (ours, real) in seen.iter().zip(&expected) {
        assert_eq!(ours, real);
    }
    assert_eq!(seen.len(), expected.len());
    Ok(())
}

#[tokio::test]
async fn pythons_etcd3_sees_no_difference() -> Result<()> {
    sees_no_difference(Program::Python("etcd3_sync.py"), &[], 35).await
}

#[tokio::test]
async fn pythons_aetcd_with_many_calls_at_once_sees_no_difference() -> Result<()> {
    sees_no_difference(Program::Python("aetcd_async.py"), &[], 15).await
}

#[tokio::test]
async fn pythons_etcd3gw_sees_no_difference_in_json() -> Result<()> {
    sees_no_difference(Program::Python("gateway.py"), &["v3"], 25).await
}

#[tokio::test]
async fn python_etcd_sees_no_difference_in_api_v2() -> Result<()> {
    sees_no_difference_with(&["--enable-v2=true"], Program::Python("python_etcd.py"), &[], 30).await
}

#[tokio::test]
async fn nodes_etcd3_sees_no_difference() -> Result<()> {
    sees_no_difference(Program::Node("etcd3_node.cjs"), &[], 17).await
}

#[tokio::test]
async fn the_rust_client_sees_no_difference() -> Result<()> {
    sees_no_difference(Program::Rust, &[], 30).await
}
