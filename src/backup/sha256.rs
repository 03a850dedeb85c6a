//! SHA-256 of bulk data. On processors without SHA instructions, AWS-LC is much faster than the
//! `sha2` crate.

use std::fmt;

use aws_lc_rs::digest::{Context, SHA256};

pub(crate) struct Sha256(Context);

impl Sha256 {
    pub(crate) fn new() -> Self {
        Self(Context::new(&SHA256))
    }

    pub(crate) fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    pub(crate) fn finish(self) -> [u8; 32] {
        self.0.finish().as_ref().try_into().expect("a SHA-256 has 32 bytes")
    }

    /// The hash of the bytes so far.
    pub(crate) fn digest(&self) -> Vec<u8> {
        self.0.clone().finish().as_ref().to_vec()
    }
}

impl fmt::Debug for Sha256 {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sha256").finish_non_exhaustive()
    }
}
