//! A restored lease has its granted TTL, or one hour if that could not be recorded.

use anyhow::{Context, Result, ensure};
use wire::etcdserverpb::{
    LeaseGrantRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest, PutRequest,
};

use super::{SOON, await_recorded, kill_agent, managed_with};
use crate::harness::{api::Api, http, oracle::Kind, wait};

const KNOWN: i64 = 0x11;
const UNKNOWN: i64 = 0x22;
/// Differs from the hour that replaces an unknown TTL.
const GRANTED: i64 = 7200;

/// Grants a lease and attaches a key. Returns the revision.
async fn put_leased(api: &mut Api, id: i64) -> Result<i64> {
    api.lease.lease_grant(LeaseGrantRequest { id, ttl: GRANTED }).await?;
    let request = PutRequest { key: format!("lock/{id}").into(), lease: id, ..Default::default() };
    Ok(api.kv.put(request).await?.into_inner().header.context("a header")?.revision)
}

#[tokio::test]
async fn a_lease_is_restored_with_its_recorded_ttl_or_one_hour() -> Result<()> {
    // No delta falls due during this test, so the lookup cannot wait for one.
    let managed = managed_with(Kind::Ours, 1, "delta-every = \"10m\"")?;
    let url = &managed.urls()[0];
    let mut api = Api::lazy(url)?;
    wait::until_blocking(SOON, "the recorder runs", || {
        managed.status()?["backup"]["recorded_ms"].as_u64().context("it does not")
    })?;
    put_leased(&mut api, KNOWN).await?;
    wait::until_blocking(SOON, "the TTL is looked up", || {
        let page = http::request("GET", url, "/metrics")?.body;
        let mut handled = page.lines().filter(|line| line.starts_with("grpc_server_handled_total"));
        ensure!(handled.any(|line| line.contains("LeaseTimeToLive") && !line.ends_with(" 0")));
        Ok(())
    })?;
    // An export makes the agent store its buffer.
    managed.ended(&["backup", "export", "out.db"], 0)?;

    kill_agent(&managed)?;
    let revision = put_leased(&mut api, UNKNOWN).await?;
    for id in [KNOWN, UNKNOWN] {
        api.lease.lease_revoke(LeaseRevokeRequest { id }).await?;
    }
    managed.write_spec("[backup]\nto = [\"one\", \"two\"]\ndelta-every = \"1s\"")?;
    managed.ended(&["apply"], 0)?;
    await_recorded(&managed)?;

    let revision = revision.to_string();
    managed.ended(&["restore", "--revision", &revision, "--no-backup", "--confirm", "it"], 0)?;
    let mut api = Api::lazy(url)?;
    for (id, expected) in [(KNOWN, GRANTED), (UNKNOWN, 3600)] {
        let lease =
            api.lease.lease_time_to_live(LeaseTimeToLiveRequest { id, keys: false }).await?;
        assert_eq!(lease.into_inner().granted_ttl, expected, "lease {id:x}");
    }
    Ok(())
}

#[tokio::test]
async fn soak_a_revoked_lease_stays_revoked_and_an_export_limits_an_unknown_ttl() -> Result<()> {
    const REVOKED: i64 = 0x33;
    for kind in [Kind::Ours, Kind::Real35] {
        let managed = managed_with(kind, 1, "delta-every = \"1s\"")?;
        let url = &managed.urls()[0];
        let mut api = Api::lazy(url)?;
        put_leased(&mut api, KNOWN).await?;
        put_leased(&mut api, REVOKED).await?;
        managed.ended(&["backup", "create"], 0)?;
        kill_agent(&managed)?;
        api.lease.lease_revoke(LeaseRevokeRequest { id: REVOKED }).await?;
        let revision = put_leased(&mut api, UNKNOWN).await?.to_string();
        api.lease.lease_revoke(LeaseRevokeRequest { id: UNKNOWN }).await?;
        managed.ended(&["apply"], 0)?;
        await_recorded(&managed)?;
        managed.ended(&["backup", "export", "at.db", "--revision", &revision], 0)?;
        let exported = std::fs::read(managed.root().join("at.db"))?;

        let limited = ["--revision", revision.as_str(), "--unknown-lease-ttl=10m"];
        for (source, ttl) in [(&limited[..], 600), (&["--from-snapshot", "at.db"], 3600)] {
            managed.ended(&[&["restore", "--again", "--confirm=it"][..], source].concat(), 0)?;
            let mut api = Api::lazy(url)?;
            for (id, expected) in [(KNOWN, GRANTED), (UNKNOWN, ttl), (REVOKED, 0)] {
                let lease = api
                    .lease
                    .lease_time_to_live(LeaseTimeToLiveRequest { id, keys: false })
                    .await?;
                assert_eq!(lease.into_inner().granted_ttl, expected, "{source:?}: lease {id:x}");
            }
        }
        ensure!(std::fs::read(managed.root().join("at.db"))? == exported, "the source has changed");
    }
    Ok(())
}
