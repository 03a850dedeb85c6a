//! Traefik and APISIX's client through a rolling restart, with the commands and settings of
//! docs/applications/tested.md. The Patroni and Kubernetes tests also use that page.

use std::{fs, path::Path, process::Command, time::Duration};

use anyhow::{Context, Result, ensure};
use tempfile::TempDir;

use crate::{
    harness::{
        child::Process,
        hosts::{Hosts, OPERATOR, Profile, joined},
        oracle::Kind,
        wait::until_blocking,
    },
    packaging::manual::blocks,
};

const ROOT: &str = env!("CARGO_MANIFEST_DIR");
const PAGE: &str = include_str!("../../../docs/applications/tested.md");
const WAIT_MAX: Duration = Duration::from_secs(120);
/// The longest time between two logins of lua-resty-etcd.
const LOGIN_INTERVAL_MAX: Duration = Duration::from_secs(240);
/// etcd's error for a token that it has forgotten.
const INVALID_TOKEN: &str = "invalid auth token";
/// Traefik contacts only etcd, and answers its routes itself. The port is in the test's namespace.
const TRAEFIK_SERVER: &str = "global: {checkNewVersion: false, sendAnonymousUsage: false}\n\
    entryPoints: {web: {address: '127.0.0.1:8000'}}\n\
    ping: {manualRouting: true}\n";

/// Runs the table's command for a user, with further options.
pub(super) fn add_user(hosts: &Hosts, user: &str, options: &[&str]) -> Result<()> {
    let start = format!("etcd-manager user add {user} ");
    let command = PAGE.split('`').find(|code| code.starts_with(&start));
    let command = command.with_context(|| format!("the table lacks {user}"))?;
    let arguments: Vec<&str> = command.split(' ').skip(1).chain(options.iter().copied()).collect();
    hosts.succeed(&arguments).map(drop)
}

/// The settings in a section of the page, with the test's addresses and the user's credentials.
pub(super) fn client_settings(hosts: &Hosts, title: &str, user: &str) -> Result<String> {
    let (_, rest) = PAGE.split_once(&format!("\n## {title}\n")).context(title.to_owned())?;
    let mut text = blocks(rest.split("\n## ").next().unwrap_or_default(), "yaml");
    for (documented, host) in [(1, 15), (2, 16), (3, 17)] {
        text = text.replace(&format!("10.0.0.{documented}"), &hosts.host(host));
    }
    let dir = hosts.person(user);
    if text.contains("PASSWORD") {
        text = text.replace("PASSWORD", fs::read_to_string(dir.join("password"))?.trim_end());
    }
    Ok(text.replace(&format!("/etc/{user}/etcd"), &dir.display().to_string()))
}

/// Fetches an application, and creates a cluster that has its user.
#[expect(clippy::disallowed_methods, reason = "runs the script that fetches the application")]
fn cluster_for(name: &str, server: Kind) -> Result<Hosts> {
    let output = Command::new(format!("{ROOT}/scripts/fetch/{name}")).output()?;
    ensure!(output.status.success(), "scripts/fetch/{name}: {output:?}");
    let hosts = Hosts::initialized_with(Profile::of(server), &["--auth"])?;
    hosts.apply()?;
    add_user(&hosts, name, &[])?;
    Ok(hosts)
}

/// A program that runs in the workstation's network, in a directory with the file `settings.yml`.
struct Application {
    process: Process,
    _dir: TempDir,
}

impl Application {
    #[expect(clippy::disallowed_methods, reason = "simulates an administrator's editor")]
    fn start(hosts: &Hosts, program: &str, options: &[&str], settings: &str) -> Result<Self> {
        let dir = tempfile::tempdir()?;
        fs::write(dir.path().join("settings.yml"), settings)?;
        let mut arguments =
            vec![format!("--chdir={}", dir.path().display()), format!("{ROOT}/{program}")];
        arguments.extend(options.iter().map(|&option| option.to_owned()));
        let log = dir.path().join("log");
        let start = move || Process::start(Path::new("env"), &arguments, &[], &log);
        Ok(Self { process: joined(hosts.network.on(OPERATOR, start))?, _dir: dir })
    }

    fn await_log(&self, text: &str, limit: Duration) -> Result<()> {
        until_blocking(limit, &format!("the log has {text:?}"), || {
            ensure!(self.process.log().contains(text), "{}", self.process.log_tail());
            anyhow::Ok(())
        })
    }
}

fn traefik_follows_its_routes(server: Kind) -> Result<()> {
    let hosts = cluster_for("traefik", server)?;
    let put = |key: &str, value: &str| {
        hosts.succeed(&["ctl", "put", &format!("traefik/http/routers/test/{key}"), value])
    };
    put("service", "ping@internal")?;
    put("rule", "Path(`/first`)")?;
    let settings = client_settings(&hosts, "Traefik", "traefik")? + TRAEFIK_SERVER;
    let program = ".cache/traefik/conda/bin/traefik";
    let traefik = Application::start(&hosts, program, &["--configFile=settings.yml"], &settings)?;
    let answers = |path: &str, status: u16| {
        let curl = "curl -s -m 20 --noproxy '*' -o /dev/null -w '%{http_code}'";
        let script = format!("{curl} http://127.0.0.1:8000{path}");
        let output = joined(hosts.network.on(OPERATOR, move || shell(&script)))?;
        ensure!(output == status.to_string(), "{path}: {output}\n{}", traefik.process.log_tail());
        anyhow::Ok(())
    };
    until_blocking(WAIT_MAX, "Traefik has read the route", || answers("/first", 200))?;
    put("rule", "Path(`/before`)")?;
    until_blocking(WAIT_MAX, "Traefik watches the route", || answers("/before", 200))?;

    hosts.succeed(&["restart", "--all"])?;
    answers("/before", 200)?;
    put("rule", "Path(`/after`)")?;
    until_blocking(WAIT_MAX, "Traefik still watches the route", || answers("/after", 200))?;
    answers("/before", 404)
}

#[expect(clippy::disallowed_methods, reason = "runs a client of the application")]
fn shell(script: &str) -> Result<String> {
    Ok(String::from_utf8(Command::new("sh").args(["-c", script]).output()?.stdout)?)
}

#[test]
fn soak_traefik_follows_its_routes_through_a_rolling_restart() -> Result<()> {
    traefik_follows_its_routes(Kind::Ours)
}

#[test]
fn soak_traefik_follows_its_routes_on_stock_etcd() -> Result<()> {
    traefik_follows_its_routes(Kind::Real37)
}

fn start_apisix_client(hosts: &Hosts) -> Result<Application> {
    let settings = client_settings(hosts, "APISIX", "apisix")?;
    Application::start(hosts, "tests/it/multi_host/applications/apisix.sh", &[], &settings)
}

/// Changes a route, which APISIX's client must both read and receive from its watch.
fn deliver(hosts: &Hosts, client: &Application, value: &str, limit: Duration) -> Result<()> {
    hosts.succeed(&["ctl", "put", "/apisix/routes/1", value])?;
    client.await_log(&format!("read={value}\n"), limit)?;
    client.await_log(&format!("watched={value}\n"), WAIT_MAX)
}

#[test]
fn soak_the_apisix_client_stays_logged_in_through_a_rolling_restart() -> Result<()> {
    let hosts = cluster_for("apisix", Kind::Ours)?;
    let client = start_apisix_client(&hosts)?;
    deliver(&hosts, &client, "before", WAIT_MAX)?;

    hosts.succeed(&["restart", "--all"])?;
    deliver(&hosts, &client, "after", WAIT_MAX)?;
    let log = client.process.log();
    ensure!(!log.contains(INVALID_TOKEN), "{log}");
    Ok(())
}

#[test]
fn soak_the_apisix_client_is_refused_until_its_next_login_on_stock_etcd() -> Result<()> {
    let hosts = cluster_for("apisix", Kind::Real37)?;
    let client = start_apisix_client(&hosts)?;
    deliver(&hosts, &client, "before", WAIT_MAX)?;

    hosts.succeed(&["restart", "--all"])?;
    client.await_log(INVALID_TOKEN, WAIT_MAX)?;
    // The page advises a restart of the client.
    deliver(&hosts, &start_apisix_client(&hosts)?, "restarted", WAIT_MAX)?;
    deliver(&hosts, &client, "after", LOGIN_INTERVAL_MAX)
}
