//! Checks across nodes: names, addresses and directories must not collide, and some flags must be
//! equal on all members.

use std::path::PathBuf;

use crate::{
    address::Address,
    diagnostic::{Code, RawDiagnostic, Report, Severity},
    nodes::{CLIENT, Draft, PEER, Side},
    raw::Located,
};

/// Flags that etcd requires to be equal on all members.
const EQUAL: &[&str] = &[
    "auth-token",
    "auth-token-ttl",
    "election-timeout",
    "experimental-enable-lease-checkpoint",
    "experimental-enable-lease-checkpoint-persist",
    "heartbeat-interval",
];

/// Reports every collision.
pub(crate) fn check(
    drafts: &[Draft],
    state_dir: &Located<PathBuf>,
    log_dir: &Located<PathBuf>,
    backups: &[Located<PathBuf>],
    report: &mut Report<'_>,
) {
    check_names(drafts, report);
    check_listeners(drafts, report);
    for side in [CLIENT, PEER] {
        check_advertised(side, drafts, report);
    }
    let mut dirs = dirs(drafts, state_dir, log_dir);
    dirs.extend(backups.iter().map(|path| shared("backup directory", path)));
    check_dirs(&dirs, report);
}

/// Whether a directory on every machine would overlap one of the nodes' or the agent's.
pub(crate) fn is_taken(
    dir: &Located<PathBuf>,
    drafts: &[Draft],
    state_dir: &Located<PathBuf>,
    log_dir: &Located<PathBuf>,
) -> bool {
    dirs(drafts, state_dir, log_dir).iter().any(|it| overlap(it, &shared("", dir)))
}

fn check_names(drafts: &[Draft], report: &mut Report<'_>) {
    let named: Vec<&Located<String>> =
        drafts.iter().filter_map(|draft| draft.name.as_ref()).collect();
    for (at, name) in named.iter().enumerate() {
        if let Some(first) = named.iter().take(at).find(|first| first.value == name.value) {
            report.push(
                Severity::Error,
                RawDiagnostic {
                    code: Code::DuplicateName,
                    span: name.span.clone(),
                    reason: format!("duplicate node name {:?}", name.value),
                    remedy: "give each node a unique name".to_owned(),
                    also: Some((first.span.clone(), "first used here".to_owned())),
                },
            );
        }
    }
}

/// One listening address of a node.
struct Listener<'a> {
    node: usize,
    side: &'static str,
    machine: Option<&'a str>,
    url: &'a Located<Address>,
}

fn listeners(drafts: &[Draft]) -> Vec<Listener<'_>> {
    let sides = drafts.iter().enumerate().flat_map(|(node, draft)| {
        [
            (node, draft, CLIENT.name, &draft.client.listen[..]),
            (node, draft, PEER.name, &draft.peer.listen[..]),
            (node, draft, "metrics", draft.metrics.as_slice()),
        ]
    });
    sides
        .flat_map(|(node, draft, side, urls)| {
            let machine = draft.machine.as_deref();
            urls.iter().map(move |url| Listener { node, side, machine, url })
        })
        .collect()
}

/// Reports listeners on one machine that share an address, once per node and side.
fn check_listeners(drafts: &[Draft], report: &mut Report<'_>) {
    let all = listeners(drafts);
    let mut reported: Vec<(usize, &str)> = Vec::new();
    for (at, later) in all.iter().enumerate() {
        let clash = all.iter().take(at).find(|earlier| {
            let one_machine = earlier.machine.is_some() && earlier.machine == later.machine;
            let itself = earlier.node == later.node && earlier.side == later.side;
            one_machine
                && earlier.url.value.collides(&later.url.value)
                && !(itself && earlier.url.span == later.url.span)
        });
        let Some(earlier) = clash else { continue };
        let key = (later.node, later.side);
        if reported.contains(&key) {
            continue;
        }
        reported.push(key);
        let owner = |listener: &Listener<'_>| {
            let name = drafts.get(listener.node).map(|draft| draft.spec.name.as_str());
            format!("{} listener of node {}", listener.side, name.unwrap_or_default())
        };
        report.push(
            Severity::Error,
            RawDiagnostic {
                code: Code::AddressTaken,
                span: later.url.span.clone(),
                reason: format!(
                    "the {} ({}) conflicts with the {} ({})",
                    owner(later),
                    later.url.value,
                    owner(earlier),
                    earlier.url.value
                ),
                remedy: match later.side {
                    "metrics" => "give this node its own `metrics-port`",
                    _ => "give each listener a unique port with `client-port` and `peer-port`",
                }
                .to_owned(),
                also: Some((earlier.url.span.clone(), "first used here".to_owned())),
            },
        );
    }
}

/// Reports a URL that two nodes advertise, unless their listeners have already been reported.
fn check_advertised(side: Side, drafts: &[Draft], report: &mut Report<'_>) {
    let of = |draft: &'_ Draft| -> Vec<Located<Address>> {
        let urls = if side == CLIENT { &draft.client } else { &draft.peer };
        urls.advertise.clone()
    };
    for (at, draft) in drafts.iter().enumerate() {
        for url in of(draft) {
            let earlier = drafts.iter().take(at).find_map(|first| {
                let shared = of(first).into_iter().find(|other| other.value == url.value)?;
                let listens = listens_alike(side, first, draft);
                (!listens).then_some((first, shared))
            });
            let Some((first, shared)) = earlier else { continue };
            let reason = format!(
                "nodes {} and {} both advertise the {} URL {}",
                first.spec.name, draft.spec.name, side.name, url.value
            );
            report.push(
                Severity::Error,
                RawDiagnostic {
                    code: Code::AddressTaken,
                    span: url.span.clone(),
                    reason,
                    remedy: "give each node unique URLs".to_owned(),
                    also: Some((shared.span, "first used here".to_owned())),
                },
            );
        }
    }
}

fn listens_alike(side: Side, first: &Draft, second: &Draft) -> bool {
    let of = |draft: &'_ Draft| -> Vec<Address> {
        let urls = if side == CLIENT { &draft.client } else { &draft.peer };
        urls.listen.iter().map(|url| url.value.clone()).collect()
    };
    let (firsts, seconds) = (of(first), of(second));
    first.machine.is_some()
        && first.machine == second.machine
        && firsts.iter().any(|a| seconds.iter().any(|b| a.collides(b)))
}

/// A directory that has a single owner.
#[derive(Debug)]
struct Directory {
    path: Located<PathBuf>,
    /// For messages, such as `data directory of node n1`.
    owner: String,
    /// `None` if the directory exists on every machine.
    machine: Option<String>,
    /// The directories of one node may be nested.
    node: Option<usize>,
}

/// A directory that exists on every machine.
fn shared(owner: &str, path: &Located<PathBuf>) -> Directory {
    Directory { path: path.clone(), owner: owner.to_owned(), machine: None, node: None }
}

fn dirs(
    drafts: &[Draft],
    state_dir: &Located<PathBuf>,
    log_dir: &Located<PathBuf>,
) -> Vec<Directory> {
    let mut dirs =
        vec![shared("agent's state directory", state_dir), shared("log directory", log_dir)];
    for (at, draft) in drafts.iter().enumerate() {
        // An invalid name or host has been reported already, and would cause follow-up errors here.
        if draft.name.is_none() || draft.machine.is_none() {
            continue;
        }
        let named = draft
            .name
            .as_ref()
            .is_some_and(|name| drafts.iter().take(at).any(|first| first.spec.name == name.value));
        let own =
            [("data directory", Some(&draft.data_dir)), ("WAL directory", draft.wal_dir.as_ref())];
        for (what, path) in own {
            let Some(path) = path else { continue };
            let derived = draft.name.as_ref().is_some_and(|name| name.span == path.span);
            if !(named && derived) {
                dirs.push(Directory {
                    path: path.clone(),
                    owner: format!("{what} of node {}", draft.spec.name),
                    machine: draft.machine.clone(),
                    node: Some(at),
                });
            }
        }
    }
    dirs
}

/// Reports directories on one machine that are equal or nested.
fn check_dirs(dirs: &[Directory], report: &mut Report<'_>) {
    for (at, later) in dirs.iter().enumerate() {
        let clash = dirs.iter().take(at).find(|earlier| overlap(earlier, later));
        if let Some(earlier) = clash {
            let Directory { path, owner, .. } = later;
            let how = if path.value == earlier.path.value {
                "is also"
            } else if path.value.starts_with(&earlier.path.value) {
                "is inside"
            } else {
                "contains"
            };
            report.push(
                Severity::Error,
                RawDiagnostic {
                    code: Code::DirsOverlap,
                    span: path.span.clone(),
                    reason: format!(
                        "the {owner}, {}, {how} the {}, {}",
                        path.value.display(),
                        earlier.owner,
                        earlier.path.value.display()
                    ),
                    remedy: "use separate directories that are not nested".to_owned(),
                    also: Some((earlier.path.span.clone(), earlier.owner.clone())),
                },
            );
        }
    }
}

fn overlap(a: &Directory, b: &Directory) -> bool {
    let same_machine = match (&a.machine, &b.machine) {
        (Some(a), Some(b)) => a == b,
        _ => true,
    };
    let nested = a.path.value.starts_with(&b.path.value) || b.path.value.starts_with(&a.path.value);
    let one_node = a.node.is_some() && a.node == b.node && a.path.value != b.path.value;
    same_machine && nested && !one_node
}

/// Warns about flags in [`EQUAL`] that differ between nodes.
pub(crate) fn check_equal(drafts: &[Draft], report: &mut Report<'_>) {
    for flag in EQUAL {
        let mut values: Vec<Option<&String>> =
            drafts.iter().map(|draft| draft.spec.flags.get(*flag)).collect();
        values.dedup();
        let spot =
            drafts.iter().flat_map(|draft| &draft.flag_spans).find(|spot| spot.value == *flag);
        if let (true, Some(spot)) = (values.len() > 1, spot) {
            let reason = format!("`{flag}` is not the same on all nodes");
            let remedy = "set it once, under [defaults.flags]";
            report.warning(Code::FlagsDiffer, &spot.span, reason, remedy);
        }
    }
}
