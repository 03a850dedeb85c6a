//! Codes for the refusals that one agent sends and another acts on.
//!
//! A code travels in the metadata of a gRPC status.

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

    pub(crate) fn of(status: &Status) -> Option<Self> {
        let code = status.metadata().get(CODE_KEY)?;
        Self::ALL.into_iter().find(|refusal| code == refusal.code())
    }

    /// Builds the status. `message` completes the phrase that describes the refusal.
    pub(crate) fn status(self, code: tonic::Code, message: impl FnOnce(&str) -> String) -> Status {
        let mut status = Status::new(code, message(self.phrase()));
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

    const fn phrase(self) -> &'static str {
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
    fn a_refusal_is_recognised_by_its_code() {
        for refusal in GroupRefusal::ALL {
            let sent = refusal.status(Code::PermissionDenied, str::to_owned);
            let text_only = Status::new(sent.code(), sent.message());
            assert_eq!(GroupRefusal::of(&text_only), None);
            let code_only = Status::with_metadata(sent.code(), "reworded", sent.metadata().clone());
            let response = code_only.into_http::<tonic::body::Body>();
            let received = Status::from_header_map(response.headers()).unwrap();
            assert_eq!(GroupRefusal::of(&received), Some(refusal));
        }
    }
}
