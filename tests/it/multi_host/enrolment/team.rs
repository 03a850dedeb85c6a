//! Runs the commands of "Work as a team" with two workstations, a bare repository and a CI machine.

use anyhow::{Context, Result, ensure};

use super::{APPLY, THREE, backups::NO_BALLAST, site::Site};
use crate::harness::{ctl::Said, hosts::OPERATOR, note};

const PAGE: &str = include_str!("../../../../docs/handbook/git-and-ci.md");
const AUTHOR: &str = "export GIT_AUTHOR_NAME=test GIT_COMMITTER_NAME=test EMAIL=test@example.com";
const PUSH: &str = "git commit -qam edit && git pull -q --rebase && git push -q";
const REFUSED: i32 = 5;

struct Team(Site);

/// The `sh` block of the page that has this text.
fn block(text: &str) -> Result<&'static str> {
    let mut blocks = PAGE.split("```").filter_map(|it| it.strip_prefix("sh\n"));
    blocks.find(|it| it.contains(text)).with_context(|| format!("no block has {text}"))
}

impl Team {
    fn new() -> Result<Self> {
        let team = Self(Site::new(3)?);
        team.first(0, &format!("etcd-manager init prod {THREE} --auth --protect && {NO_BALLAST}"))?;
        for host in 15..=17 {
            team.0.join(0, host)?;
        }
        for script in [APPLY, block("git init")?, block("ci-plan")?] {
            team.first(0, script)?;
        }
        let tracked = team.first(0, "git ls-files -- ':!.gitignore'")?.out;
        ensure!(tracked.trim() == "cluster.toml", "{tracked}");
        team.first(0, "git clone -q --bare . team.git && git remote add origin team.git && git push -qu origin main")?;
        team.first(
            0,
            "etcd-manager pki issue ann --for operator && cp -r pki/people/ann ann-home",
        )?;
        team.first(0, "git clone -q team.git ann && git clone -q team.git ci")?;
        team.second(0, "etcd-manager context add --agent 10.0.34.15 --cert ~/client.pem --key ~/client-key.pem --cacert ~/ca.pem")?;
        Ok(team)
    }

    fn first(&self, code: i32, script: &str) -> Result<Said> {
        self.0.expect(code, OPERATOR, &format!("{AUTHOR}\n{script}"))
    }

    fn second(&self, code: i32, script: &str) -> Result<Said> {
        self.first(code, &format!("export HOME=$PWD/ann-home && cd ann && {script}"))
    }

    /// Runs the job `plan` or `apply` on the main branch.
    fn job(&self, code: i32, name: &str) -> Result<Said> {
        let script = block(&format!("etcd-manager {name}"))?;
        let machine = format!("export HOME=$PWD/ci-home SECRETS=$PWD/pki/people/ci-{name}");
        self.first(code, &format!("{machine}; cd ci; git pull -q\n{script}"))
    }

    fn merge(&self, code: i32) -> Result<()> {
        note(&self.job(0, "plan")?.out);
        self.job(code, "apply").map(drop)
    }
}

fn add(table: &str, line: &str) -> String {
    format!("sed -i '/^\\[{table}\\]/a {line}' cluster.toml")
}

#[test]
fn soak_ci_applies_reviewed_changes_and_stops_at_conflicting_ones() -> Result<()> {
    let team = Team::new()?;
    let has_user = || {
        team.first(0, "etcd-manager user list --output json | jq -e 'any(.users[]; .name == \"shop\" and .exists)'")
    };
    team.second(0, &format!("{} && {PUSH}", add("backup", "keep-daily = 30")))?;
    team.second(10, "etcd-manager plan --exit-code")?;
    team.merge(0)?;
    team.second(0, "etcd-manager plan --exit-code")?;

    // A user is added after the review, and that edit is not pushed.
    team.second(0, &format!("{} && {PUSH}", add("supervise", "stop-timeout = \"1m\"")))?;
    team.job(0, "plan")?;
    team.first(0, "etcd-manager user add shop --prefix /shop/ --password")?;
    team.job(REFUSED, "apply")?;
    let plan = team.job(REFUSED, "plan")?.out;
    ensure!(plan.contains("user.shop") && !plan.contains("--yes"), "{plan}");
    team.second(REFUSED, "etcd-manager apply --yes")?;
    has_user()?;
    team.first(0, PUSH)?;
    team.merge(0)?;
    has_user()?;

    team.second(0, &format!("git pull -q && sed -i 's,/shop/,/shop/a/,' cluster.toml && {PUSH}"))?;
    team.merge(REFUSED)?;
    team.second(0, "etcd-manager apply --yes && git revert --no-edit HEAD && git push -q")?;
    team.job(REFUSED, "plan")?;
    team.second(0, "etcd-manager plan --revert && etcd-manager apply --revert --yes")?;
    team.merge(0)?;
    team.first(0, "git pull -q && etcd-manager plan --exit-code").map(drop)
}

#[test]
fn soak_extra_names_reach_every_host_and_survive_a_replacement() -> Result<()> {
    let team = Team::new()?;
    let serves = |host: u8, name: &str| -> Result<bool> {
        let script = format!(
            "cd pki/people/admin && curl -sS --max-time 10 --noproxy '*' --cert client.pem --key client-key.pem --cacert ca.pem \
             --resolve {name}:2379:10.0.34.{host} https://{name}:2379/version"
        );
        let output = team.0.run(OPERATOR, &script)?;
        ensure!([0, 60].contains(&output.code), "{output:?}");
        Ok(output.code == 0)
    };
    let until = |what: &str, check: &dyn Fn() -> Result<bool>| {
        crate::harness::wait::until_blocking(crate::multi_host::SOON, what, || {
            check()?.then_some(()).context("not yet")
        })
    };
    let warns = || Ok(team.0.run(OPERATOR, "etcd-manager status")?.out.contains("db.test"));
    team.second(0, &format!("{} && {PUSH}", add("tls", "extra-names = \"db.test\"")))?;
    team.merge(0)?;
    until("status misses the name", &warns)?;
    ensure!(team.second(10, "etcd-manager plan --exit-code")?.out.contains("db.test"));
    team.second(0, "etcd-manager status --output json | grep certificate-lacks-names")?;
    team.first(0, &format!("git pull -q && {APPLY}"))?;
    until("the name is served", &|| {
        Ok(serves(15, "db.test")? && serves(16, "db.test")? && !warns()?)
    })?;
    team.second(0, "etcd-manager plan --exit-code")?;

    team.first(0, "etcd-manager pki issue 10.0.34.17 --renew --san own.test")?;
    team.0.reinstall(17)?;
    team.first(0, "etcd-manager token 10.0.34.17")?;
    team.0.join(0, 17)?;
    team.first(0, &format!("{APPLY} --yes"))?;
    ensure!(serves(17, "db.test")? && serves(17, "own.test")?);

    team.first(0, &format!("sed -i s/db.test/lb.test/ cluster.toml && {APPLY}"))?;
    until("the name is replaced", &|| {
        Ok(serves(17, "lb.test")? && serves(17, "own.test")? && !serves(17, "db.test")?)
    })
}
