//! `pki issue` for a user or application.

use base::certificates::newest;
use ops::{
    certificates::Contact,
    outcome::{Failure, Outcome, USAGE},
    reporter::Reporter,
};
use pki::store::{Holder, IssueRequest, Store};

use super::print;
use crate::{
    certificates::{locate::PkiLocation, records},
    ui::{Session, Ui},
};

pub(super) async fn issue(
    found: &PkiLocation,
    store: &Store,
    request: &IssueRequest,
    session: &mut Session,
) -> Result<Outcome, Failure> {
    let (name, holder) = (&request.name, request.holder);
    if !request.hosts.is_empty() {
        return Err(Failure::new(USAGE, "--san applies only to host certificates"));
    }
    let was_operator = store.is_operator(name);
    print(&store.issue(request)?, session);
    let own = found.own_certificate().filter(|it| it.name == *name && holder == Holder::Operator);
    if let Some(own) = own.filter(|_| request.renew)
        && own.install(store)?
    {
        session.line(&format!("updated  {}, which your context uses", own.file().display()));
    }
    records::exchange_if_reachable(found, store, Contact::Changing, session).await;
    if was_operator && holder != Holder::Operator {
        let after = if holder == Holder::Reader { "reader" } else { "client" };
        session.warning(&format!(
            "the role of {name} changed from operator to {after}, so the new \
             certificate cannot change the cluster. To undo this, run `etcd-manager pki issue \
             {name} --for operator --renew`, with the same --dir, --file or --context"
        ));
    }
    warn_of_demotion(found, store, name, session)?;
    Ok(Outcome::Done)
}

/// Warns if a holder's earlier certificates allow more than the one that was just issued.
fn warn_of_demotion(
    found: &PkiLocation,
    store: &Store,
    name: &str,
    ui: &mut Ui,
) -> Result<(), Failure> {
    let (ledger, now_ms) = (store.ledger()?, base::unix_ms(store.now));
    let old = ledger.left_by_demotion(name, now_ms).into_iter().max_by_key(|it| it.expires_ms);
    let new = newest(ledger.unrevoked().filter(|it| it.holder == name), now_ms).pop();
    let Some((old, new)) = old.zip(new) else { return Ok(()) };
    let remedy = if found.renews() {
        format!("run:\n  etcd-manager pki revoke {name}\n  {}", new.renewal_command())
    } else {
        "follow docs/access/certificates.md#replace-the-ca-offline".to_owned()
    };
    ui.warning(&format!(
        "the earlier {} certificate of {name} stays valid for {} days\nTo end that access, {remedy}",
        old.role,
        old.days_left(now_ms)
    ));
    Ok(())
}
