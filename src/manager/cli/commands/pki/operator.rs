//! Keeps the certificates of saved contexts from expiring: renews one whose CA is on this machine,
//! and otherwise warns.

use std::path::Path;

use ops::{
    connect::context::{self, Context},
    environment::Environment,
    reporter::Reporter,
};
use pki::store::{PEOPLE, Store, leaf};

use crate::{certificates::locate::is_same, ui::Session};

/// Runs before a command. Problems are only warnings, because the command may not need a context.
pub(crate) fn refresh(session: &mut Session) {
    let environment = &*session.environment();
    let Ok(contexts) = context::load() else { return };
    for context in &contexts.all {
        let Some(file) = &context.cert else { continue };
        let Ok(certificate) = leaf(file) else { continue };
        // An agent renews its own certificate.
        if certificate.host().is_some() || !certificate.is_near_expiry(environment.clock.wall()) {
            continue;
        }
        // No renewal can help, and a command that uses this context reports the cause.
        if context.credentials().expired_ca().is_some() {
            continue;
        }
        let name = &context.name;
        match renew(context, file, environment) {
            Ok(()) => session.error(&format!("renewed your certificate for {name}")),
            Err(reason) => session.warning(&format!(
                "your certificate for {name} is valid only until {}, and {reason}. Run \
                 `etcd-manager pki issue {} --for {} --renew --offline-key FILE`, or ask another \
                 operator for a new {}",
                certificate.expires(),
                certificate.common_name,
                if certificate.role() == Some(tls::Role::Reader) { "reader" } else { "operator" },
                file.display()
            )),
        }
    }
}

fn renew(context: &Context, file: &Path, environment: &Environment) -> Result<(), String> {
    let people = file.ancestors().nth(2);
    let is_in = |pki: &&Path| people.is_some_and(|people| is_same(people, &pki.join(PEOPLE)));
    let pki = context.pki.as_deref().filter(is_in).ok_or("it is not in a local PKI directory")?;
    let store = Store::open(environment.disk.clone(), pki, &*environment.clock);
    let renewed = store.and_then(|store| store.renew(file, None));
    renewed.map(drop).map_err(|error| format!("it cannot be renewed: {error}"))
}
