//! A multi-host agent's own record: its member ID, its promise to form a group, and the group that
//! it belongs to. The record is stored with a checksum in `control/seat` before the log is created.

use std::path::{Path, PathBuf};

use disk::Disk;
use serde::{Deserialize, Serialize};

use crate::error::ControlError;

const LOCAL_AGENT_VERSION: u32 = 1;

/// This agent's identity and group membership.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocalAgent {
    version: u32,
    /// The control member ID. It is random, so an agent that loses its state becomes a new member.
    pub member: u64,
    /// Whether this agent lost earlier records. If so, it may join a group but never form one.
    pub lost: bool,
    #[serde(rename = "standing")]
    pub status: GroupStatus,
}

/// An agent's progress towards membership of a group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "standing", rename_all = "kebab-case")]
pub enum GroupStatus {
    /// The agent has no group and has made no promise.
    #[serde(rename = "blank")]
    Unassigned,
    /// The agent has promised to form this group, unless a higher ballot replaces the proposal.
    Promised {
        #[serde(rename = "founding")]
        proposal: GroupProposal,
    },
    /// The agent is a founding member of the group.
    Founder {
        #[serde(rename = "founding")]
        proposal: GroupProposal,
    },
    /// A committed membership change added the agent to an existing group.
    Enlisted {
        group: u64,
        /// The members at the time of joining. Used until the log provides them.
        contacts: Vec<Contact>,
    },
}

/// A proposal to form a group. Every founding member stores the same one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupProposal {
    /// Orders competing proposals; the higher ballot wins.
    pub ballot: u64,
    /// The group's random ID.
    pub group: u64,
    /// The founding members, ordered by member ID.
    pub members: Vec<Contact>,
}

/// An agent's identity and address.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Contact {
    /// The control member ID.
    pub member: u64,
    /// The host's name in the spec.
    pub host: String,
    /// `HOST:PORT`
    pub address: String,
}

impl GroupProposal {
    /// Whether the given agent is a founding member.
    #[must_use]
    pub(crate) fn includes(&self, member: u64, host: &str) -> bool {
        self.members.iter().any(|contact| contact.member == member && contact.host == host)
    }
}

impl LocalAgent {
    /// Creates a record with a new random member ID.
    #[must_use]
    pub fn fresh(lost: bool) -> Self {
        let member = rand::random_range(1..=u64::MAX);
        Self { version: LOCAL_AGENT_VERSION, member, lost, status: GroupStatus::Unassigned }
    }

    /// Returns the ID of the group that this agent belongs to.
    #[must_use]
    pub fn group(&self) -> Option<u64> {
        match &self.status {
            GroupStatus::Unassigned | GroupStatus::Promised { .. } => None,
            GroupStatus::Founder { proposal } => Some(proposal.group),
            GroupStatus::Enlisted { group, .. } => Some(*group),
        }
    }

    /// Returns the group's members at the time this agent joined.
    #[must_use]
    pub fn contacts(&self) -> &[Contact] {
        match &self.status {
            GroupStatus::Unassigned | GroupStatus::Promised { .. } => &[],
            GroupStatus::Founder { proposal } => &proposal.members,
            GroupStatus::Enlisted { contacts, .. } => contacts,
        }
    }

    /// Promises to form a group. Only a higher ballot replaces a promise, so of two proposals that
    /// share an agent, at most one is ever promised by all its members.
    ///
    /// # Errors
    /// Returns the reason for the refusal, to be sent to the proposer.
    pub fn promise(&mut self, proposal: GroupProposal, host: &str) -> Result<(), String> {
        let member = self.member;
        if self.lost {
            return Err(format!(
                "the agent on {host} lost its records, so it cannot form a new control group. An \
                 existing group must admit it"
            ));
        }
        if !proposal.includes(member, host) {
            return Err(format!(
                "the agent on {host} has ID {member:x}, which is not in the proposed control group"
            ));
        }
        match &self.status {
            GroupStatus::Promised { proposal: last } if *last == proposal => return Ok(()),
            GroupStatus::Promised { proposal: last } if last.ballot >= proposal.ballot => {
                let (last, ballot) = (last.ballot, proposal.ballot);
                return Err(format!(
                    "the agent on {host} has already accepted a competing proposal for the \
                     control group (ballot {last}; this one is {ballot})"
                ));
            }
            GroupStatus::Unassigned | GroupStatus::Promised { .. } => {}
            GroupStatus::Founder { .. } | GroupStatus::Enlisted { .. } => {
                return Err(format!("the agent on {host} already belongs to a control group"));
            }
        }
        self.status = GroupStatus::Promised { proposal };
        Ok(())
    }

    /// Joins the group once all members have promised. The caller has either joined already, or is
    /// this agent and has collected every promise. No other proposal with the same members can then
    /// be promised by all.
    ///
    /// # Errors
    /// Fails unless this agent's last promise was for the same members.
    pub fn begin(&mut self, proposal: GroupProposal) -> Result<(), String> {
        match &self.status {
            GroupStatus::Founder { proposal: own } if own.group == proposal.group => Ok(()),
            GroupStatus::Promised { proposal: last } if last.members == proposal.members => {
                self.status = GroupStatus::Founder { proposal };
                Ok(())
            }
            _ => Err(format!(
                "cannot join control group {:x}: it does not match the last proposal that this \
                 agent accepted",
                proposal.group
            )),
        }
    }

    /// Whether `proposal` is this agent's latest promise. Only then may it be the first to join.
    #[must_use]
    pub fn stands_by(&self, proposal: &GroupProposal) -> bool {
        matches!(&self.status, GroupStatus::Promised { proposal: last } if last == proposal)
    }

    /// Joins an existing group that has added this agent.
    ///
    /// # Errors
    /// Fails if `member` is not this agent's ID, or if the agent belongs to another group.
    pub fn enlist(
        &mut self,
        group: u64,
        member: u64,
        contacts: Vec<Contact>,
    ) -> Result<(), String> {
        if member != self.member {
            return Err(format!("this agent has ID {:x}, not {member:x}", self.member));
        }
        match self.group() {
            Some(own) if own == group => Ok(()),
            Some(own) => Err(format!("this agent already belongs to control group {own:x}")),
            None => {
                self.status = GroupStatus::Enlisted { group, contacts };
                Ok(())
            }
        }
    }
}

fn path(control: &Path) -> PathBuf {
    control.join("seat")
}

/// Reads the record from the control directory.
///
/// # Errors
/// Fails if the record exists but cannot be read (R13).
pub(crate) fn read(disk: &dyn Disk, control: &Path) -> Result<Option<LocalAgent>, ControlError> {
    let path = path(control);
    let read = disk::read_checked(disk, &path).map_err(ControlError::Unreadable)?;
    let Some(bytes) = read else { return Ok(None) };
    let local: LocalAgent = serde_json::from_slice(&bytes)
        .map_err(|source| ControlError::NotUnderstood { path: path.clone(), source })?;
    if local.version != LOCAL_AGENT_VERSION {
        return Err(ControlError::Broken(format!(
            "cannot read {}: its format (version {}) needs a newer etcd-manager. Install the \
             newer version on this host",
            path.display(),
            local.version
        )));
    }
    Ok(Some(local))
}

/// Writes the record durably.
pub(crate) fn write(
    disk: &dyn Disk,
    control: &Path,
    local: &LocalAgent,
) -> Result<(), ControlError> {
    let bytes = serde_json::to_vec(local).map_err(ControlError::Encode)?;
    disk.create_dir_all(control).map_err(ControlError::Inspect)?;
    disk::replace_checked(disk, &path(control), &bytes).map_err(ControlError::Inspect)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn proposal(ballot: u64, group: u64, agents: &[&LocalAgent]) -> GroupProposal {
        let contact = |(at, local): (usize, &&LocalAgent)| Contact {
            member: local.member,
            host: format!("h{at}"),
            address: String::new(),
        };
        GroupProposal { ballot, group, members: agents.iter().enumerate().map(contact).collect() }
    }

    #[test]
    fn at_most_one_of_two_concurrent_proposals_forms_a_group() {
        let (mut a, mut b) = (LocalAgent::fresh(false), LocalAgent::fresh(false));
        let (one, two) = (proposal(1, 11, &[&a, &b]), proposal(2, 22, &[&a, &b]));
        a.promise(one.clone(), "h0").unwrap();
        b.promise(one.clone(), "h1").unwrap();
        // Both have promised the first; then b promises the second.
        b.promise(two.clone(), "h1").unwrap();
        assert!(a.stands_by(&one) && !b.stands_by(&one), "b would not form the first group");
        a.begin(one.clone()).unwrap();
        assert!(a.promise(two, "h0").is_err(), "a has joined, so it refuses the second proposal");
        assert!(b.promise(one.clone(), "h1").is_err(), "promises never go back");
        b.begin(one).unwrap();
        assert_eq!((a.group(), b.group()), (Some(11), Some(11)), "b joins the group that a formed");
    }

    #[test]
    fn a_proposal_of_other_agents_is_not_followed() {
        let (mut a, b, c) =
            (LocalAgent::fresh(false), LocalAgent::fresh(false), LocalAgent::fresh(false));
        a.promise(proposal(1, 11, &[&a.clone(), &b]), "h0").unwrap();
        assert!(a.begin(proposal(2, 22, &[&a.clone(), &c])).is_err());
    }

    #[test]
    fn an_agent_that_lost_its_records_may_join_but_not_form_a_group() {
        let mut local = LocalAgent::fresh(true);
        let record = proposal(1, 11, &[&local]);
        assert!(local.promise(record, "h0").is_err());
        assert!(local.enlist(11, local.member ^ 1, Vec::new()).is_err(), "another incarnation");
        local.enlist(11, local.member, Vec::new()).unwrap();
        assert!(local.enlist(12, local.member, Vec::new()).is_err(), "one group only");
        assert_eq!(local.group(), Some(11));
    }

    #[test]
    fn a_record_that_is_damaged_is_unreadable_not_absent() {
        let directory = tempfile::tempdir().unwrap();
        let local = LocalAgent::fresh(false);
        write(&disk::RealDisk, directory.path(), &local).unwrap();
        assert_eq!(read(&disk::RealDisk, directory.path()).unwrap(), Some(local));
        disk::replace(&disk::RealDisk, &directory.path().join("seat"), b"checked-1 0 0\nx")
            .unwrap();
        assert!(matches!(
            read(&disk::RealDisk, directory.path()),
            Err(ControlError::Unreadable(_))
        ));
    }
}
