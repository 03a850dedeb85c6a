//! Codes for the refusals that one agent sends and another acts on.
//!
//! A code travels in the metadata of a gRPC status. Releases up to e3bad29 neither send nor read it:
//! they search the message for a fixed phrase. Every refusal therefore carries both.

use tonic::{Status, metadata::MetadataValue};

/// The metadata key of the code.
const CODE_KEY: &str = "etcd-manager-refusal";

/// A refusal that concerns membership of the control group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum GroupRefusal {
    /// The called agent has not joined a group yet.
    NoGroup,
    /// The called agent is in a different group than the one in the request.
    OtherGroup,
    /// The caller is not a member of the called agent's group.
    NotAMember,
}

impl GroupRefusal {
    const ALL: [Self; 3] = [Self::NoGroup, Self::OtherGroup, Self::NotAMember];

    /// Reads the code of a status. Without a code, looks for the phrase that older agents send.
    pub(crate) fn of(status: &Status) -> Option<Self> {
        let mut all = Self::ALL.into_iter();
        match status.metadata().get(CODE_KEY) {
            Some(code) => all.find(|refusal| code == refusal.code()),
            None => all.find(|refusal| status.message().contains(refusal.legacy_phrase())),
        }
    }

    /// Builds the status. `message` receives the phrase for older agents and must include it.
    pub(crate) fn status(self, code: tonic::Code, message: impl FnOnce(&str) -> String) -> Status {
        let mut status = Status::new(code, message(self.legacy_phrase()));
        debug_assert!(status.message().contains(self.legacy_phrase()), "{status}");
        status.metadata_mut().insert(CODE_KEY, MetadataValue::from_static(self.code()));
        status
    }

    const fn code(self) -> &'static str {
        match self {
            Self::NoGroup => "no-group",
            Self::OtherGroup => "other-group",
            Self::NotAMember => "not-a-member",
        }
    }

    /// The phrase that releases up to e3bad29 send and match. It must not be reworded.
    const fn legacy_phrase(self) -> &'static str {
        match self {
            Self::NoGroup => "this agent is in no group yet",
            Self::OtherGroup => "this agent is in group",
            Self::NotAMember => "is not in this group of agents",
        }
    }
}

#[cfg(test)]
mod tests {
    use tonic::Code;

    use super::*;

    #[test]
    fn refusals_of_release_e3bad29_are_recognized_by_their_text() {
        for (message, expected) in [
            ("this agent is in no group yet, so post is not for it", Some(GroupRefusal::NoGroup)),
            ("this agent is in group 1f, not in 0", Some(GroupRefusal::OtherGroup)),
            ("agent 7 of h1 is not in this group of agents", Some(GroupRefusal::NotAMember)),
            ("it knows of no spec", None),
        ] {
            assert_eq!(GroupRefusal::of(&Status::failed_precondition(message)), expected);
        }
    }

    #[test]
    fn a_refusal_carries_its_code_and_the_text_for_older_agents() {
        for refusal in GroupRefusal::ALL {
            let sent = refusal.status(Code::PermissionDenied, str::to_owned);
            let text_only = Status::new(sent.code(), sent.message());
            assert_eq!(GroupRefusal::of(&text_only), Some(refusal));
            let code_only = Status::with_metadata(sent.code(), "reworded", sent.metadata().clone());
            let response = code_only.into_http::<tonic::body::Body>();
            let received = Status::from_header_map(response.headers()).unwrap();
            assert_eq!(GroupRefusal::of(&received), Some(refusal));
        }
    }
}
