//! The spec in git, and a second workstation that has a clone, a context and the offline key.

use anyhow::{Result, ensure};

use super::{
    APPLY, THREE,
    backups::{NAS, NO_BALLAST},
    site::Site,
};
use crate::harness::{hosts::OPERATOR, mount::SmallDisk};

pub(super) const ANN: &str = "cd ann && export HOME=$PWD/../ann-home";
pub(super) const KEY: &str = "--offline-key ../offline.key";

#[test]
fn git_adds_only_the_spec_and_doctor_finds_a_tracked_key() -> Result<()> {
    let site = Site::new(1)?;
    let run = |script: &str| site.expect(0, OPERATOR, script);
    run("printf '*.log' >.gitignore && touch a.log")?;
    run("etcd-manager init prod 10.0.34.15 --auth --backup-to /mnt/nas")?;
    run("etcd-manager backup keygen 'spare [1]'")?;
    run("git init -q && cp offline.key copy.key && touch s3.env")?;
    run(
        "! etcd-manager backup verify --from $PWD/none --offline-key copy.key --credentials-file s3.env",
    )?;
    run(
        "echo hush >login && ! etcd-manager status --endpoints http://127.0.0.1:1 --user u --password-file login",
    )?;
    let added = run("git add -A && git ls-files")?.out;
    ensure!(added.lines().eq([".gitignore", "cluster.toml"]), "{added}");
    let report =
        site.run(OPERATOR, "git add -f offline.key && etcd-manager doctor --output json")?;
    ensure!(report.out.contains("offline.key") && !report.out.contains("ca-key"), "{report:?}");
    Ok(())
}

/// Creates the cluster, and the workstation of the operator `ann`.
fn set_up(site: &Site) -> Result<()> {
    let run = |script: &str| site.expect(0, OPERATOR, script);
    run(&format!("etcd-manager init prod {THREE} --auth --backup-to {NAS} && {NO_BALLAST}"))?;
    for host in 15..=17 {
        site.join(0, host)?;
    }
    run(&format!("{APPLY} && etcd-manager backup create"))?;
    run("etcd-manager pki issue ann --for operator && etcd-manager pki issue bob --for operator")?;
    run("mkdir ann && cp cluster.toml ann && cp -r pki/people/ann ann-home")?;
    let files = "--cert ~/client.pem --key ~/client-key.pem --cacert ~/ca.pem";
    run(&format!("{ANN} && etcd-manager context add --agent 10.0.34.15 {files}")).map(drop)
}

#[test]
fn soak_a_colleague_rotates_the_ca_from_memory_under_her_own_name() -> Result<()> {
    let site = Site::new(3)?;
    let _nas = SmallDisk::mount(&site.root.join("work/nas"), "4g")?;
    let run = |code, script: &str| site.expect(code, OPERATOR, script);
    let ann = |code, script: &str| run(code, &format!("{ANN} && {script}"));
    set_up(&site)?;
    ann(0, &format!("etcd-manager context add {KEY} && etcd-manager backup diff"))?;
    ann(0, &format!("etcd-manager backup setup {NAS} --dry-run"))?;
    ann(0, "cp ~/client.pem old.pem && etcd-manager pki issue ann --for operator --renew")?;
    ann(1, "cmp ~/client.pem old.pem")?;
    ann(6, "etcd-manager pki rotate")?;
    // The first workstation, which lacks the new CA, must not start a rotation of its own.
    run(5, "etcd-manager pki rotate")?;
    ann(0, "etcd-manager status")?;
    // Another clone continues with the stored CA alone.
    ann(0, "mv pki ../ann-pki && etcd-manager pki revoke bob")?;
    ann(0, "etcd-manager pki issue admin --for operator --renew")?;
    ann(0, "etcd-manager pki rotate --distributed && etcd-manager status")?;
    ann(0, "test -z \"$(find . ../ann-pki -name 'ca-key*')\"")?;
    let events = ann(0, "etcd-manager events")?.out;
    let mut issuers = events.lines().rev().filter(|it| it.contains("issuer"));
    ensure!(issuers.next().is_some_and(|it| it.contains("CN=ann")), "{events}");

    // The first workstation gets its new files, and its outdated CA is archived.
    run(0, "cp ann/pki/people/admin/*.pem pki/people/admin")?;
    run(0, "etcd-manager pki issue web --for client --offline-key offline.key")?;
    run(0, "! test -e pki/ca/ca-key.pem && cmp pki/people/web/ca.pem ann-home/ca.pem")?;

    // Without a usable certificate, she has the last copy of the stored CA, and then the backups.
    let lock_out = "cp old.pem ~/client.pem && ! etcd-manager status";
    let renew = "etcd-manager pki issue ann --for operator --renew";
    ann(0, &format!("{lock_out} && {renew} && etcd-manager status"))?;
    let advice = ann(4, &format!("{lock_out} && mv pki ../ann-pki-2 && {renew} {KEY}"))?.err;
    ann(0, &format!("{} && etcd-manager status", advice.lines().last().unwrap_or_default()))?;
    ann(0, "! test -e pki/ca/ca-key.pem && ! test -e pki/people/admin").map(drop)
}

#[test]
fn soak_a_colleague_works_with_the_offline_key_until_the_keys_are_replaced() -> Result<()> {
    let site = Site::new(3)?;
    let _nas = SmallDisk::mount(&site.root.join("work/nas"), "4g")?;
    let run = |code, script: &str| site.expect(code, OPERATOR, script);
    let ann = |code, script: &str| run(code, &format!("{ANN} && {script}"));
    set_up(&site)?;
    ann(0, &format!("etcd-manager plan && {APPLY} && ! test -e pki"))?;
    ann(5, "etcd-manager token n3 --offline-key ../pki/host-files/etc/etcd-manager/*.key")?;

    site.reinstall(17)?;
    ann(0, &format!("etcd-manager token 10.0.34.17 {KEY}"))?;
    site.expect(0, 17, "etcd-manager join <ann/pki/tokens/10.0.34.17.token")?;
    ann(0, &format!("{APPLY} {KEY}"))?;
    site.await_healthy(3)?;
    site.expect(0, 17, "cmp /etc/etcd-manager/*.key pki/host-files/etc/etcd-manager/*.key")?;
    ann(0, &format!("etcd-manager user add shop --prefix /shop/ {KEY} && cp cluster.toml .."))?;
    ann(0, "etcd-manager endpoints --client shop | grep ann/pki/people/shop/client.pem")?;
    ann(5, "etcd-manager pki issue shop --for client --renew")?;
    ann(0, &format!("etcd-manager pki issue shop --for client --renew {KEY}"))?;
    let demoted = ann(0, &format!("etcd-manager pki issue bob --for reader {KEY}"))?;
    ensure!(demoted.err.contains("etcd-manager pki revoke bob"), "{demoted:?}");
    ann(0, &format!("etcd-manager pki revoke bob {KEY}"))?;
    ann(5, &format!("etcd-manager pki revoke ann {KEY}"))?;
    ann(5, "etcd-manager pki rotate")?;
    ann(1, "grep -r -e AGE-SECRET -e \"$(sed -n 3p ../pki/ca/ca-key.pem)\" . ~")?;

    run(0, &format!("{APPLY} && diff -r pki/issuers ann/pki/issuers"))?;
    let shown = run(0, "etcd-manager pki show")?.out;
    ensure!(shown.lines().filter(|it| it.starts_with("shop ")).count() == 2, "{shown}");
    let revoked = run(0, "etcd-manager pki revoke shop")?;
    ensure!(revoked.out.lines().count() == 2 && !revoked.err.contains("unrecorded"), "{revoked:?}");
    run(0, &format!("{APPLY} --offline-key offline.key"))?;
    let replace = "sed -i \"s/age1[a-z0-9]*/$(etcd-manager backup keygen new.key)/\" cluster.toml";
    run(0, &format!("{replace} && {APPLY} --yes"))?;
    let stale = ann(0, "etcd-manager pki issue web --for client --offline-key ../new.key")?;
    ensure!(stale.err.contains("git pull"), "{stale:?}");
    run(0, "etcd-manager pki revoke web && etcd-manager pki revoke ann")?;
    run(6, "etcd-manager pki rotate")?;
    run(0, "! test -e pki/people/bob && etcd-manager pki rotate --distributed")?;
    run(0, "etcd-manager backup keygen hosts.key")?;
    for host in 15..=17 {
        site.expect(0, host, "tee -a /etc/etcd-manager/*.key <hosts.key")?;
    }
    run(0, &format!("tee -a pki/host-files/etc/etcd-manager/*.key <hosts.key && {APPLY}"))?;
    let verify = format!("etcd-manager backup verify --from {NAS} --offline-key");
    run(0, &format!("etcd-manager backup create && {verify} new.key && ! {verify} offline.key"))?;
    run(5, "etcd-manager pki show --offline-key offline.key")?;
    ann(0, "! etcd-manager status").map(drop)
}
