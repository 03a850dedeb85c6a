//! The output of `etcd-manager endpoints` works in a shell, with both etcdctl versions.

use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::harness::{
    manager::Managed,
    oracle::{self, Version},
};

#[test]
fn etcdctl_connects_with_the_exported_endpoints() -> Result<()> {
    let managed = Managed::new(3, "")?;
    ensure!(managed.run(&["apply"])?.code == 0);
    for version in Version::ALL {
        let script = format!(
            "ETCDCTL_CACERT=/no/such/file; export ETCDCTL_CACERT; eval \"$('{}' endpoints)\" && '{}' endpoint health && '{}' member list",
            oracle::manager().display(),
            oracle::tool(version, "etcdctl")?.display(),
            oracle::tool(version, "etcdctl")?.display(),
        );
        #[expect(clippy::disallowed_methods, reason = "the tests run the program under test")]
        let output = Command::new("sh")
            .args(["-c", &script])
            .current_dir(managed.root())
            .output()
            .context("run sh")?;
        let printed = String::from_utf8_lossy(&output.stdout).into_owned();
        ensure!(output.status.success(), "{version:?}: {output:?}");
        assert_eq!(printed.lines().filter(|line| line.contains("started")).count(), 3, "{printed}");
    }
    let plain = managed.run(&["endpoints", "--output", "plain"])?;
    assert_eq!(plain.out.trim_end(), managed.endpoints());
    let json: serde_json::Value =
        serde_json::from_str(&managed.run(&["endpoints", "--output", "json"])?.out)?;
    assert_eq!(json["ETCDCTL_ENDPOINTS"], managed.endpoints());
    let bad = managed.run(&["endpoints", "--output", "toml"])?;
    ensure!(bad.code == 2 && bad.err.contains("shell"), "{bad:?}");
    let missing = managed.run(&["endpoints", "nowhere.toml"])?;
    ensure!(missing.code == 3 && missing.out.is_empty(), "{missing:?}");

    ensure!(plain.err.is_empty(), "{plain:?}");
    let (file, url) = (managed.root().join("cluster.toml"), &managed.urls()[2]);
    let port = url.rsplit(':').next().context("a port")?;
    #[expect(clippy::disallowed_methods, reason = "simulates an outdated file")]
    std::fs::write(&file, std::fs::read_to_string(&file)?.replace(port, "1"))?;
    let stale = managed.run(&["endpoints", "--output", "plain"])?;
    ensure!(stale.code == 0 && !stale.out.contains(url) && stale.err.contains(url), "{stale:?}");
    managed.ended(&["spec", "--write"], 0)?;
    assert_eq!(managed.run(&["endpoints", "--output", "plain"])?.out, plain.out);
    ensure!(std::fs::read_to_string(managed.root().join(".gitignore"))?.contains(".toml.bak"));
    Ok(())
}
