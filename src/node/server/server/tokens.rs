//! Saves the simple tokens at a clean stop, and takes them back at the next start. A failure only
//! makes clients log in again.

use datadir::Layout;
use state::Machine;

use super::{Server, stop::StopReason};
use crate::auth::{
    Tokens,
    saved::{StoreState, TokenFile},
};

impl Server {
    /// Called by the apply thread after its last entry.
    pub(super) fn save_tokens(&self, machine: &Machine) {
        let Tokens::Simple(tokens) = &self.accounts.tokens else { return };
        let is_clean = *self.stop.borrow() == Some(StopReason::Requested);
        if is_clean && let Err(error) = self.token_file(machine).save(tokens, self.clock.as_ref()) {
            tracing::warn!(%error, "cannot save the tokens; clients must log in again");
        }
    }

    /// Called before the first entry is applied.
    pub(super) fn take_tokens(&self, machine: &Machine) {
        let tokens = match &self.accounts.tokens {
            Tokens::Simple(tokens) => Some(tokens),
            Tokens::None | Tokens::Jwt(_) => None,
        };
        if let Err(error) = self.token_file(machine).take(tokens, self.clock.as_ref()) {
            tracing::warn!(%error, "cannot read the saved tokens; clients must log in again");
        }
    }

    fn token_file(&self, machine: &Machine) -> TokenFile<'_> {
        let state = StoreState {
            cluster: self.cluster.get(),
            member: self.member.get(),
            index: machine.consistent_index().get(),
            auth_revision: machine.auth.revision(),
        };
        TokenFile {
            disk: self.disk.as_ref(),
            path: self.kv_path().with_file_name(Layout::TOKENS),
            state,
        }
    }
}
