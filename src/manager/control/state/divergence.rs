//! Folds divergence entries into the state.

use crate::{
    divergence::{Divergence, DivergenceEntry},
    entry::Envelope,
    state::ControlState,
};

impl ControlState {
    /// The evidence against the node's current member, if it was outvoted.
    #[must_use]
    pub fn divergence(&self, node: &str) -> Option<&Divergence> {
        let current = self.node(node)?.member()?;
        self.divergent.get(node).filter(|it| (it.cluster, it.member) == current)
    }

    /// The nodes whose current member was outvoted.
    pub fn divergences(&self) -> impl Iterator<Item = (&String, &Divergence)> {
        self.divergent.iter().filter(|(node, _)| self.divergence(node).is_some())
    }

    pub(super) fn apply_divergence(
        &mut self,
        envelope: &Envelope,
        node: &str,
        entry: &DivergenceEntry,
    ) {
        match entry {
            DivergenceEntry::Found(divergence) => {
                self.divergent.insert(node.to_owned(), divergence.clone());
            }
            DivergenceEntry::Examined { member, finding } => {
                if let Some(known) = self.divergent.get_mut(node).filter(|it| it.member == *member)
                {
                    known.finding = Some(*finding);
                }
            }
            DivergenceEntry::Resolved => drop(self.divergent.remove(node)),
        }
        self.log(envelope, node, entry.event().1);
    }
}
