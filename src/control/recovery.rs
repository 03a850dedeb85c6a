//! A recovery as the control log tells it: what was asked, heard, chosen and done. Whoever leads goes on from here
//! (docs/decisions/0025-recovery-is-driven-by-the-control-group.md).

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use base::{Epoch, MemberId};
use lineage::{
    Access, Attempt, Attestation, Choice, Class, Configuration, Evidence, Loss, VoterReport,
};
use serde::{Deserialize, Serialize};
use spec::Lineage;
use uuid::Uuid;

use crate::salvage::Salvage;

/// Version of the entries with which recoveries came.
pub const RECOVERY_VERSION: u32 = 7;
/// The same of restores: recoveries that begin with a backup though logs are whole.
pub const RESTORE_VERSION: u32 = 9;

/// One attempt, from its beginning to its end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recovery {
    /// Number of the attempt in this control group, from 1: what `report` names.
    pub id: u64,
    /// What the hosts promise.
    pub attempt: Attempt,
    /// What was asked.
    pub question: RecoveryRequest,
    /// Wall time of its beginning, in milliseconds since 1970.
    pub begun_ms: u64,
    /// How far it came.
    pub phase: Phase,
    /// What was heard of each voter.
    pub words: BTreeMap<MemberId, VoterReport>,
    /// What was chosen, and what may be lost by it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub chosen: Option<Chosen>,
    /// Voters whose hosts have accepted the choice, durably.
    #[serde(default)]
    pub accepted: BTreeSet<MemberId>,
    /// The hosts whose delta recorders have stored their buffers, and the access control that each observed last. Since version 12.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub recorders: BTreeMap<String, Option<Access>>,
    /// How the log was combined with backups and deltas. Since version 12.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub salvage: Option<Salvage>,
    /// The image of the seed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image: Option<Image>,
    /// Nodes whose hosts hold a dir that was built from it: what becomes of each.
    #[serde(default)]
    pub built: BTreeMap<String, Built>,
    /// What happened, oldest first.
    #[serde(default)]
    pub timeline: Vec<Told>,
    /// Wall time of its end.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended_ms: Option<u64>,
}

/// What a recovery is begun with.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoveryRequest {
    /// The cluster.
    pub cluster: Uuid,
    /// The lineage that is to be replaced.
    pub replaces: Epoch,
    /// Why, in a sentence.
    pub why: String,
    /// Whether a person asked for it; else the cluster did by itself.
    pub by_hand: bool,
    /// The most log entries that may be lost; none is: whatever the evidence says, and be it unknown.
    pub loss_max: Option<u64>,
    /// The voters by the manager's own record, and who is asked about each.
    pub voters: BTreeMap<MemberId, Asked>,
    /// Voters whose hosts a person has confirmed to be off for good.
    #[serde(default)]
    pub confirmed: BTreeSet<MemberId>,
    /// Whether the voters were given the time to elect a leader by themselves.
    pub restart_failed: bool,
    /// A backup to begin with if no log is whole.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub snapshot: Option<SnapshotFile>,
}

/// A file as `etcdctl snapshot save` writes it, on a voter's host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotFile {
    /// The host; empty where one agent has all nodes.
    pub host: String,
    /// Its absolute path there.
    pub path: String,
    /// Whether it takes the place of the logs though they may be whole: a person wants an earlier state. Since version 9.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub restores: bool,
}

/// A voter's node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Asked {
    /// Its name.
    pub node: String,
    /// The host whose agent keeps it; empty where one agent has all nodes.
    pub host: String,
    /// What its peers use.
    pub peer_urls: Vec<String>,
}

/// How far a recovery came. It only moves forward.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Phase {
    /// Nodes are stopped, and their hosts promise and tell.
    Gathering,
    /// A seed is chosen: hosts accept it, the image is made and distributed.
    Chosen,
    /// The new lineage is in force: its dirs are put into place and started.
    Opened,
    /// It is over, and the new lineage serves.
    Closed,
    /// It was given up: the old lineage may run again.
    Aborted,
}

/// The decision.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Chosen {
    /// The new lineage and its seed.
    pub choice: Choice,
    /// What may be lost.
    pub loss: Loss,
    /// Whether an earlier attempt had made the choice.
    pub is_adopted: bool,
}

/// The file that all members of the new lineage are built from.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Image {
    /// The host that has it.
    pub host: String,
    /// Its digest, hexadecimal.
    pub sha256: String,
    /// Its size.
    pub bytes: u64,
    /// The revision of the key space in it.
    pub revision: i64,
    /// Whether no member has served it yet. No lineage is opened until one has. Since version 12.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_unverified: bool,
}

/// A node of the new lineage.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Built {
    /// Its dir is built, beside the old one, as one of these members.
    Staged(BTreeSet<String>),
    /// Its dir is in place; what was there is put away, as this says.
    Installed(String),
}

/// A line of the timeline.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Told {
    /// Wall time, in milliseconds since 1970.
    pub at_ms: u64,
    /// What happened.
    pub text: String,
}

impl Phase {
    /// Whether nothing more comes of it.
    #[must_use]
    pub(crate) const fn is_over(self) -> bool {
        matches!(self, Self::Closed | Self::Aborted)
    }

    /// Its word.
    #[must_use]
    pub const fn word(self) -> &'static str {
        match self {
            Self::Gathering => "gathering",
            Self::Chosen => "chosen",
            Self::Opened => "opened",
            Self::Closed => "closed",
            Self::Aborted => "aborted",
        }
    }
}

impl Recovery {
    /// Whether it is under way, and takes a host for one that is off for good.
    #[must_use]
    pub fn counts_on_loss_of(&self, host: &str) -> bool {
        let RecoveryRequest { confirmed, voters, .. } = &self.question;
        let is_there = |member| voters.get(member).is_some_and(|asked: &Asked| asked.host == host);
        matches!(self.phase, Phase::Gathering | Phase::Chosen) && confirmed.iter().any(is_there)
    }

    /// All that it has gathered.
    #[must_use]
    pub fn evidence(&self) -> Evidence {
        evidence(&self.question, self.attempt, self.words.clone())
    }

    /// What was chosen, while it counts.
    #[must_use]
    pub fn choice(&self) -> Option<&Choice> {
        self.chosen.as_ref().map(|chosen| &chosen.choice)
    }

    /// Whether anything is known of a voter but its silence.
    #[must_use]
    pub fn has_heard(&self, member: MemberId) -> bool {
        self.words.get(&member).is_some_and(|word| !matches!(word, VoterReport::Silent { .. }))
    }

    /// The highest revision that is known to have been committed, by the voters' high-water marks and by backups and deltas.
    #[must_use]
    pub fn highest_revision(&self) -> i64 {
        let marks = self.words.values().filter_map(|word| match word {
            VoterReport::Attested(word) => word.mark.map(|mark| mark.revision.get()),
            VoterReport::Confirmed { .. } | VoterReport::Silent { .. } => None,
        });
        marks.chain(self.salvage.as_ref().map(Salvage::highest)).max().unwrap_or_default()
    }

    /// The member that a node was.
    #[must_use]
    pub fn member_of(&self, node: &str) -> Option<MemberId> {
        let mut voters = self.question.voters.iter();
        voters.find(|(_, asked)| asked.node == node).map(|(member, _)| *member)
    }
}

impl RecoveryRequest {
    /// Whether a person wants an earlier state, however whole the logs are.
    #[must_use]
    pub fn restores(&self) -> bool {
        self.snapshot.as_ref().is_some_and(|file| file.restores)
    }

    /// What may be lost, in words.
    #[must_use]
    pub fn loss_words(&self, loss: Loss) -> String {
        if self.restores() { "what came after the backup".to_owned() } else { loss.to_string() }
    }

    /// The backup and the voter whose host has it, if it takes the place of the logs.
    #[must_use]
    pub fn begins_with_snapshot(&self, evidence: &Evidence) -> Option<(&SnapshotFile, MemberId)> {
        let file = self.snapshot.as_ref()?;
        // Its agent has answered, or it could not be asked for the file.
        let is_there =
            |member| !matches!(evidence.class(member), Class::Unknown(_) | Class::Fenced);
        let mut voters = self.voters.iter();
        let (member, _) =
            voters.find(|(member, asked)| asked.host == file.host && is_there(**member))?;
        let may = if file.restores { lineage::may_restore } else { lineage::lacks_only_a_log };
        may(evidence).then_some((file, *member))
    }
}

impl fmt::Display for SnapshotFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { host, path, .. } = self;
        if host.is_empty() { write!(f, "{path}") } else { write!(f, "{path} on {host}") }
    }
}

/// What these words add up to under an attempt. A person's confirmation comes with the voters of the manager's record.
#[must_use]
pub fn evidence(
    question: &RecoveryRequest,
    attempt: Attempt,
    words: BTreeMap<MemberId, VoterReport>,
) -> Evidence {
    let listed = (!question.confirmed.is_empty()).then(|| Configuration {
        index: base::Index::default(),
        term: base::Term::default(),
        voters: question.voters.keys().copied().collect(),
        learners: BTreeSet::new(),
    });
    let newest = words.values().filter_map(|word| match word {
        VoterReport::Attested(word) => word.configurations.iter().max(),
        VoterReport::Confirmed { .. } | VoterReport::Silent { .. } => None,
    });
    // What is told from outside is no older than what anybody knows.
    let listed = listed.map(|listed| match newest.max() {
        Some(newest) => Configuration { index: newest.index, term: newest.term, ..listed },
        None => listed,
    });
    Evidence {
        cluster: question.cluster,
        replaces: question.replaces,
        attempt,
        words,
        listed,
        restart_failed: question.restart_failed,
    }
}

/// A step of a recovery. Each names its attempt: one of an attempt that is over has no effect. Since version 7.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "step", rename_all = "kebab-case")]
pub enum RecoveryEntry {
    /// It begins. Refused while another one is under way, or for an epoch that is not above all that were used.
    Begin {
        /// What the hosts are to promise.
        attempt: Attempt,
        /// What is asked.
        question: RecoveryRequest,
    },
    /// A host has stopped its node, promised, and tells what it found. By its agent.
    Attested {
        /// Under which attempt.
        attempt: Attempt,
        /// The voter.
        member: MemberId,
        /// What it tells.
        attestation: Box<Attestation>,
    },
    /// Nothing is heard of a voter.
    Silent {
        /// Under which attempt.
        attempt: Attempt,
        /// The voter.
        member: MemberId,
        /// What was tried.
        reason: String,
    },
    /// The decision: whose log the new lineage begins with.
    Chosen {
        /// Under which attempt.
        attempt: Attempt,
        /// What was chosen.
        choice: Choice,
        /// What may be lost.
        loss: Loss,
        /// Whether an earlier attempt had made the choice.
        is_adopted: bool,
    },
    /// A host has accepted the choice, durably. By its agent.
    Accepted {
        /// Under which attempt.
        attempt: Attempt,
        /// The voter.
        member: MemberId,
    },
    /// A host's delta recorder has stopped and stored its buffer. By its agent. Since version 12.
    Flushed {
        /// Under which attempt.
        attempt: Attempt,
        /// The host.
        host: String,
        /// The access control that it observed last.
        access: Option<Access>,
    },
    /// The content of the image is decided. By the seed's agent. Since version 12.
    Salvaged {
        /// Under which attempt.
        attempt: Attempt,
        /// The content.
        salvage: Box<Salvage>,
    },
    /// A member that was made of the image has served a write and a read. By the seed's agent. Since version 12.
    Verified {
        /// Under which attempt.
        attempt: Attempt,
    },
    /// The image is made.
    Imaged {
        /// Under which attempt.
        attempt: Attempt,
        /// The image.
        image: Image,
    },
    /// A host's dir is built from the image.
    Staged {
        /// Under which attempt.
        attempt: Attempt,
        /// Its node.
        node: String,
        /// The members of the new lineage that it was built with.
        with: BTreeSet<String>,
    },
    /// The new lineage is in force. The first of `open` and `abort` wins.
    Open {
        /// Under which attempt.
        attempt: Attempt,
        /// It.
        lineage: Lineage,
    },
    /// A host's dir is in place.
    Installed {
        /// Under which attempt.
        attempt: Attempt,
        /// Its node.
        node: String,
        /// Where the old dirs are.
        text: String,
    },
    /// The new lineage serves.
    Closed {
        /// Under which attempt.
        attempt: Attempt,
        /// How it ended, in a sentence.
        text: String,
    },
    /// It is given up: the old lineage may run again. The first of `open` and `abort` wins.
    Abort {
        /// Under which attempt.
        attempt: Attempt,
        /// Why, in a sentence.
        reason: String,
    },
    /// Something worth a line of its report.
    Told {
        /// Under which attempt.
        attempt: Attempt,
        /// What.
        text: String,
    },
}

impl RecoveryEntry {
    /// Whether only agents of [`crate::salvage::SALVAGE_VERSION`] understand it.
    pub(crate) const fn needs_salvage_version(&self) -> bool {
        match self {
            Self::Flushed { .. } | Self::Salvaged { .. } | Self::Verified { .. } => true,
            Self::Imaged { image, .. } => image.is_unverified,
            _ => false,
        }
    }

    /// Its attempt.
    #[must_use]
    pub(crate) const fn attempt(&self) -> Attempt {
        match self {
            Self::Begin { attempt, .. }
            | Self::Attested { attempt, .. }
            | Self::Silent { attempt, .. }
            | Self::Chosen { attempt, .. }
            | Self::Accepted { attempt, .. }
            | Self::Flushed { attempt, .. }
            | Self::Salvaged { attempt, .. }
            | Self::Verified { attempt }
            | Self::Imaged { attempt, .. }
            | Self::Staged { attempt, .. }
            | Self::Open { attempt, .. }
            | Self::Installed { attempt, .. }
            | Self::Closed { attempt, .. }
            | Self::Abort { attempt, .. }
            | Self::Told { attempt, .. } => *attempt,
        }
    }
}
