//! The protections that a spec must either use or decline in writing.
//!
//! A spec that leaves such a [`Choice`] open still parses, and is unprotected. A stored spec thus
//! keeps its meaning, and its cluster still starts and can be repaired. [`check`] refuses it as a
//! new spec, and [`write_out`] migrates it.

#[cfg(test)]
mod tests;

use std::ops::Range;

use toml_edit::{DocumentMut, Item, Value};

use crate::{
    cluster::{Binary, ClusterSpec, NodeSpec, RecoveryMode},
    diagnostic::{Code, Report, SpecErrors},
    edit::{self, EditError},
    keys::Table,
    load::Loaded,
    raw::{self, RawSpec},
    sections::RECOVERY_LOSS_MAX,
    tls::RESTRICT_PEERS,
};

const GATEWAY: &str = "enable-grpc-gateway";
const UNLIMITED_LOSS: &str =
    "an automatic recovery can lose acknowledged writes, and the spec names no limit";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Choice {
    Tls,
    PeerPort,
    Revocation,
    Gateway,
    ApiV2,
    Backups,
    Encryption,
    LossLimit,
}

/// Fails if `loaded` leaves a choice open that the `applied` spec does not.
///
/// # Errors
/// One for each such choice, with the line to add.
pub fn check(loaded: &Loaded, applied: Option<&Loaded>) -> Result<(), SpecErrors> {
    let inherited = applied.map_or_default(open);
    let mut report = Report::new(&loaded.spec.source, &loaded.text);
    for (choice, span) in open(loaded) {
        if inherited.iter().all(|(it, _)| *it != choice) {
            let (reason, remedy) = choice.explain(&loaded.spec);
            report.error(Code::OpenChoice, &span, reason, remedy);
        }
    }
    if report.has_errors() { Err(SpecErrors { diagnostics: report.finish() }) } else { Ok(()) }
}

/// States every open choice as the spec behaves, so that it passes [`check`]. Writes nothing.
///
/// # Errors
/// The file's layout cannot be edited.
pub fn write_out(loaded: &Loaded) -> Result<Loaded, EditError> {
    let lines = open(loaded).into_iter().map(|(choice, _)| choice.declined());
    with_lines(loaded, lines.collect())
}

/// Turns on the protections of managed TLS that the spec leaves open, for a new CA. Writes nothing.
///
/// # Errors
/// The file's layout cannot be edited.
pub fn protect_tls(loaded: &Loaded) -> Result<Loaded, EditError> {
    let choices = open(loaded).into_iter().map(|(choice, _)| choice);
    let of_tls = choices.filter(|it| matches!(it, Choice::PeerPort | Choice::Revocation));
    let lines =
        of_tls.filter(|_| loaded.spec.pki.is_some()).map(|it| (it.declined().0, true.into()));
    with_lines(loaded, lines.collect())
}

/// The open choices, each with the part of the file that raises it.
fn open(loaded: &Loaded) -> Vec<(Choice, Range<usize>)> {
    let raw = raw::read(&loaded.text, &mut Report::new(&loaded.spec.source, &loaded.text));
    let found = |choice: Choice| Some((choice, choice.raised_at(&loaded.spec, &raw)?));
    Choice::ALL.into_iter().filter_map(found).collect()
}

impl Choice {
    const ALL: [Self; 8] = [
        Self::Tls,
        Self::PeerPort,
        Self::Revocation,
        Self::Gateway,
        Self::ApiV2,
        Self::Backups,
        Self::Encryption,
        Self::LossLimit,
    ];

    /// `None` if the spec has made the choice, or does not need to.
    fn raised_at(self, spec: &ClusterSpec, raw: &RawSpec) -> Option<Range<usize>> {
        let given = |table: Table, key: &str| raw.section(table).given(key).cloned();
        let lacks = |table: Table, key: &str| given(table, key).is_none();
        let any = |test: fn(&NodeSpec) -> bool| spec.nodes.iter().any(test);
        let has_auth = spec.accounts.enabled == Some(true);
        let (is_open, span) = match self {
            Self::Tls => {
                let exposed = spec.nodes.iter().position(NodeSpec::serves_plaintext)?;
                (lacks(Table::Tls, "mode"), raw.nodes.get(exposed)?.given("host").cloned())
            }
            Self::PeerPort => (
                any(NodeSpec::admits_clients_as_peers) && lacks(Table::Tls, RESTRICT_PEERS),
                given(Table::Tls, "mode"),
            ),
            Self::Revocation => {
                (spec.pki.is_some() && lacks(Table::Tls, "renew"), given(Table::Tls, "mode"))
            }
            Self::Gateway => {
                let is_undecided = |node: &NodeSpec| {
                    node.binary != Binary::InTree
                        && node.has_flag("client-cert-auth")
                        && !node.flags.contains_key(GATEWAY)
                };
                let is_open = has_auth && spec.pki.is_none() && any(is_undecided);
                (is_open, given(Table::Auth, "enabled"))
            }
            Self::ApiV2 => {
                let allows =
                    raw.section(Table::Auth).switch("allow-v2").is_some_and(|it| *it.value);
                let is_open = has_auth && !allows && any(|it| it.has_flag("enable-v2"));
                (is_open, given(Table::Auth, "enabled"))
            }
            Self::Backups => {
                (spec.backup.is_none() && !raw.has(Table::Backup), given(Table::Cluster, "name"))
            }
            Self::Encryption => {
                let backup = spec.backup.as_ref()?;
                let is_exposed = !backup.stores.is_empty() && backup.key_file.is_none();
                (is_exposed && !backup.declines_encryption, given(Table::Backup, "to"))
            }
            Self::LossLimit => (
                spec.recovery.mode == RecoveryMode::Auto && lacks(Table::Recovery, "max-loss"),
                given(Table::Recovery, "mode"),
            ),
        };
        span.filter(|_| is_open)
    }

    /// The path and value of the key that states what an open choice means.
    fn declined(self) -> (&'static [&'static str], Value) {
        match self {
            Self::Tls => (&["tls", "mode"], "off".into()),
            Self::PeerPort => (&["tls", RESTRICT_PEERS], false.into()),
            Self::Revocation => (&["tls", "renew"], false.into()),
            Self::Gateway => (&["defaults", "flags", GATEWAY], true.into()),
            Self::ApiV2 => (&["auth", "allow-v2"], true.into()),
            Self::Backups => (&["backup", "enabled"], false.into()),
            Self::Encryption => (&["backup", "encryption"], "none".into()),
            Self::LossLimit => (&["recovery", "max-loss"], RECOVERY_LOSS_MAX.cast_signed().into()),
        }
    }

    /// The reason and the remedy.
    fn explain(self, spec: &ClusterSpec) -> (&'static str, String) {
        let (reason, protect, otherwise) = match self {
            Self::Tls => (
                "this node would serve plaintext on the network",
                "for a new cluster, add `mode = \"managed\"` under [tls] and run `etcd-manager pki init --file SPEC`; for a running one, see docs/access/tls.md",
                "To use plaintext",
            ),
            Self::PeerPort => (
                "any client's certificate could download all keys from the peer port",
                if spec.pki.is_some() {
                    "add `restrict-peers = true` under [tls]"
                } else {
                    "set the flag `peer-cert-allowed-cn`, or give the peers their own CA with `peer-trusted-ca-file`"
                },
                "To leave the port open",
            ),
            Self::Revocation => (
                "certificates could not be revoked",
                "add `renew = true` under [tls]; existing hosts then need issuers (docs/access/certificates.md)",
                "To do without revocation and automatic renewal",
            ),
            Self::Gateway => (
                "stock etcd's JSON gateway could run a client's request as the user in the member's certificate",
                "add `enable-grpc-gateway = false` under [defaults.flags]",
                "If a client needs the gateway",
            ),
            Self::ApiV2 => (
                "API v2 ignores the users and roles of the spec, so every client could use its keys",
                "move the keys with `etcd-manager migrate-v2`, and remove the flag `enable-v2`",
                "To serve API v2 regardless",
            ),
            Self::Backups => (
                "the cluster would have no backups, because their default directory overlaps another",
                "add a [backup] table with a directory in `to`",
                "To take no backups",
            ),
            Self::Encryption => (
                "backups would reach an object store unencrypted",
                "create the keys with `etcd-manager backup setup URL`",
                "To store backups unencrypted",
            ),
            Self::LossLimit if spec.auto_recovery_obstacle().is_some() => (
                UNLIMITED_LOSS,
                "stock etcd cannot bound that loss, so add `max-loss = \"any\"` under [recovery] to accept it",
                "To replace single members only",
            ),
            Self::LossLimit => (
                UNLIMITED_LOSS,
                "add `max-loss = 0` under [recovery] to allow only recoveries that lose nothing",
                "To recover also after most disks are lost",
            ),
        };
        let (path, value) = self.declined();
        let (key, tables) = path.split_last().expect("a path has a key");
        let tables = tables.join(".");
        (reason, format!("{protect}. {otherwise}, add `{key} = {value}` under [{tables}]"))
    }
}

fn with_lines(loaded: &Loaded, lines: Vec<(&[&str], Value)>) -> Result<Loaded, EditError> {
    if lines.is_empty() {
        return Ok(loaded.clone());
    }
    edit::rewrite(&loaded.spec.source, &loaded.text, |document| {
        for (path, value) in lines {
            set(document, path, value);
        }
        Ok(())
    })
}

/// Sets a key. A new table follows `[cluster]`, so that the nodes stay at the end of the file.
fn set(document: &mut DocumentMut, path: &[&str], value: Value) {
    let position = document["cluster"].as_table().and_then(toml_edit::Table::position);
    let mut item = document.as_item_mut();
    for name in path {
        if item.is_none() {
            let mut table = toml_edit::Table::new();
            table.set_implicit(true);
            table.set_position(position);
            *item = Item::Table(table);
        }
        item = &mut item[name];
    }
    *item = Item::Value(value);
}
