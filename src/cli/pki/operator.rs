//! Keeps the certificates of saved contexts from expiring: renews one whose CA is on this machine,
//! and otherwise warns.

use std::path::Path;

use crate::{
    context::{self, Context},
    options::Environment,
    pki::{
        folder::{PEOPLE, Store, leaf},
        place::is_same,
    },
    screen::Screen,
};

/// Runs before a command. Problems are only warnings, because the command may not need a context.
pub(crate) fn refresh(environment: &Environment, screen: &mut Screen) {
    let Ok(contexts) = context::load() else { return };
    for context in &contexts.all {
        let Some(file) = &context.cert else { continue };
        let Ok(certificate) = leaf(file) else { continue };
        // An agent renews its own certificate.
        if certificate.host().is_some() || !certificate.is_near_expiry(environment.clock.wall()) {
            continue;
        }
        let name = &context.name;
        match renew(context, file, environment) {
            Ok(()) => screen.error(&format!("renewed your certificate for {name}")),
            Err(reason) => screen.error(&format!(
                "warning: your certificate for {name} is valid only until {}, and {reason}. On the \
                 machine with the CA, run `etcd-manager pki issue --renew --expiring`, then \
                 replace {} and its key",
                certificate.expires(),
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
