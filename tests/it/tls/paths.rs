//! The `pki` commands find the cluster's CA, and issue certificates for every kind of holder.

use std::time::Duration;

use anyhow::{Result, ensure};
use base::{Clock, SystemClock};
use disk::RealDisk;
use tls::authority::{self, Authority, Purpose, Request};

use crate::harness::manager::Managed;

#[test]
fn commands_find_the_one_ca_without_options() -> Result<()> {
    let managed = Managed::new(1, "[tls]\nmode = \"managed\"\ndir = \"elsewhere\"\n")?;
    managed.ended(&["pki", "show"], 1)?;
    managed.ended(&["pki", "issue", "ann", "--for", "operator"], 5)?;
    managed.ended(&["pki", "init", "--file", "cluster.toml"], 0)?;
    managed.ended(&["pki", "init"], 0)?;
    managed.ended(&["pki", "issue", "ann", "--for", "operator"], 0)?;
    managed.ended(&["pki", "issue", "10.0.0.9", "--file", "cluster.toml"], 0)?;
    managed.ended(&["pki", "issue", "web", "--for", "client", "--no-common-name"], 0)?;
    managed.ended(&["pki", "issue", "web", "--for", "client"], 5)?;
    managed.ended(&["pki", "show"], 0)?;
    ensure!(!managed.root().join("pki").exists(), "a second PKI directory was created");
    let web = authority::inspect(&managed.root().join("elsewhere/people/web/client.pem"))?;
    ensure!(web[0].common_name.is_empty(), "{web:?}");
    // A host has certificates, but not their CA.
    std::fs::create_dir_all(managed.root().join("on-host/hosts/10.0.0.9"))?;
    managed.ended(&["pki", "init", "--dir", "on-host"], 5).map(drop)
}

#[test]
fn a_declared_user_without_a_directory_is_not_taken_for_a_host() -> Result<()> {
    let user = "[[user]]\nname = \"web\"\nlogin = \"password\"\n";
    let managed = Managed::new(1, &format!("[tls]\nmode = \"managed\"\nrenew = true\n{user}"))?;
    managed.ended(&["pki", "init", "--file", "cluster.toml"], 0)?;
    managed.ended(&["pki", "issue", "web", "--renew"], 5)?;
    ensure!(!managed.root().join("pki/hosts/web").exists(), "web got an issuer");
    managed.ended(&["pki", "issue", "wbe", "--renew"], 5)?;
    ensure!(!managed.root().join("pki/hosts/wbe").exists(), "a typo got an issuer");
    managed.ended(&["pki", "issue", "web", "--renew", "--for", "client"], 0)?;
    let web = authority::inspect(&managed.root().join("pki/people/web/client.pem"))?;
    ensure!(web[0].common_name.is_empty(), "{web:?}");
    Ok(())
}

#[test]
fn the_offline_phases_replace_a_local_issuer() -> Result<()> {
    let managed = Managed::new(1, "[tls]\nmode = \"managed\"\nrenew = true\n")?;
    managed.ended(&["pki", "init", "--file", "cluster.toml"], 0)?;
    let issuer = || authority::inspect(&managed.root().join("pki/hosts/127.0.0.1/issuer.pem"));
    let before = issuer()?.remove(0);
    for phase in ["trust", "reissue", "drop"] {
        managed.ended(&["pki", "rotate", phase, "--distributed"], 0)?;
    }
    let after = issuer()?.remove(0);
    ensure!(after.issuer != before.issuer && after.serial != before.serial, "{after:?}");
    // An enrolled host has no directory here, so the phases would cut it off.
    let issuers = managed.root().join("pki/issuers");
    std::fs::copy(issuers.join("127.0.0.1.pem"), issuers.join("10.0.0.9.pem"))?;
    managed.ended(&["pki", "rotate", "trust"], 5).map(drop)
}

#[test]
fn any_command_renews_the_certificate_of_a_context_whose_ca_is_here() -> Result<()> {
    let managed = Managed::new(1, "")?;
    managed.ended(&["pki", "init"], 0)?;
    managed.ended(&["pki", "issue", "ann", "--for", "operator"], 0)?;
    let (pki, lifetime) = (managed.root().join("pki"), Duration::from_secs(365 * 24 * 3600));
    let [file, key] =
        ["client.pem", "client-key.pem"].map(|name| pki.join("people/ann").join(name));
    let purpose = Purpose::Person(tls::Role::Operator);
    let request = Request { common_name: "ann".to_owned(), hosts: Vec::new(), purpose, lifetime };
    let old = Authority::load(&pki.join("ca"))?.issue(&request, SystemClock.wall() - lifetime)?;
    old.save(&RealDisk, &file, &key)?;
    let bundle = pki.join("people/ann/ca.pem");
    let contexts = managed.root().join("contexts.toml");
    let text = format!(
        "version = 1\n[[context]]\nname = \"c\"\nagents = [\"127.0.0.1:1\"]\ncert = {file:?}\n\
         key = {key:?}\ncacert = {bundle:?}\npki = {pki:?}\n"
    );
    disk::replace(&RealDisk, &contexts, text.as_bytes())?;
    let output = managed.run(&["check"])?;
    let days = authority::inspect(&file)?[0].days_left(SystemClock.wall());
    ensure!(output.code == 0 && days > 360, "{days} days left: {output:?}");
    Ok(())
}
