//! The cut-over: completes the copy after writers are stopped, sends it to the new cluster, and checks that the source has not changed.

use tokio::time::{Instant, sleep};

use super::{
    MigrateRequest,
    activity::Activity,
    copier::{Copier, Round},
    error::MigrateError,
    survey::Survey,
    target::Target,
    v2_keys,
    workspace::Opening,
};
use crate::{
    restore::staging::{Staged, Staging},
    session::Session,
};

/// How often expiring leases may restart the cut-over.
const ROUNDS_MAX: u32 = 10;

pub(super) enum Attempt {
    /// The uploaded snapshot equals the source at this moment.
    Ready(Opening, Box<Staged>),
    /// The change, and what the operator must do about it.
    Changed(String),
}

/// The source must be the same before and after the work, and for at least `settle`.
pub(super) async fn prepare(
    copier: &mut Copier,
    target: &mut Target<'_>,
    staging: &mut Staging,
    MigrateRequest { settle, v2, .. }: &MigrateRequest,
    survey: &Survey,
    session: &mut Session,
) -> Result<Attempt, MigrateError> {
    let environment = &*session.environment();
    let had_v2_keys = survey.v2_content.is_some();
    for _ in 0..ROUNDS_MAX {
        let before = copier.source.observe().await?;
        let v2_before = v2.read_again(&mut copier.source, had_v2_keys, environment).await?;
        let started = Instant::now();
        let copy = Box::pin(copier.synchronize(Round::CutOver, session)).await?;
        session.step("sending the copy to the new cluster".to_owned());
        let keys = v2_before.clone();
        let bytes = copier.workspace.run(move |it| it.set_v2_keys(&keys)).await?;
        let staged = target.send(&copier.workspace.copy(), bytes, staging).await?;
        session.step("checking that the source is unchanged".to_owned());
        sleep(settle.saturating_sub(started.elapsed())).await;
        target.check_empty().await?;
        let v2_after = v2.read_again(&mut copier.source, had_v2_keys, environment).await?;
        let (after, mut activity) = Box::pin(copier.source.since(&before)).await?;
        if let Some(change) = v2_keys::change(&v2_before, &v2_after, v2_keys::now_ns(environment)) {
            activity = Activity::Clients(change);
        }
        let is_copied = copy.revision == after.revision
            && copy.access == after.access
            && copy.leases.iter().map(|lease| &lease.id).eq(&after.leases);
        match activity {
            Activity::Clients(change) => {
                let text = format!("the source is still in use: {change}. Stop all its writers");
                return Ok(Attempt::Changed(text));
            }
            Activity::None | Activity::Expiry if is_copied => {
                let path = staged.request.snapshot.clone();
                let opening =
                    Opening { path, keys: copy.keys, source: after, v2: v2.digest(&v2_before) };
                return Ok(Attempt::Ready(opening, Box::new(staged)));
            }
            Activity::None | Activity::Expiry => {
                session.aside("leases have ended in the source; completing the copy again");
            }
        }
    }
    let text = "leases keep expiring in the source. Wait until they have expired, or keep them alive with `etcdctl lease keep-alive`";
    Ok(Attempt::Changed(text.to_owned()))
}
