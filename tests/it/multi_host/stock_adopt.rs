//! Adoption of installations as they are found in practice: every version of stock etcd, several
//! clusters on the same hosts, per-node certificates, and processes that cannot be adopted.
//!
//! Not the production profile: these clusters are started by hand.

use std::path::PathBuf;

use anyhow::{Result, ensure};
use serde_json::Value;

use super::{SOON, pids};
use crate::harness::{
    ctl::Said,
    hosts::{Hosts, joined},
    netns::address,
    oracle::{self, Version},
    phrases::change::BINARY_REPLACED,
    wait,
};

/// Machines on which the test starts etcd without an init system.
struct Site {
    hosts: Hosts,
    etcd: PathBuf,
    /// The mount point of each machine's own disk.
    disk: PathBuf,
}

impl Site {
    fn new(count: u8, version: Version) -> Result<Self> {
        let (mut hosts, etcd) = (Hosts::apart(count, 0)?, oracle::tool(version, "etcd")?);
        hosts.allow = format!("binaries = \"{}\"", etcd.display());
        let disk = hosts.spec().with_file_name("data");
        Ok(Self { hosts, etcd, disk })
    }

    /// Runs a script in which `$ETCD`, `$MANAGER` and `$DISK` are set.
    fn shell(&self, machine: u8, script: &str) -> Result<()> {
        let paths = [&self.etcd, &oracle::manager(), &self.disk].map(|it| it.display().to_string());
        let script = format!("ETCD=$1 MANAGER=$2 DISK=$3\n{script}");
        let words = ["-ec", &script, "sh", &paths[0], &paths[1], &paths[2]];
        let said = joined(self.hosts.run_on(machine, "/bin/sh".into(), &words))?;
        ensure!(said.code == 0, "{said:?}");
        Ok(())
    }

    fn daemon(&self, machine: u8, command: &str) -> Result<()> {
        self.shell(machine, &format!("{command} >>$DISK/daemons.log 2>&1 </dev/null &"))
    }

    /// Runs `etcd-manager` on the first machine until it exits with `code`.
    fn until(&self, code: i32, line: &str) -> Result<Said> {
        let words: Vec<&str> = line.split(' ').collect();
        wait::until_blocking(SOON, line, || {
            let said = joined(self.hosts.run_on(15, oracle::manager(), &words))?;
            ensure!(said.code == code, "{said:?}");
            Ok::<_, anyhow::Error>(said)
        })
    }

    fn run(&self, line: &str) -> Result<Said> {
        let words: Vec<&str> = line.split(' ').collect();
        let said = joined(self.hosts.run_on(15, oracle::manager(), &words))?;
        ensure!(said.code == 0, "{line}: {said:?}");
        Ok(said)
    }

    fn converged(&self, file: &str) -> Result<Value> {
        wait::until_blocking(SOON, "the cluster has converged", || {
            let said = self.run(&format!("status -f {file} --output json"))?;
            let status: Value = serde_json::from_str(&said.out)?;
            ensure!(status["converged"] == true, "{status:#}");
            Ok::<_, anyhow::Error>(status)
        })
    }

    /// Adopts a cluster, checks that the spec asks for no change, and restarts the members.
    fn adopt(&self, file: &str, options: &str) -> Result<Value> {
        self.until(0, &format!("adopt {file} {options} --dry-run"))?;
        self.run(&format!("adopt {file} {options}"))?;
        let before = self.converged(file)?;
        self.run(&format!("apply {file}"))?;
        assert_eq!(pids(&self.converged(file)?), pids(&before), "apply must restart nothing");
        self.run(&format!("adopt {file} {options} --restart"))?;
        let after = self.converged(file)?;
        ensure!(pids(&after).iter().all(|pid| !pids(&before).contains(pid)), "{after:#}");
        assert_eq!(after["cluster_id"], before["cluster_id"]);
        Ok(after)
    }
}

/// The flags of a cluster's only member, which serves clients on `port`.
fn alone(name: &str, port: u16) -> String {
    let peer = format!("http://127.0.0.1:{}", port + 1);
    format!(
        "--data-dir $DISK/{name} --listen-client-urls http://0.0.0.0:{port} \
         --advertise-client-urls http://0.0.0.0:{port} --listen-peer-urls {peer} \
         --initial-advertise-peer-urls {peer} --initial-cluster default={peer}"
    )
}

/// The environment of the first member's process.
fn environment(status: &Value) -> Result<String> {
    Ok(std::fs::read_to_string(format!("/proc/{}/environ", status["members"][0]["pid"]))?)
}

#[test]
fn two_clusters_with_one_token_are_adopted_separately() -> Result<()> {
    let site = Site::new(1, Version::V37)?;
    let token = "--initial-cluster-token 'pg cluster'";
    let gate = "--feature-gates=LeaseCheckpoint=true";
    site.daemon(15, &format!("$ETCD {} {token} {gate}", alone("main", 2379)))?;
    site.daemon(15, &format!("$ETCD {} {token}", alone("events", 2383)))?;
    let endpoint = "--endpoints http://127.0.0.1:2383";
    wait::until_blocking(SOON, "both members run", || {
        let said = site.run(&format!("adopt events.toml {endpoint} --dry-run"))?;
        ensure!(said.out.contains("pg-cluster-2383"), "{said:?}");
        Ok::<_, anyhow::Error>(())
    })?;
    site.run(&format!("adopt events.toml {endpoint}"))?;
    let events = site.converged("events.toml")?;
    let main = site.adopt("main.toml", "--endpoints http://127.0.0.1:2379")?;
    assert_eq!(main["cluster"], "pg-cluster-2379");
    assert_ne!(main["cluster_id"], events["cluster_id"]);
    let variables = environment(&main)?;
    ensure!(variables.contains("LeaseCheckpoint=true"), "{variables}");
    ensure!(variables.contains("ADVERTISE_CLIENT_URLS=http://127.0.0.1:2379"), "{variables}");
    site.run("stop -f main.toml --with-agent")?;
    assert_eq!(pids(&site.converged("events.toml")?), pids(&events));
    Ok(())
}

#[test]
fn a_member_in_the_managers_default_directory_is_adopted() -> Result<()> {
    let site = Site::new(1, Version::V35)?;
    site.daemon(15, "$ETCD --data-dir ./data")?;
    let said = site.until(5, "adopt data/cluster.toml --dry-run")?;
    ensure!(said.err.contains("adopt DIR/cluster.toml"), "{said:?}");
    let said = site.run("adopt --dry-run")?;
    ensure!(said.out.contains(&format!("data-dir = \"{}\"", site.disk.display())), "{said:?}");
    site.adopt("cluster.toml", "--endpoints http://127.0.0.1:2379").map(drop)
}

/// An attempt to run the neighbour's program would fail, and the preview would not list it.
#[test]
fn the_program_of_another_cluster_is_not_run() -> Result<()> {
    let site = Site::new(1, Version::V35)?;
    site.shell(15, "cp $ETCD $DISK/etcd")?;
    site.daemon(15, &format!("$DISK/etcd {}", alone("other", 2383)))?;
    site.until(0, "adopt --dry-run --endpoints http://127.0.0.1:2383")?;
    site.shell(15, "chmod a-x $DISK/etcd")?;
    site.daemon(15, &format!("$ETCD {}", alone("main", 2379)))?;
    // A preview that begins before this member has a log cannot tell which cluster is meant, and
    // examines both.
    site.until(0, "adopt --dry-run")?;
    let said = site.run("adopt --dry-run")?;
    ensure!(said.err.contains("http://0.0.0.0:2383"), "{said:?}");
    Ok(())
}

#[test]
fn soak_etcd_node_is_adopted_with_its_version() -> Result<()> {
    let mut site = Site::new(1, Version::V37)?;
    site.etcd = oracle::server(oracle::Kind::Ours)?;
    site.hosts.allow = format!("binaries = \"{}\"", site.etcd.display());
    site.daemon(15, &format!("$ETCD {} --etcd-version 3.7", alone("main", 2379)))?;
    let status = site.adopt("main.toml", "--endpoints http://127.0.0.1:2379")?;
    assert_eq!(status["members"][0]["version"], base::versions::NodeVersion::V3_7.full());
    ensure!(environment(&status)?.contains("ETCD_ETCD_VERSION=3.7"));
    Ok(())
}

#[test]
fn a_cluster_with_passwords_is_adopted_with_a_working_login_only() -> Result<()> {
    let site = Site::new(1, Version::V37)?;
    site.shell(15, "printf 'data-dir: %s/main\\nbcrypt-cost: 4\\n' $DISK >$DISK/etcd.yml")?;
    site.daemon(15, "$ETCD --config-file $DISK/etcd.yml")?;
    let is_edited = |said: &Said| said.err.contains("etcd.yml");
    ensure!(!is_edited(&site.until(0, "adopt --dry-run")?));
    site.shell(
        15,
        "${ETCD}ctl user add root:secret; ${ETCD}ctl auth enable; cd $DISK; umask 077
         echo secret >right; echo guess >wrong; sleep 1; touch etcd.yml",
    )?;
    let login = |file| format!("--user root --password-file {}", site.disk.join(file).display());
    site.until(5, "adopt main.toml --dry-run")?;
    ensure!(is_edited(&site.run(&format!("adopt main.toml {} --dry-run", login("right")))?));
    site.until(5, &format!("adopt main.toml {}", login("wrong")))?;
    site.adopt("main.toml", &login("right"))?;
    site.run("adopt main.toml --undo")?;
    Ok(())
}

#[test]
fn a_container_is_refused_even_next_to_an_adoptable_member() -> Result<()> {
    let site = Site::new(1, Version::V35)?;
    site.daemon(15, &format!("$ETCD {}", alone("native", 2383)))?;
    site.daemon(15, &format!("unshare --pid --fork --kill-child $ETCD {}", alone("box", 2379)))?;
    site.until(0, "adopt --dry-run --endpoints http://127.0.0.1:2383")?;
    site.shell(15, "for _ in $(seq 300); do [ -e $DISK/box/member/wal ] || sleep 0.1; done")?;
    let said = site.until(1, "adopt --dry-run")?;
    ensure!(said.err.contains("migrate --from"), "{said:?}");
    Ok(())
}

#[test]
fn soak_a_replaced_binary_is_reported_and_the_cpu_variable_is_kept() -> Result<()> {
    let site = Site::new(1, Version::V34)?;
    site.shell(15, "cp $ETCD $DISK/etcd")?;
    site.daemon(15, &format!("ETCD_UNSUPPORTED_ARCH=arm64 $DISK/etcd {}", alone("e", 2379)))?;
    let said = site.until(0, "adopt --dry-run")?;
    ensure!(!said.err.contains(BINARY_REPLACED) && !said.err.contains("ARCH"), "{said:?}");
    site.shell(15, "cp $ETCD $DISK/new; mv $DISK/new $DISK/etcd")?;
    let said = site.run("adopt --dry-run")?;
    ensure!(said.err.contains(BINARY_REPLACED), "{said:?}");
    site.run("adopt cluster.toml --restart")?;
    let variables = environment(&site.converged("cluster.toml")?)?;
    ensure!(variables.contains("ETCD_UNSUPPORTED_ARCH=arm64"), "{variables}");
    ensure!(variables.contains("ETCD_DATA_DIR="), "the manager started it: {variables}");
    Ok(())
}

#[test]
fn soak_each_version_is_adopted_from_flags_variables_and_a_file() -> Result<()> {
    for (version, check) in [
        (Version::V33, "experimental-corrupt-check-time"),
        (Version::V34, "experimental-corrupt-check-time"),
        (Version::V35, "experimental-corrupt-check-time"),
        (Version::V36, "corrupt-check-time"),
        (Version::V37, "corrupt-check-time"),
    ] {
        let variable = base::flags::variable_of_name(check);
        let file = format!("printf 'data-dir: %s\\n{check}: 420000000000\\n' $DISK/e >$DISK/e.yml");
        for (command, value) in [
            (format!("$ETCD --data-dir $DISK/e --{check} 7m"), "7m"),
            (
                format!(
                    "ETCD_NAME=default ETCD_DATA_DIR=$DISK/e ETCD_INITIAL_CLUSTER_TOKEN=t {variable}=7m $ETCD"
                ),
                "7m",
            ),
            (format!("{file}; $ETCD --config-file $DISK/e.yml"), "420000000000ns"),
        ] {
            let site = Site::new(1, version)?;
            site.daemon(15, &command)?;
            let status = site.adopt("cluster.toml", "--endpoints http://127.0.0.1:2379")?;
            let variables = environment(&status)?;
            ensure!(variables.contains(&format!("{variable}={value}")), "{command}: {variables}");
        }
    }
    Ok(())
}

/// Starts one member of a kubespray cluster: its settings are variables, and its certificate is
/// named after the machine.
fn start_kubespray_member(site: &Site, number: u8, cluster: &str, port: u16) -> Result<()> {
    let url = |number: u8, port: u16| format!("https://{}:{port}", address(number));
    let all = [15, 16, 17].map(|it| format!("etcd{it}={}", url(it, port + 1))).join(",");
    let (client, peer) = (url(number, port), url(number, port + 1));
    let own = format!("$PWD/member-node{}", number - 14);
    let files = ["", "PEER_"].map(|side| {
        format!(
            "ETCD_{side}TRUSTED_CA_FILE=$PWD/ca.pem ETCD_{side}CERT_FILE={own}.pem \
             ETCD_{side}KEY_FILE={own}-key.pem ETCD_{side}CLIENT_CERT_AUTH=True"
        )
    });
    let command = format!(
        "ETCD_NAME=etcd{number} ETCD_DATA_DIR=$DISK/{cluster} ETCD_INITIAL_CLUSTER_TOKEN={cluster} \
         ETCD_PROXY=off ETCD_INITIAL_CLUSTER={all} ETCD_LISTEN_CLIENT_URLS={client} \
         ETCD_ADVERTISE_CLIENT_URLS={client} ETCD_LISTEN_PEER_URLS={peer} \
         ETCD_INITIAL_ADVERTISE_PEER_URLS={peer} {} $ETCD",
        files.join(" ")
    );
    site.daemon(number, &command)
}

const CERTIFICATES: &str = "key='-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes'
openssl req -x509 $key -keyout ca-key.pem -out ca.pem -subj /CN=ca -days 400
for n in 1 2 3; do
    printf 'extendedKeyUsage=clientAuth,serverAuth\\nsubjectAltName=IP:10.0.34.%s\\n' $((n + 14)) >extensions
    openssl req -new $key -keyout member-node$n-key.pem -subj /CN=node$n |
        openssl x509 -req -CA ca.pem -CAkey ca-key.pem -CAcreateserial -days 400 -extfile extensions -out member-node$n.pem
done";

#[test]
fn soak_kubesprays_main_and_events_clusters_are_adopted() -> Result<()> {
    let mut site = Site::new(3, Version::V35)?;
    site.shell(15, CERTIFICATES)?;
    for number in 15..=17 {
        start_kubespray_member(&site, number, "k8s_etcd", 2379)?;
        start_kubespray_member(&site, number, "k8s_events_etcd", 2383)?;
        site.hosts.start_agent(number)?;
    }
    let endpoint = |port: u16| format!("--endpoints https://{}:{port}", address(15));
    site.until(0, &format!("adopt events.toml {} --dry-run", endpoint(2383)))?;
    let main = site.adopt("main.toml", &endpoint(2379))?;
    let said = site.until(4, &format!("adopt events.toml {}", endpoint(2383)))?;
    ensure!(said.err.contains("--agent"), "{said:?}");
    for number in 15..=17 {
        let config = format!(
            "printf '[agent]\\nhost = \"{host}\"\\nlisten = \"{host}:2388\"\\nstate-dir = \"%s\"\\n\
             insecure = true\\n[allow]\\nbinaries = \"%s\"\\n' $DISK/agent $ETCD >$DISK/agent.toml",
            host = address(number)
        );
        site.daemon(number, &format!("{config}; $MANAGER agent --config $DISK/agent.toml"))?;
    }
    let options = format!("{} --agent {}:2388", endpoint(2383), address(15));
    let events = site.adopt("events.toml", &options)?;
    assert_eq!(events["cluster"], "k8s_events_etcd");
    assert_eq!(pids(&site.converged("main.toml")?), pids(&main));
    Ok(())
}
