//! Reviewed plans and `[apply] protect`, as a CI job uses them.

use std::fs;

use anyhow::{Result, ensure};
use serde_json::json;

use crate::harness::{
    documents,
    hosts::{Hosts, OPERATOR, Profile},
};

#[test]
#[expect(clippy::disallowed_methods, reason = "simulates a checkout")]
fn a_script_applies_only_reviewed_and_current_specs() -> Result<()> {
    let hosts = Hosts::initialized_with(Profile::with(""), &["--auth", "--protect"])?;
    hosts.apply()?;
    let run = |command: &str, code: i32| {
        let output = hosts.run_at(OPERATOR, &command.split(' ').collect::<Vec<_>>())?;
        ensure!(output.code == code, "{command}: {output:?}");
        anyhow::Ok(output)
    };
    run("pki issue ci --for reader", 0)?;
    let clone = hosts.spec().with_file_name("clone");
    fs::create_dir_all(&clone)?;
    let plan_clone = |code: i32| {
        fs::copy(hosts.spec(), clone.join("cluster.toml"))?;
        let ci = hosts.person("ci").display().to_string();
        let command = format!(
            "plan clone/cluster.toml --exit-code --output json --cert {ci}/client.pem --key {ci}/client-key.pem --cacert {ci}/ca.pem"
        );
        documents::parse(&run(&command, code)?, code)
    };
    assert_eq!(plan_clone(0)?["settings"], json!([]));
    run("apply clone/cluster.toml", 0)?;

    hosts.set("[backup]\nevery = '2h'")?;
    let plan = plan_clone(10)?;
    let every =
        json!({"key": "backup.every", "from": "1h", "to": "2h", "default": "1h", "mark": null});
    assert_eq!((&plan["settings"], &plan["revision"]), (&json!([every]), &json!(1)));
    run("apply --expect 7", 5)?;
    run("apply clone/cluster.toml --expect 1", 0)?;

    let outdated = fs::read(hosts.spec())?;
    run("user add shop --prefix /shop/", 0)?;
    assert_eq!(run("user remove shop", 5)?.err.matches("--yes").count(), 1);
    run("stop", 5)?;
    fs::write(hosts.spec(), outdated)?;
    for command in ["plan", "apply", "apply --yes", "apply --revert"] {
        run(command, 5)?;
    }
    ensure!(run("user list", 0)?.out.contains("shop"));
    run("plan --revert --exit-code", 10)?;
    run("apply --revert --yes", 0)?;

    hosts.set("[apply]\nprotect = false")?;
    assert_eq!(plan_clone(10)?["settings"][0]["mark"], "destructive");
    run("apply", 5)?;
    run("apply --yes", 0).map(drop)
}

#[test]
#[expect(clippy::disallowed_methods, reason = "simulates a checkout")]
fn soak_a_failed_change_hides_its_secrets_and_can_be_reverted() -> Result<()> {
    let mut hosts = Hosts::initialized_with(Profile::with(""), &["--auth", "--protect"])?;
    for number in 15..=17 {
        hosts.kill_agent(number);
        hosts.shell(number, "sed -i -e '/^environment/d' -e '/^binaries/a environment = [\"API_PIN\"]' /etc/etcd-manager/agent.toml")?;
        hosts.start_agent(number)?;
    }
    hosts.apply()?;
    let working = fs::read(hosts.spec())?;
    hosts.set("[defaults.environment]\nAPI_PIN = 'HUSH'")?;
    hosts.set(
        "[defaults.flags]\nauth-token = 'jwt,priv-key=/etc/etcd/missing.key,sign-method=RS256'",
    )?;
    let failed = hosts.run(&["apply"])?;
    ensure!(failed.code == 1 && failed.out.contains("API_PIN"), "{failed:?}");
    ensure!(!format!("{failed:?}").contains("HUSH"), "{failed:?}");
    fs::write(hosts.spec(), working)?;
    let reverted = hosts.run(&["apply"])?;
    ensure!(reverted.code == 0, "{reverted:?}");
    Ok(())
}
