//! The stages of `offboard` that revoke, reissue and retire the credentials of people and applications.

use base::certificates::IssuedCertificate;
use ops::{
    offboarding::Offboarding,
    outcome::{Failure, HELD, REFUSED, USAGE},
};
use pki::rotate::RotationState;
use spec::accounts::Login;
use tls::authority::fingerprints;

use super::job::Job;
use crate::{
    certificates::{agents::Agents, records},
    generation::{self, is_managers},
};

/// Fetches the cluster's records, and returns the caller's name.
async fn exchange(job: &Job<'_>) -> Result<Option<String>, Failure> {
    let (found, store) = (job.found()?, job.store()?);
    let agents = Agents::find(&found, &store, None).await?;
    records::exchange(&agents, &store).await?;
    Ok(agents.credentials.cert.and_then(|file| Some(pki::store::leaf(&file).ok()?.common_name)))
}

/// Refuses a name that is mistyped, or is the caller's.
pub(super) async fn check_known(job: &Job<'_>) -> Result<(), Failure> {
    let own = Box::pin(exchange(job)).await?;
    let Some(name) = &job.arguments.name else { return Ok(()) };
    if own.as_ref() == Some(name) {
        let text = format!(
            "you are connected as {name}, so nothing was changed\nAsk another operator to run this command"
        );
        return Err(Failure::new(REFUSED, text));
    }
    if job.store()?.ledger()?.serials_of(name).is_empty()
        && !job.spec()?.spec.accounts.users.contains_key(name)
    {
        let text = format!(
            "no certificate or user is recorded for {name:?}, so nothing was changed\n`etcd-manager pki show` lists the holders. To replace only the secrets, omit the name"
        );
        return Err(Failure::new(USAGE, text));
    }
    Ok(())
}

/// Revokes the person's certificates, and removes their user.
pub(super) async fn remove(job: &mut Job<'_>) -> Result<(), Failure> {
    Box::pin(exchange(job)).await?;
    let Some(name) = &job.arguments.name else { return Ok(()) };
    let has_certificate = job.store()?.ledger()?.unrevoked().any(|it| it.holder == *name);
    if has_certificate {
        job.step(&["pki", "revoke", name]).await?;
    }
    let spec = job.spec()?.spec;
    if spec.accounts.users.contains_key(name) && !is_managers(&spec, name) {
        job.step(&["user", "remove", name]).await?;
    }
    Ok(())
}

/// Records the secrets that were created before the keys were replaced.
pub(super) fn note_old(job: &Job<'_>, record: &mut Offboarding) -> Result<(), Failure> {
    let (store, spec) = (job.store()?, job.spec()?.spec);
    let unfinished = |what: String| {
        let text = format!(
            "an earlier rotation is unfinished, and its new secret may be known too\nFinish it first: run `etcd-manager {what}`, and follow its instructions"
        );
        Err(Failure::new(REFUSED, text))
    };
    if store.state()? != RotationState::Idle {
        return unfinished("pki rotate".to_owned());
    }
    let users = spec.accounts.users.iter().filter(|(_, user)| user.login == Login::Password);
    record.users =
        users.map(|(name, _)| name.clone()).filter(|it| !is_managers(&spec, it)).collect();
    if let Some(user) =
        record.users.iter().find(|it| generation::declared(&spec.accounts, it).len() > 1)
    {
        return unfinished(format!("user rotate {}", generation::application(user)));
    }
    record.authorities = fingerprints(&store.trusted()?);
    record.note_passwords(&spec, &store.dir, &*store.disk);
    Ok(())
}

fn trusts_old_ca(job: &Job<'_>, record: &Offboarding) -> Result<bool, Failure> {
    Ok(fingerprints(&job.store()?.trusted()?).iter().any(|it| record.authorities.contains(it)))
}

/// The holders that stay, and have no certificate from the new CA.
pub(super) fn missing(
    job: &Job<'_>,
    record: &Offboarding,
) -> Result<Vec<IssuedCertificate>, Failure> {
    let store = job.store()?;
    let ledger = store.ledger()?;
    let all = ledger.on_older_authority(base::unix_ms(store.now)).into_iter();
    Ok(all.filter(|it| !record.users.contains(&it.holder)).cloned().collect())
}

/// Starts the CA's rotation, and writes new credentials for every holder. The old ones keep working.
pub(super) async fn reissue(job: &mut Job<'_>, record: &Offboarding) -> Result<(), Failure> {
    if trusts_old_ca(job, record)? {
        let started = job.step(&["pki", "rotate"]).await;
        let is_waiting = job.store()?.state()? == RotationState::Reissuing;
        started.or_else(|it| if it.code == HELD && is_waiting { Ok(()) } else { Err(it) })?;
    }
    for user in &record.users {
        if job.spec()?.spec.accounts.users.contains_key(user) {
            job.step(&["user", "rotate", generation::application(user)]).await?;
        }
    }
    for holder in missing(job, record)? {
        job.step(&Vec::from_iter(holder.renewal_command().split(' ').skip(1))).await?;
    }
    Ok(())
}

/// Deletes the old users, and drops the old CA.
pub(super) async fn retire(job: &mut Job<'_>, record: &Offboarding) -> Result<(), Failure> {
    for user in &record.users {
        if !generation::declared(&job.spec()?.spec.accounts, user).is_empty() {
            job.step(&["user", "rotate", generation::application(user), "--retire-old"]).await?;
        }
    }
    if trusts_old_ca(job, record)? {
        job.step(&["pki", "rotate", "--distributed"]).await?;
    }
    Ok(())
}
