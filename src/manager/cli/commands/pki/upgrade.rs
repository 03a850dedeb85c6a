//! `pki upgrade`: corrects the certificates of a cluster that an earlier release created. Each step
//! looks at the current state first, so running the command again resumes it.

use std::time::Duration;

use clap::Args;
use ops::{
    connect::{
        self,
        options::{AgentOptions, TlsOptions},
    },
    outcome::{Failure, OK, Outcome, REFUSED},
    reporter::{Output, Reporter},
};
use pki::{
    issue::pair,
    rotate::RotationState,
    store::{Store, leaf},
};
use spec::{Binary, ClusterSpec, Loaded, edit, tls::RESTRICT_PEERS};
use tls::authority::parse_all;
use wire::agentpb::PlanRequest;

use crate::{
    apply_spec::{self, ApplySettings},
    certificates::{
        agents::Agents,
        locate::{PkiDirArgs, PkiLocation},
    },
    ui::{Session, Ui},
};

#[derive(Debug, Args)]
pub(crate) struct Upgrade {
    /// Time limit for restarting the nodes
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = humantime::parse_duration)]
    timeout: Duration,
    /// Do not wait for a maintenance window
    #[arg(long)]
    now: bool,
    #[command(flatten)]
    pub(super) location: PkiDirArgs,
}

pub(crate) async fn run(upgrade: &Upgrade, session: &mut Session) -> Result<Outcome, Failure> {
    let found = upgrade.location.find()?;
    let store = found.open(&session.environment)?;
    store.authority()?;
    if store.state()? != RotationState::Idle {
        let text = "a CA rotation is in progress; finish it with `etcd-manager pki rotate` first";
        return Err(Failure::new(REFUSED, text));
    }
    let agents = Agents::find(&found, &store, None).await?;
    let desired = restricted(&agents.spec, &agents.applied.text)?;
    check(&agents, &desired).await?;
    // `status` cannot see the readers, so they come before the steps that end its warnings.
    reissue_readers(&store, &agents, session).await?;
    replace_issuers(&store, &agents, session).await?;
    // `apply` may lock the PKI directory.
    drop(store);
    update_file(&found, &agents, session).await;
    let agent_options = as_operator(&agents, &upgrade.location);
    let how = ApplySettings {
        timeout: Some(upgrade.timeout),
        output: Output::Text,
        agent_options: &agent_options,
        expect: Some(agents.applied.revision),
        deadline: None,
        now: upgrade.now,
    };
    let outcome = apply_spec::apply_loaded(desired, how, session).await?;
    if outcome.code() != OK {
        session.error(
            "the upgrade has not finished; run `etcd-manager pki upgrade` again to resume it, with \
             --now if it should not wait for a maintenance window",
        );
    } else if agents.spec.nodes.iter().any(|node| node.binary != Binary::InTree) {
        session.note(
            "stock etcd still accepts earlier reader certificates that this PKI directory no \
             longer holds, such as renewed ones. Only `etcd-manager pki rotate` excludes them",
        );
    }
    Ok(outcome)
}

/// The spec with `restrict-peers`. The key is `false` if allow-lists take its place, since
/// its presence is what proves that every agent accepts the new certificates.
fn restricted(spec: &ClusterSpec, text: &str) -> Result<Loaded, Failure> {
    Ok(edit::add_tls_switch(&spec.source, text, RESTRICT_PEERS, spec.has_open_peer_port)?)
}

/// Fails unless every agent answers, nothing is paused, and the cluster accepts the new spec.
async fn check(agents: &Agents, desired: &Loaded) -> Result<(), Failure> {
    let source = agents.applied.source.clone();
    let request = PlanRequest { source, text: desired.text.clone() };
    for host in &agents.hosts {
        agents.ask(host).await?;
        let mut agent = agents.client(host)?;
        if connect::status(&mut agent).await?.paused.is_some() {
            let text =
                "the cluster is paused; nothing was changed. Run `etcd-manager resume` first";
            return Err(Failure::new(REFUSED, text));
        }
        let plan = agent.plan(request.clone()).await?.into_inner();
        if !plan.refused.is_empty() {
            let text = format!("{}\nnothing was changed", plan.text.trim_end());
            return Err(Failure::new(REFUSED, text));
        }
    }
    Ok(())
}

async fn reissue_readers(
    store: &Store,
    agents: &Agents,
    session: &mut Session,
) -> Result<(), Failure> {
    for dir in store.people()? {
        let (file, _) = pair(&dir, "client");
        if !store.exists(&file)? {
            continue;
        }
        let old = leaf(&file)?;
        if !old.is_unrestricted_reader() {
            continue;
        }
        // Revoke first: a second run would skip a reader that has its new file.
        let serial = base::hex(&old.serial);
        let name = &old.common_name;
        agents.revoke(name, std::slice::from_ref(&serial), session).await?;
        store.renew(&file, None)?;
        session.line(&format!("revoked  the certificate of the reader {name} (serial {serial})"));
        session
            .line(&format!("copy     {}/ to {name}, who has no access until then", dir.display()));
    }
    Ok(())
}

async fn replace_issuers(store: &Store, agents: &Agents, ui: &mut Ui) -> Result<(), Failure> {
    for host in &agents.hosts {
        let Some(issuer) = parse_all(&agents.ask(host).await?.issuer).pop() else { continue };
        if issuer.constrains_addresses {
            agents.replace_issuer(store, host, &[]).await?;
        }
        // An interrupted run may have installed an issuer that is not recorded yet.
        agents.await_issuer(host).await?;
        if issuer.constrains_addresses {
            ui.line(&format!("renewed  the issuer and certificates on {host}"));
        }
    }
    Ok(())
}

/// Makes the same edit in the local spec file. Applying the file would otherwise remove the key
/// again.
async fn update_file(found: &PkiLocation, agents: &Agents, ui: &mut Ui) {
    let Some(local) = &found.spec else { return };
    let file = local.source.display();
    match edit_file(local, agents).await {
        Ok(true) => ui.line(&format!("edited   {file}: added `{RESTRICT_PEERS}` under [tls]")),
        Err(failure) if local.has_open_peer_port => ui.warning(&format!(
            "{file} was not changed: {}. Applying it would open the peer port again. \
             Replace it with the output of `etcd-manager spec` after this command",
            failure.text
        )),
        Ok(false) | Err(_) => {}
    }
}

/// Returns whether the file has changed. Edits that are not applied yet are kept.
async fn edit_file(local: &ClusterSpec, agents: &Agents) -> Result<bool, Failure> {
    let before = disk::read_small_text(&local.source)?;
    let after = restricted(local, &before)?.text;
    if after == before {
        return Ok(false);
    }
    // After an edit, the agents could no longer recognise a copy of an earlier revision.
    let mut agent = agents.client(&agents.hosts[0])?;
    let applied = connect::applied_spec(&mut agent, &before).await?.unwrap_or_default();
    if applied.text != before && applied.copy_of > 0 {
        return Err(Failure::failed(format!("it is a copy of revision {}", applied.copy_of)));
    }
    disk::replace_keeping(&local.source, before.as_bytes(), after.as_bytes())?;
    Ok(true)
}

/// The options that select the credentials with which `agents` connects.
fn as_operator(agents: &Agents, location: &PkiDirArgs) -> AgentOptions {
    let tls = TlsOptions { context: location.context.clone(), ..agents.credentials.clone() };
    AgentOptions { agent: None, tls }
}
