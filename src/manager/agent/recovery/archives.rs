//! Compares the logs that a recovery has archived. Members are stopped at different moments, and a
//! follower may lag, so only the longest log is known to hold every acknowledged write.

use base::MemberId;
use control::recovery::{Built, Recovery};
use lineage::{Candidates, Class, LogPosition};

use crate::recovery::view::name;

/// The intact log with the latest entry, once the recovery has replaced the members.
fn most_complete(recovery: &Recovery) -> Option<(MemberId, LogPosition)> {
    let evidence = recovery.evidence();
    lineage::choose(&Candidates::of(&evidence), &evidence).filter(|_| recovery.phase.has_opened())
}

/// Names the member, its host and the end of its log.
fn describe(recovery: &Recovery, member: MemberId, log: LogPosition) -> String {
    let (node, end) = (name(&recovery.request, member), log.last.index);
    let host = recovery.request.voters.get(&member).map(|it| &it.host).filter(|it| !it.is_empty());
    let host = host.map_or_default(|host| format!(" on {host}"));
    format!("that of {node}{host}, whose log ends at entry {end}")
}

/// The line of a restore's report that names the archive from which to undo it.
pub(super) fn report_line(recovery: &Recovery) -> Option<String> {
    let (best, log) = most_complete(recovery).filter(|_| recovery.request.restores())?;
    let (evidence, voters) = (recovery.evidence(), &recovery.request.voters);
    let intact = voters.keys().filter(|it| matches!(evidence.class(**it), Class::Live(_)));
    // Every acknowledged write is in a majority of the logs.
    let caveat = if intact.count() * 2 > voters.len() {
        ""
    } else {
        "; it may lack acknowledged writes, because no majority of the logs was read"
    };
    Some(format!("most complete archive: {}{caveat}", describe(recovery, best, log)))
}

/// A warning if `recovery` has replaced `member`, and another member had a later log.
#[must_use]
pub fn shorter_archive(recovery: &Recovery, member: MemberId) -> Option<String> {
    let (best, log) = most_complete(recovery)?;
    let node = &recovery.request.voters.get(&member)?.node;
    let own = match recovery.evidence().class(member) {
        Class::Live(own) if own.last >= log.last => return None,
        Class::Live(own) => format!("ends at entry {}", own.last.index),
        _ => "was damaged, unreadable or that of an outvoted member when the cluster was replaced"
            .to_owned(),
    };
    let location = match recovery.built.get(&name(&recovery.request, best)) {
        Some(Built::Installed(location)) => format!(" ({location})"),
        Some(Built::Staged(_)) | None => String::new(),
    };
    Some(format!(
        "this archive may LACK ACKNOWLEDGED WRITES: the log of {node} {own}. The most complete archive is {}{location}. Restore that one instead; see `etcd-manager report {}`",
        describe(recovery, best, log),
        recovery.id
    ))
}
