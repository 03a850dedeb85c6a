//! Adds the changes of users, roles and the authentication switch to the plan of an `apply`.

mod difference;
mod state;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use base::versions::Capability;
use spec::{
    ClusterSpec, InitialState,
    accounts::{Declared, ROOT},
};

use self::difference::Difference;
pub use self::state::AccountState;
use crate::{
    account_change::AccountChange,
    action::{Action, Note, NoteKind, Plan, Rule, Step, Tolerance},
    assessment::Assessment,
    observation::{DataFormat, Fact, History, Observation},
    release::note,
};

const OPENS: &str = "authentication is enabled, so it can now serve clients on other machines";
const REFUSES_CLIENTS: &str =
    "clients without a user are refused from then on, and a running Patroni may need a restart";

/// The inputs of [`Input::extend`].
#[derive(Debug)]
pub struct Input<'a> {
    pub spec: &'a ClusterSpec,
    pub observation: &'a Observation,
    pub history: &'a History,
    /// The recorded names.
    pub declared: &'a Declared,
    pub state: &'a Fact<AccountState>,
}

impl Input<'_> {
    /// Extends the plan for the nodes. Users change first, so that they need no maintenance window, but
    /// never before a repair. R20: authentication is enabled last.
    pub fn extend(&self, plan: &mut Plan) {
        let lineage = self.history.lineage.known().and_then(Option::as_ref);
        let is_new = lineage.is_none_or(|it| it.initial_state == InitialState::New);
        let repairs = plan.steps.iter().any(|step| {
            matches!(
                step.action,
                Action::StartNode { .. }
                    | Action::Relaunch { .. }
                    | Action::AddLearner { .. }
                    | Action::Promote { .. }
                    | Action::RemoveMember { .. }
            )
        });
        let empty = AccountState::default();
        let state =
            self.state.known().or_else(|| (is_new && !plan.steps.is_empty()).then_some(&empty));
        let is_confined = self.observation.is_confined(self.spec);
        let bad_file = self.observation.bad_password_file();
        let opens = is_confined && bad_file.is_none() && state.is_some_and(|it| it.enabled);
        if is_confined {
            open_if(opens, plan);
        }
        if let Some(problem) = bad_file.or_else(|| self.locks_manager_out(state?)) {
            let kind = if repairs || self.history.is_started {
                NoteKind::Blocked
            } else {
                NoteKind::Refused
            };
            return plan.notes.push(Note { kind, ..problem });
        }
        let Some(state) = state else {
            return plan.notes.extend(self.unreadable(plan.is_converged()));
        };
        let epoch = lineage.map_or(0, |it| it.epoch.get());
        let owned = state.declared(self.declared, &self.spec.accounts, epoch);
        let Difference { mut changes, notes } =
            Difference::of(self.spec, state, &owned, &self.administrators());
        let enables = self.spec.accounts.enabled == Some(true) && !state.enabled;
        if (enables || !changes.is_empty()) && self.observation.stores_empty_passwords() {
            let text = "users cannot be changed while etcd 3.4 and 3.5 are mixed, which can store empty passwords";
            return plan.notes.push(note(
                NoteKind::Blocked,
                None,
                text.to_owned(),
                "finish the upgrade",
            ));
        }
        if self.spec.accounts.enabled == Some(false) && state.enabled {
            changes.push((AccountChange::Disable, "every client can then read and write all keys"));
        }
        let obstacle = self.unchecked_credentials().filter(|_| enables && plan.steps.is_empty());
        self.insert(plan, if is_new && !opens || repairs { plan.steps.len() } else { 0 }, changes);
        if enables && obstacle.is_none() {
            let reason =
                if is_new || is_confined { "the spec enables it" } else { REFUSES_CLIENTS };
            self.insert(plan, plan.steps.len(), vec![(AccountChange::Enable, reason)]);
        }
        plan.notes.extend(notes.into_iter().chain(obstacle));
    }

    fn insert(&self, plan: &mut Plan, at: usize, changes: Vec<(AccountChange, &str)>) {
        let now = Assessment::new(self.spec, self.observation, self.history).forecast();
        let (level, full) = match plan.steps[..at].last() {
            Some(step) => (step.tolerance.after, step.tolerance.full),
            None => (now.tolerance(), (now.voters() - 1) / 2),
        };
        let tolerance = Tolerance { before: level, during: level, after: level, full };
        let steps = changes.into_iter().map(|(change, reason)| Step {
            action: Action::Auth(change),
            reason: reason.to_owned(),
            tolerance,
        });
        plan.steps.splice(at..at, steps);
    }

    /// The users that the manager's certificates name under the spec.
    fn certificate_users(&self) -> BTreeSet<&str> {
        let hosts = self.observation.credentials.values().flatten();
        let named = hosts.flat_map(|it| &it.certificate_users).map(String::as_str);
        named
            .chain(self.spec.pki.as_ref().map(|_| ROOT))
            .filter(|_| self.spec.has_certificate_users())
            .collect()
    }

    /// `root`, which etcd requires, and the users that the manager acts as.
    fn administrators(&self) -> BTreeSet<&str> {
        let mut users = match &self.spec.auth {
            Some(auth) => [auth.user.as_str()].into(),
            None => self.certificate_users(),
        };
        users.insert(ROOT);
        users
    }

    /// R20: the manager must have a working user under the new spec, from the moment that it is recorded.
    fn locks_manager_out(&self, state: &AccountState) -> Option<Note> {
        let works = |user: &str| {
            !state.enabled || state.users.get(user).is_some_and(|it| it.contains(ROOT))
        };
        let by_certificate = self.certificate_users();
        let needs_user = state.enabled || self.spec.accounts.enabled == Some(true);
        if !needs_user || !by_certificate.is_empty() && by_certificate.into_iter().all(works) {
            return None;
        }
        let (text, remedy) = match self.spec.auth.as_ref().map(|auth| &auth.user) {
            None => (
                "with authentication, the manager would have no user with the role `root`"
                    .to_owned(),
                "set `user` and `password-file` under [auth]",
            ),
            Some(user) if !works(user) => (
                format!("the manager's user {user} does not exist or lacks the role `root`"),
                "first apply it as a [[user]] with that role, then name it under [auth]",
            ),
            Some(user) if state.rejected.contains(user) => (
                format!("etcd rejects the password in the file of the manager's user {user}"),
                "correct the file, or set its password with `etcd-manager ctl user passwd`",
            ),
            Some(_) => return None,
        };
        Some(Note { rule: Some(Rule(20)), ..note(NoteKind::Blocked, None, text, remedy) })
    }

    /// R20: authentication stays off until every agent is known to have credentials that will work.
    fn unchecked_credentials(&self) -> Option<Note> {
        let Observation { credentials, nodes, .. } = self.observation;
        let differ_by_host = self.spec.pki.is_none() || !self.spec.has_certificate_users();
        let why = if let Some((host, _)) =
            credentials.iter().find(|(_, it)| differ_by_host && it.is_none())
        {
            format!("the manager's credentials on {host} have been checked")
        } else {
            let mut serving =
                nodes.iter().filter(|node| self.spec.auth.is_none() && node.is_healthy());
            let node = serving.find(|node| node.running_flag("client-cert-auth").is_none())?;
            format!("{} takes users from certificates", node.name)
        };
        let text = format!("authentication stays off until {why}");
        Some(Note { rule: Some(Rule(20)), ..note(NoteKind::Wait, None, text, "") })
    }

    /// The note for unknown users, unless the lack of a quorum explains it.
    fn unreadable(&self, is_converged: bool) -> Option<Note> {
        let Fact::Unknown(why) = self.state else { return None };
        let lacks_rights = matches!(self.observation.missing_rights, Some(Fact::Known(_)));
        let kind = if lacks_rights { NoteKind::Blocked } else { NoteKind::Wait };
        (is_converged || self.observation.members.known().is_some())
            .then(|| note(kind, None, format!("cannot read the users and roles: {why}"), ""))
    }
}

/// Drops the restarts that would open a new cluster without authentication, or else explains them.
fn open_if(has_auth: bool, plan: &mut Plan) {
    plan.steps.retain_mut(|step| match &step.action {
        Action::RestartNode { changes, .. } => {
            if matches!(&changes[..], [only] if only.what == "listen-client-urls") {
                OPENS.clone_into(&mut step.reason);
            }
            has_auth
        }
        Action::MoveLeader { .. } => has_auth,
        _ => true,
    });
}

impl Observation {
    /// The note for a password file that a host cannot read, or that differs between hosts. No user is
    /// changed meanwhile.
    #[must_use]
    pub fn bad_password_file(&self) -> Option<Note> {
        let mut first = BTreeMap::new();
        for (host, found) in &self.credentials {
            let host = if host.is_empty() { "this machine" } else { host };
            for (user, checksum) in found.iter().flat_map(|it| &it.passwords) {
                let (other, expected) = *first.entry(user).or_insert((host, checksum));
                let text = match checksum {
                    Err(why) => format!("cannot read the password of user {user} on {host}: {why}"),
                    Ok(_) if checksum == expected => continue,
                    Ok(_) => {
                        format!("the password files of user {user} differ on {other} and {host}")
                    }
                };
                let remedy = "put the same file on every host, for example with `etcd-manager apply --ssh root --copy FILE`";
                return Some(note(NoteKind::Blocked, None, text, remedy));
            }
        }
        None
    }

    /// Whether stock 3.5 runs alongside an older member, which misreads the passwords in its log entries.
    #[must_use]
    pub fn stores_empty_passwords(&self) -> bool {
        let stock = self.nodes.iter().filter(|node| node.format() != Some(DataFormat::EtcdNode));
        let is_from_3_5 =
            stock.filter_map(|node| Some(node.version()?.release.can(Capability::AuthStatus)));
        BTreeSet::from_iter(is_from_3_5).len() > 1
    }
}
