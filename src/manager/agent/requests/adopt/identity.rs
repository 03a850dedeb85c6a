//! Recovers the identity of a cluster that a manager ran before its state was lost.

use base::Epoch;
use lineage::Identity;

use crate::hosts::HostAnswer;

/// Why the identity in the data directories cannot be kept.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum IdentityError {
    #[error("{node}: {reason}")]
    Unusable { node: String, reason: String },
    #[error(
        "the data directories of {0} and {1} belong to different clusters or epochs. Check `data-dir` in the spec and the mounted disks"
    )]
    Mixed(String, String),
    #[error(
        "the cluster has epoch {found}, but these agents have already used epoch {used} for another cluster. Stop them, move their state directories aside, start them and adopt again"
    )]
    EpochUsed { found: Epoch, used: Epoch },
    #[error(
        "{0}: `binary` in the spec is not the kind of etcd that last ran on this data directory. \
         Correct it, or start the member manually and adopt without `--stopped`"
    )]
    OtherProgram(String),
}

/// The identity that all managed data directories share; none if no directory is managed, as with stock etcd.
pub(super) fn common(
    answers: &[HostAnswer],
    used: Epoch,
) -> Result<Option<Identity>, IdentityError> {
    let facts = answers.iter().flat_map(|answer| &answer.facts);
    agree(facts.flat_map(|facts| &facts.identities), used)
}

/// Checks that each stopped member would start with the right kind of program: exactly the directories of `etcd-node` have an identity.
pub(super) fn check_programs(answers: &[HostAnswer]) -> Result<(), IdentityError> {
    for facts in answers.iter().flat_map(|answer| &answer.facts) {
        let mut nodes = facts.nodes.iter();
        if let Some(node) =
            nodes.find(|it| it.is_program_ours != facts.identities.contains_key(&it.name))
        {
            return Err(IdentityError::OtherProgram(node.name.clone()));
        }
    }
    Ok(())
}

fn agree<'a>(
    found: impl IntoIterator<Item = (&'a String, &'a Result<Identity, String>)>,
    used: Epoch,
) -> Result<Option<Identity>, IdentityError> {
    let mut first = None;
    for (node, identity) in found {
        let unusable = |reason: &String| IdentityError::Unusable {
            node: node.clone(),
            reason: reason.clone(),
        };
        let identity = identity.as_ref().map_err(unusable)?;
        let (other, expected) = *first.get_or_insert((node, identity));
        if identity != expected {
            return Err(IdentityError::Mixed(other.clone(), node.clone()));
        }
        if identity.epoch <= used {
            return Err(IdentityError::EpochUsed { found: identity.epoch, used });
        }
    }
    Ok(first.map(|(_, identity)| identity.clone()))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn all_managed_directories_must_agree() {
        let identity = |epoch| Identity {
            cluster: uuid::Uuid::nil(),
            epoch: Epoch::new(epoch),
            token: "shop".to_owned(),
            cluster_id: None,
        };
        let check = |second, used| {
            let found = [("n1".to_owned(), Ok(identity(2))), ("n2".to_owned(), second)];
            agree(&BTreeMap::from(found), Epoch::new(used))
        };
        assert_eq!(agree([], Epoch::new(0)), Ok(None));
        assert_eq!(check(Ok(identity(2)), 1), Ok(Some(identity(2))));
        assert!(matches!(check(Ok(identity(1)), 0), Err(IdentityError::Mixed(..))));
        assert!(matches!(check(Ok(identity(2)), 2), Err(IdentityError::EpochUsed { .. })));
        assert!(matches!(check(Err(String::new()), 0), Err(IdentityError::Unusable { .. })));
    }
}
