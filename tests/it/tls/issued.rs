//! `etcd-manager pki` and `[tls] mode = "managed"`: stock etcdctl works with the generated
//! certificates, and the CA is rotated under write load.

use std::{
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use anyhow::ensure;
use parking_lot::Mutex;

use super::{
    rotation::{more, write_on},
    *,
};
use crate::harness::{
    ctl, ctl::Said, manager::Managed, oracle, oracle::Version, phrases, safety::ensure_safety,
};

const MANAGED: &str = "[tls]\nmode = \"managed\"\n";

fn done(managed: &Managed, arguments: &[&str]) -> Result<Said> {
    let output = managed.run(arguments)?;
    ensure!(output.code == 0, "{arguments:?}: {output:?}");
    Ok(output)
}

fn person(managed: &Managed, name: &str) -> (PathBuf, CertificateFiles) {
    let dir = managed.root().join("pki/people").join(name);
    let (certificate, key) = (dir.join("client.pem"), dir.join("client-key.pem"));
    (dir.join("ca.pem"), CertificateFiles { certificate, key })
}

fn etcdctl(managed: &Managed, name: &str, words: &[&str]) -> Result<Said> {
    let (bundle, files) = person(managed, name);
    let shown = [
        format!("--cacert={}", bundle.display()),
        format!("--cert={}", files.certificate.display()),
        format!("--key={}", files.key.display()),
        "--command-timeout=3s".to_owned(),
    ];
    let words: Vec<&str> = shown.iter().map(String::as_str).chain(words.iter().copied()).collect();
    ctl::run(Version::V35, &managed.endpoints().replace("http://", "https://"), &words)
}

#[test]
fn nothing_starts_before_the_certificates_are_good() -> Result<()> {
    let managed = Managed::new(1, MANAGED)?;
    let output = managed.run(&["apply"])?;
    ensure!(output.code == 5 && output.err.contains("hosts/127.0.0.1/server.pem"), "{output:?}");
    done(&managed, &["pki", "init", "--file", "cluster.toml"])?;
    let host = managed.root().join("pki/hosts/127.0.0.1");
    std::fs::copy(host.join("agent-key.pem"), host.join("server-key.pem"))?;
    let output = managed.run(&["apply"])?;
    ensure!(output.code == 5 && output.err.contains("server-key.pem"), "{output:?}");
    let output = managed.run(&["pki", "show", "--file", "cluster.toml"])?;
    ensure!(output.code == 1 && output.out.contains(phrases::access::UNUSABLE), "{output:?}");
    done(&managed, &["pki", "issue", "127.0.0.1", "--renew", "--file", "cluster.toml"])?;
    done(&managed, &["apply"])?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn managed_cluster_rotates_its_ca_under_write_load() -> Result<()> {
    let managed = Managed::new(3, MANAGED)?;
    done(&managed, &["pki", "init", "--file", "cluster.toml"])?;
    for name in ["writer", "old"] {
        done(&managed, &["pki", "issue", name, "--for", "client"])?;
    }
    done(&managed, &["apply"])?;
    let before = managed.status()?;
    assert_eq!(before["converged"], true, "{before}");
    let certificate = &before["members"][0]["certificate"];
    assert_eq!(certificate["days_left"], 364, "{certificate}");
    let (bundle, files) = person(&managed, "writer");
    let kept = managed.root().join("old-pair");
    std::fs::create_dir_all(&kept)?;
    let old = person(&managed, "old").1;
    for file in [&old.certificate, &old.key] {
        std::fs::copy(file, kept.join(file.file_name().context("a name")?))?;
    }
    let (stop, written) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
    let endpoints = managed.endpoints().replace("http://", "https://");
    let urls = endpoints.split(',').map(str::to_owned).collect();
    // The writer uses a copy of its key pair, because only servers must tolerate a half-replaced
    // pair.
    let own = managed.root().join("writer-pair");
    std::fs::create_dir_all(&own)?;
    let copy = |to: &str| -> Result<CertificateFiles> {
        let (certificate, key) = (own.join(format!("{to}.pem")), own.join(format!("{to}.key")));
        std::fs::copy(&files.certificate, &certificate)?;
        std::fs::copy(&files.key, &key)?;
        Ok(CertificateFiles { certificate, key })
    };
    let shown = Arc::new(Mutex::new(copy("first")?));
    let shared = (Arc::clone(&stop), Arc::clone(&written));
    let writing = tokio::spawn(write_on(urls, bundle, Arc::clone(&shown), shared));
    more(&written).await?;
    let early = managed.run(&["pki", "rotate", "reissue", "--distributed"])?;
    ensure!(early.code == 5 && early.err.contains("rotate trust"), "{early:?}");
    done(&managed, &["pki", "rotate", "trust"])?;
    more(&written).await?;
    done(&managed, &["pki", "rotate", "reissue", "--distributed"])?;
    more(&written).await?;
    *shown.lock() = copy("second")?;
    more(&written).await?;
    done(&managed, &["pki", "rotate", "drop", "--distributed"])?;
    more(&written).await?;
    stop.store(true, Ordering::Relaxed);
    writing.await??;
    let output = etcdctl(&managed, "writer", &["get", "k0"])?;
    ensure!(output.code == 0 && output.out.contains("k0"), "{output:?}");
    for file in [&old.certificate, &old.key] {
        std::fs::copy(kept.join(file.file_name().context("a name")?), file)?;
    }
    ensure_safety!(
        etcdctl(&managed, "old", &["get", "k0"])?.code != 0,
        "the old CA is still trusted"
    );
    let after = managed.status()?;
    assert_eq!(after["converged"], true, "{after}");
    for member in 0..3 {
        assert_eq!(before["members"][member]["pid"], after["members"][member]["pid"], "restarted");
    }
    Ok(())
}

/// The certificates also work with stock etcd.
#[test]
fn stock_etcd_runs_with_managed_certificates() -> Result<()> {
    let binary = oracle::tool(Version::V35, "etcd")?;
    let managed = Managed::new(1, &format!("[defaults]\nbinary = {binary:?}\n\n{MANAGED}"))?;
    done(&managed, &["pki", "init", "--file", "cluster.toml"])?;
    done(&managed, &["pki", "issue", "user", "--for", "client"])?;
    done(&managed, &["apply"])?;
    let output = etcdctl(&managed, "user", &["put", "k", "v"])?;
    ensure!(output.code == 0, "{output:?}");
    Ok(())
}

/// With certificate users, only a login attempt reveals that authentication is enabled.
#[test]
fn members_of_3_4_are_not_upgraded_one_by_one_while_certificates_name_users() -> Result<()> {
    let spec = |version| -> Result<String> {
        let binary = oracle::tool(version, "etcd")?;
        Ok(format!("[defaults]\nbinary = {binary:?}\n\n{MANAGED}"))
    };
    let managed = Managed::new(3, &spec(Version::V34)?)?;
    done(&managed, &["pki", "init", "--file", "cluster.toml"])?;
    done(&managed, &["pki", "issue", "root", "--for", "client"])?;
    done(&managed, &["apply"])?;
    let user = ["user", "add", "root", "--no-password"];
    for words in [&user[..], &["user", "grant-role", "root", "root"], &["auth", "enable"]] {
        let output = etcdctl(&managed, "root", words)?;
        ensure!(output.code == 0, "{words:?}: {output:?}");
    }
    managed.write_spec(&spec(Version::V35)?)?;
    let output = managed.run(&["apply"])?;
    ensure!(output.code == 5 && output.err.contains("ctl auth disable"), "{output:?}");
    ensure!(etcdctl(&managed, "root", &["auth", "disable"])?.code == 0, "it is switched off");
    done(&managed, &["apply"])?;
    assert_eq!(managed.status()?["members"][0]["version"], Version::V35.number());
    Ok(())
}

#[test]
#[expect(clippy::disallowed_methods, reason = "simulates an operator's editor")]
fn a_new_ca_turns_on_the_protections_that_the_spec_leaves_open() -> Result<()> {
    let managed = Managed::new(1, "")?;
    let text = std::fs::read_to_string(managed.spec())?;
    std::fs::write(managed.spec(), text + MANAGED)?;
    managed.ended(&["check"], 3)?;
    managed.ended(&["pki", "init"], 0)?;
    managed.ended(&["pki", "issue", "127.0.0.1"], 0)?;
    managed.ended(&["check"], 0)?;
    let variables = managed.ended(&["env", "n1"], 0)?;
    for name in ["ETCD_PEER_CERT_ALLOWED_HOSTNAME", "ETCD_CLIENT_CRL_FILE"] {
        ensure!(variables.contains(name), "{variables}");
    }
    ensure!(managed.root().join("pki/hosts/127.0.0.1/crl.der").exists());
    Ok(())
}
