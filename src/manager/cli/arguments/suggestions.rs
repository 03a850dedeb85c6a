//! Replaces clap's guesses for commands that users expect, but that do not exist.

use clap::error::{ContextKind, ContextValue};

const TIPS: [(&str, &str); 2] = [
    ("restore", "use 'etcd-manager restore'"),
    ("upgrade", "'apply' performs upgrades; run 'etcd-manager explain docs/handbook/upgrades.md'"),
];

pub(crate) fn correct(mut error: clap::Error) -> clap::Error {
    let typed = error.get(ContextKind::InvalidSubcommand).map(ToString::to_string);
    if let Some((_, tip)) = TIPS.into_iter().find(|(name, _)| typed.as_deref() == Some(name)) {
        error.remove(ContextKind::SuggestedSubcommand);
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
    error
}
