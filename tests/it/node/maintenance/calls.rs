//! Compares the remaining maintenance calls with stock 3.5, including their error texts.

use anyhow::{Context, Result, ensure};
use tonic::{Code, Status};
use wire::etcdserverpb::{
    AlarmRequest, AlarmType, DefragmentRequest, DowngradeRequest, HashKvRequest, HashRequest,
    MoveLeaderRequest, StatusRequest, alarm_request::AlarmAction,
    downgrade_request::DowngradeAction,
};

use crate::harness::{
    api::Api,
    cluster::{Cluster, READY},
    ctl,
    grow::MemberKind,
    oracle::{Kind, Version},
    reference, wait,
};

/// A result in comparable form.
fn describe<T: std::fmt::Debug>(outcome: Result<T, Status>) -> Result<String, (Code, String)> {
    outcome
        .map(|answer| format!("{answer:?}"))
        .map_err(|status| (status.code(), status.message().to_owned()))
}

async fn downgrade(api: &mut Api, action: DowngradeAction, version: &str) -> String {
    let request = DowngradeRequest { action: action.into(), version: version.to_owned() };
    let outcome = api.maintenance.downgrade(request).await.map(|answer| {
        let answer = answer.into_inner();
        (answer.version, answer.header.is_some_and(|header| header.member_id != 0))
    });
    format!("{action:?} {version}: {:?}", describe(outcome))
}

#[tokio::test]
async fn downgrades_are_validated_enabled_and_cancelled_as_3_5_does() -> Result<()> {
    use DowngradeAction::{Cancel, Enable, Validate};
    let ours = Cluster::start(Kind::Ours, 1, &[]).await?;
    let real = Cluster::start(Kind::Real35, 1, &[]).await?;
    let (mut answers, mut effective) = (Vec::new(), Vec::new());
    for cluster in [&ours, &real] {
        let mut api = cluster.nodes[0].api()?;
        wait::until(READY, "the cluster version is decided", || {
            let mut api = api.clone();
            async move {
                let output = downgrade(&mut api, Validate, "3.4").await;
                if output.contains("Ok") { Ok(()) } else { Err(output) }
            }
        })
        .await?;
        let mut output = Vec::new();
        for (action, version) in [
            (Validate, "3.4"),
            (Validate, "3.4.7"),
            (Validate, "3.3"),
            (Validate, "3.5"),
            (Validate, "4.4"),
            (Validate, "nonsense"),
            (Validate, ""),
            (Cancel, ""),
            (Enable, "3.6"),
        ] {
            output.push(downgrade(&mut api, action, version).await);
        }
        effective.push(downgrade(&mut api, Enable, "3.4.9").await);
        output.push(downgrade(&mut api, Validate, "3.4").await);
        output.push(downgrade(&mut api, Enable, "3.4").await);
        effective.push(downgrade(&mut api, Cancel, "3.4").await);
        output.push(downgrade(&mut api, Cancel, "").await);
        output.push(downgrade(&mut api, Validate, "3.4").await);
        answers.push(output);
    }
    // Stock etcd performs these requests but times out (docs/etcd-node/compatibility.md).
    for describe in &effective[..2] {
        ensure!(describe.contains("3.5.0"), "{describe}");
    }
    for describe in &effective[2..] {
        ensure!(describe.contains("request timed out"), "{describe}");
    }
    assert_eq!(answers[0], answers[1]);
    ensure!(answers[0].iter().any(|line| line.contains("downgrade job in progress")));
    Ok(())
}

#[tokio::test]
async fn downgrade_is_rejected_in_a_cluster_with_a_3_4_member() -> Result<()> {
    let mut cluster = Cluster::start_mixed(&[Kind::Ours, Kind::Ours, Kind::Real34], &[]).await?;
    let mut api = cluster.nodes[0].api()?;
    let refused = wait::until(READY, "the cluster version is 3.4", || {
        let mut api = api.clone();
        async move {
            let output = downgrade(&mut api, DowngradeAction::Validate, "3.3").await;
            if output.contains("not capable") { Ok(output) } else { Err(output) }
        }
    })
    .await?;
    ensure!(refused.contains("not capable"), "{refused}");
    let refused = downgrade(&mut api, DowngradeAction::Enable, "3.3").await;
    ensure!(refused.contains("not capable"), "{refused}");
    api.put("after", "it").await?;
    ensure!(cluster.nodes[2].is_alive(), "the old member must keep running");
    Ok(())
}

async fn alarm(api: &mut Api, action: AlarmAction, member: u64, kind: AlarmType) -> String {
    let request = AlarmRequest { action: action.into(), member_id: member, alarm: kind.into() };
    let outcome = api.maintenance.alarm(request).await.map(|answer| {
        let answer = answer.into_inner();
        (answer.header.is_some_and(|header| header.member_id != 0), answer.alarms)
    });
    format!("{action:?} {member} {kind:?}: {:?}", describe(outcome))
}

/// Makes every kind of call while an alarm is active.
async fn under_alarm(cluster: &Cluster, api: &mut Api) -> Result<Vec<String>> {
    let url = cluster.nodes[0].url();
    let mut output = Vec::new();
    for command in [
        &["put", "k", "v"][..],
        &["get", "k"],
        &["get", "k", "--consistency=s"],
        &["del", "gone"],
        &["compaction", "2"],
        &["endpoint", "health"],
        &["alarm", "list"],
    ] {
        let answer =
            crate::etcdctl::masks::masked(&ctl::run(Version::V35, &url, command)?, cluster);
        output.push(format!("{command:?} {answer:?}"));
    }
    for txn in ["\n\nget k\n\n\n", "\n\nput k v\n\n\n", "\n\ndel nothing\n\n\n"] {
        let answer = ctl::run_with_input(Version::V35, &url, &["txn"], txn)?;
        output.push(format!("{txn:?} {:?}", crate::etcdctl::masks::masked(&answer, cluster)));
    }
    let status = api.maintenance.status(StatusRequest {}).await?.into_inner();
    output.push(format!("{:?}", status.errors));
    Ok(output)
}

#[tokio::test]
async fn alarms_match_stock_etcd() -> Result<()> {
    let mut answers = Vec::new();
    for kind in [Kind::Ours, reference::kind()] {
        let cluster = Cluster::start(kind, 1, &[]).await?;
        let mut api = cluster.nodes[0].api()?;
        api.put("k", "1").await?;
        api.put("k", "2").await?;
        let mut output = Vec::new();
        for raised in [AlarmType::Nospace, AlarmType::Corrupt] {
            output.push(alarm(&mut api, AlarmAction::Activate, 5, raised).await);
            output.push(alarm(&mut api, AlarmAction::Activate, 5, raised).await);
            output.push(alarm(&mut api, AlarmAction::Get, 0, AlarmType::None).await);
            output.push(alarm(&mut api, AlarmAction::Get, 5, raised).await);
            output.extend(under_alarm(&cluster, &mut api).await?);
            output.push(alarm(&mut api, AlarmAction::Deactivate, 6, raised).await);
            output.push(alarm(&mut api, AlarmAction::Deactivate, 5, raised).await);
            output.push(alarm(&mut api, AlarmAction::Deactivate, 5, raised).await);
            output.push(alarm(&mut api, AlarmAction::Get, 0, AlarmType::None).await);
        }
        output.push(format!("{:?}", describe(api.put("k", "3").await)));
        answers.push(output);
    }
    for (mine, real) in answers[0].iter().zip(&answers[1]) {
        assert_eq!(mine, real);
    }
    assert_eq!(answers[0].len(), answers[1].len());
    Ok(())
}

/// Runs the manual's commands verbatim with both etcdctl versions, and against stock etcd too.
#[tokio::test]
async fn documented_commands_clear_a_full_quota() -> Result<()> {
    let page = std::fs::read_to_string("docs/changes/space.md")?;
    let (_, behind) = page.split_once("```sh\n").context("commands")?;
    let (commands, _) = behind.split_once("```").context("their end")?;
    for (kind, version) in
        [(Kind::Ours, Version::V34), (Kind::Ours, Version::V35), (Kind::Real35, Version::V35)]
    {
        let cluster = Cluster::start(kind, 3, &["--quota-backend-bytes=4194304"]).await?;
        let mut api = cluster.nodes[0].api()?;
        let url = cluster.nodes[0].url();
        let value = "v".repeat(100_000);
        let mut refusal = None;
        for number in 0..400 {
            if let Err(status) = api.put(&format!("k{}", number % 4), &value).await {
                refusal = Some(status);
                break;
            }
        }
        let refusal = refusal.context("the quota is reached")?;
        assert_eq!(refusal.message(), "etcdserver: mvcc: database space exceeded");
        let listed = ctl::ok(version, &url, &["alarm", "list"])?;
        ensure!(listed.contains("alarm:NOSPACE"), "{listed}");
        let before = api.maintenance.status(StatusRequest {}).await?.into_inner();
        ctl::shell(version, &url, commands)?;
        let after = api.maintenance.status(StatusRequest {}).await?.into_inner();
        ensure!(after.db_size < before.db_size, "{} -> {}", before.db_size, after.db_size);
        ensure!(after.db_size_in_use <= after.db_size, "{after:?}");
        api.put("free", "again").await?;
    }
    Ok(())
}

#[tokio::test]
async fn learner_responses_match_stock_etcd() -> Result<()> {
    let mut answers = Vec::new();
    for kind in [Kind::Ours, reference::kind()] {
        let mut cluster = Cluster::start(kind, 1, &[]).await?;
        let learner = cluster.reserve(kind)?;
        cluster.join(0, learner, MemberKind::Learner).await?;
        let mut api = cluster.nodes[learner].api()?;
        let maintenance = &mut api.maintenance;
        let mut output = vec![
            describe(maintenance.defragment(DefragmentRequest {}).await.map(|_| ())),
            describe(maintenance.hash(HashRequest {}).await.map(|_| ())),
            describe(maintenance.hash_kv(HashKvRequest { revision: 0 }).await.map(|_| ())),
            describe(maintenance.move_leader(MoveLeaderRequest { target_id: 1 }).await.map(|_| ())),
            describe(maintenance.alarm(AlarmRequest::default()).await.map(|_| ())),
            describe(maintenance.downgrade(DowngradeRequest::default()).await.map(|_| ())),
        ];
        let status = maintenance.status(StatusRequest {}).await?.into_inner();
        output.push(Ok(format!("{} {:?}", status.is_learner, status.errors)));
        answers.push(output);
    }
    assert_eq!(answers[0], answers[1]);
    Ok(())
}
