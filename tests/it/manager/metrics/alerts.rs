//! A real Prometheus fires the right alerts for faults on three hosts, and none for a healthy cluster.
//! Each fault is then repaired as docs/operations/runbooks.md advises.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::{prometheus::Prometheus, queries::ensure_answered};
use crate::harness::{
    hosts::{Hosts, OPERATOR, joined},
    note,
    oracle::{self, Kind, Version},
    s3::S3,
    wait,
};

const SPEC: &str = "[defaults.flags]\nquota-backend-bytes = 16777216\n\
                    [agent]\nmetrics = \":2377\"\n\
                    [backup]\ndelta-every = \"1s\"\n";
const OBJECT_STORE: [&str; 3] = [
    "etcd_manager_backup_upload_failed",
    "etcd_manager_backup_uploaded_timestamp_seconds",
    "Object store delay",
];
const KINDS: [Kind; 2] = [Kind::Ours, Kind::Real36];
const NODE_17: &str = "EtcdMemberDown n17";
const AGENT_17: &str = "EtcdAgentDown 10.0.34.17:2377";

struct Monitored {
    prometheus: Prometheus,
    hosts: Hosts,
}

impl Monitored {
    /// A cluster with TLS, and backups on each host's own disk.
    fn new(kind: Kind) -> Result<Self> {
        let hosts = Hosts::apart_with_tls(3, Some(oracle::server(kind)?))?;
        hosts
            .write_managed_spec(&format!("restrict-peers = true\n{SPEC}to = \"data/backups\"\n"))?;
        Self::of(hosts)
    }

    fn of(hosts: Hosts) -> Result<Self> {
        let prometheus = Prometheus::start(&hosts)?;
        hosts.apply()?;
        let monitored = Self { prometheus, hosts };
        monitored.await_healthy()?;
        Ok(monitored)
    }

    fn await_healthy(&self) -> Result<()> {
        self.prometheus.await_healthy(&self.hosts)
    }

    fn await_alerts(&self, expected: &[&str]) -> Result<()> {
        self.prometheus.await_alerts(&self.hosts, expected)
    }

    fn manage(&self, arguments: &[&str]) -> Result<()> {
        let said = self.hosts.run(arguments)?;
        ensure!(said.code == 0, "{arguments:?}: {said:?}");
        Ok(())
    }

    /// Runs etcdctl against host 15, with the operator's certificate.
    fn etcdctl(&self, arguments: &[&str]) -> Result<Value> {
        let all = [&["--endpoints=https://10.0.34.15:2379", "-w", "json"], arguments].concat();
        let program = oracle::tool(Version::V35, "etcdctl")?;
        let said = joined(self.hosts.run_on(OPERATOR, program, &all))?;
        ensure!(said.code == 0, "{}", said.err);
        Ok(serde_json::from_str(&said.out).unwrap_or_default())
    }

    /// Writes two revisions, and compacts the first one away.
    fn write_and_compact(&self) -> Result<()> {
        let put = || self.etcdctl(&["put", "key", "value"]);
        wait::until_blocking(Duration::from_secs(30), "a write succeeds", put)?;
        let revision = put()?["header"]["revision"].as_i64().context("a revision")?;
        self.etcdctl(&["compaction", "--physical", &revision.to_string()]).map(drop)
    }

    fn lose_a_host(&mut self) -> Result<()> {
        self.hosts.power_off(17)?;
        self.await_alerts(&[NODE_17, AGENT_17])
    }

    /// The other hosts have recorded the writes that host 17 missed, so its return leaves no gap.
    fn lose_members_and_agents(&mut self) -> Result<()> {
        self.manage(&["stop", "n17"])?;
        self.await_alerts(&[NODE_17])?;
        self.manage(&["start", "n17"])?;
        self.await_healthy()?;
        self.hosts.network.cut(17)?;
        self.await_alerts(&[NODE_17, AGENT_17])?;
        let slowest = "max(max_over_time(scrape_duration_seconds[5m]) and up == 1)";
        note(&format!("slowest scrape: {:?}", self.prometheus.query(&self.hosts, slowest)?));
        self.hosts.network.heal(17)?;
        self.await_healthy()?;
        self.hosts.kill_agent(17);
        self.await_alerts(&[AGENT_17])?;
        self.lose_a_host()?;
        self.write_and_compact()?;
        self.hosts.power_off(16)?;
        self.await_alerts(&[
            "EtcdNoQuorum",
            "EtcdAgentsNoQuorum",
            "EtcdMemberDown n15",
            "EtcdMemberDown n16",
            "EtcdAgentDown 10.0.34.16:2377",
            NODE_17,
            AGENT_17,
        ])?;
        self.hosts.start_agent(16)?;
        self.hosts.start_agent(17)?;
        self.await_healthy()
    }

    /// Overwrites one key until the database has this size, or until a write is refused.
    fn fill(&self, bytes: u64) -> Result<()> {
        let value = "x".repeat(100_000);
        for _ in 0..400 {
            let status = self.etcdctl(&["endpoint", "status"])?;
            if status[0]["Status"]["dbSize"].as_u64().context("a size")? >= bytes {
                return Ok(());
            }
            match self.etcdctl(&["put", "key", &value]) {
                Err(error) if error.to_string().contains("space exceeded") => return Ok(()),
                other => other?,
            };
        }
        anyhow::bail!("the database has not reached {bytes} bytes")
    }

    fn fill_the_quota(&self) -> Result<()> {
        self.fill(14_000_000)?;
        self.await_alerts(&["EtcdQuotaNearlyFull"])?;
        self.fill(u64::MAX)?;
        self.await_alerts(&["EtcdQuotaFull"])?;
        self.manage(&["defrag", "--compact", "--yes"])?;
        self.await_healthy()
    }

    /// The nodes keep serving without their agents, so nothing records these writes.
    fn leave_a_gap(&mut self) -> Result<()> {
        for host in 15..=17 {
            self.hosts.kill_agent(host);
        }
        self.await_alerts(&[
            "EtcdAgentsNoQuorum",
            "EtcdAgentDown 10.0.34.15:2377",
            "EtcdAgentDown 10.0.34.16:2377",
            AGENT_17,
        ])?;
        self.write_and_compact()?;
        for host in 15..=17 {
            self.hosts.start_agent(host)?;
        }
        self.await_alerts(&["EtcdBackupGap"])?;
        self.manage(&["backup", "create"])?;
        self.manage(&["backup", "list"])
    }
}

#[test]
fn a_healthy_cluster_has_no_alert_and_a_lost_host_has_two() -> Result<()> {
    let mut cluster = Monitored::new(Kind::Ours)?;
    // Peers are probed too rarely to wait for a rate here. The soak tests do.
    let absent = [&OBJECT_STORE[..], &["Peer round trip, 99th percentile"]].concat();
    ensure_answered(&cluster.prometheus, &cluster.hosts, &absent)?;
    cluster.lose_a_host()
}

#[test]
fn soak_lost_members_and_agents_fire_their_alerts() -> Result<()> {
    KINDS.into_iter().try_for_each(|kind| Monitored::new(kind)?.lose_members_and_agents())
}

#[test]
fn soak_a_filling_quota_fires_its_alerts() -> Result<()> {
    KINDS.into_iter().try_for_each(|kind| Monitored::new(kind)?.fill_the_quota())
}

#[test]
fn soak_a_backup_gap_fires_its_alert() -> Result<()> {
    KINDS.into_iter().try_for_each(|kind| Monitored::new(kind)?.leave_a_gap())
}

#[test]
fn soak_stock_etcd_has_every_metric() -> Result<()> {
    for kind in [Kind::Real34, Kind::Real35, Kind::Real36, Kind::Real37] {
        let cluster = Monitored::new(kind)?;
        ensure_answered(&cluster.prometheus, &cluster.hosts, &OBJECT_STORE)
            .with_context(|| format!("{kind:?}"))?;
    }
    Ok(())
}

/// Uses the scrape configuration without TLS.
#[test]
fn soak_a_failing_object_store_fires_its_alert() -> Result<()> {
    let hosts = Hosts::plaintext(3, "")?;
    let s3 = joined(hosts.network.on(OPERATOR, || S3::start("10.0.34.100")))?;
    let store =
        format!("to = [\"backups\", \"s3://one\"]\ncredentials-file = \"{}\"", s3.credentials());
    hosts.write_spec(&format!("{SPEC}{store}\n"))?;
    let cluster = Monitored::of(hosts)?;
    let need_tls = [
        "Next certificate expiry",
        "etcd_manager_rebuild_configured",
        "etcd_manager_rebuild_ready",
    ];
    ensure_answered(&cluster.prometheus, &cluster.hosts, &need_tls)?;
    s3.fail("down")?;
    let program = oracle::tool(Version::V35, "etcdctl")?;
    let put = ["--endpoints=http://10.0.34.15:2379", "put", "key", "value"];
    ensure!(joined(cluster.hosts.run_on(OPERATOR, program, &put))?.code == 0);
    cluster.await_alerts(&["EtcdBackupNotUploaded"])?;
    s3.fail("")?;
    cluster.await_healthy()
}
