//! Verifies a certificate chain against a CA bundle, for handshakes (`verify`) and for files
//! (`check`). webpki or `fallback` checks signatures and paths; this module selects the trust
//! anchors that they get.

use rustls::{
    CertificateError, Error, RootCertStore,
    client::verify_server_cert_signed_by_trust_anchor,
    pki_types::{CertificateDer, UnixTime},
    server::{ParsedCertificate, WebPkiClientVerifier},
};

use crate::{
    check::Usage, fallback::Leaf, provider, reader, roots::Bundle, scope, settings::Suites,
    verify::other,
};

/// A presented certificate chain and its intended use.
pub(crate) struct Chain<'a> {
    pub(crate) leaf: &'a CertificateDer<'a>,
    pub(crate) intermediates: &'a [CertificateDer<'a>],
    pub(crate) usage: Usage,
    pub(crate) leaves: Leaves,
}

/// Which kinds of leaf are accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Leaves {
    /// Like Go, also accept X.509 v1 and `CA:TRUE` leaf certificates.
    AsGo,
    /// Accept only leaves that webpki accepts. Agents use this, because they need no compatibility
    /// with Go.
    Strict,
}

impl Chain<'_> {
    /// Accepts a leaf that is in the bundle, or that chains to a bundle certificate that may issue
    /// at `now`. Callers check host names and revocation.
    pub(crate) fn verify(&self, bundle: &Bundle, now: UnixTime) -> Result<(), Error> {
        let key = self.key();
        if !bundle.has_accepted(&key, now) {
            self.verify_uncached(bundle, now)?;
            bundle.note_accepted(key, std::iter::once(self.leaf).chain(self.intermediates), now);
        }
        Ok(())
    }

    /// Encodes every input of a verification except the bundle and the time.
    fn key(&self) -> Vec<u8> {
        let Self { leaf, intermediates, usage, leaves } = *self;
        let mut key = vec![usage as u8, leaves as u8];
        for der in std::iter::once(leaf).chain(intermediates) {
            key.extend(der.len().to_le_bytes());
            key.extend_from_slice(der);
        }
        key
    }

    fn verify_uncached(&self, bundle: &Bundle, now: UnixTime) -> Result<(), Error> {
        scope::check(self.leaf, self.intermediates).map_err(other)?;
        if bundle.contains(self.leaf)
            && let Some(leaf) = self.fallback().or_else(|| Leaf::ordinary(self.leaf))
        {
            return leaf.verify_itself(self.usage, now);
        }
        let Err(error) = self.verify_path(bundle.issuers(now), now) else { return Ok(()) };
        // The chain is rejected. Blame the trust anchor only if nothing else is wrong.
        self.verify_path(bundle.anchors(), now)?;
        let shown = std::iter::once(self.leaf).chain(self.intermediates);
        Err(bundle.issuer_fault(shown, now).unwrap_or(error))
    }

    /// Accepts a leaf that chains to one of `anchors`, ignoring the anchors' own validity and CA
    /// flags.
    pub(crate) fn verify_path(&self, anchors: RootCertStore, now: UnixTime) -> Result<(), Error> {
        if let Some(leaf) = self.fallback() {
            leaf.verify_itself(self.usage, now)?;
            return leaf.verify_issuer(self.intermediates, &anchors);
        }
        if self.usage == Usage::Client && reader::is_restricted(self.leaf) {
            return reader::verify(self.leaf, &anchors, now);
        }
        let provider = provider::provider(&Suites::default());
        if self.usage != Usage::Client {
            verify_server_cert_signed_by_trust_anchor(
                &ParsedCertificate::try_from(self.leaf)?,
                &anchors,
                self.intermediates,
                now,
                provider.signature_verification_algorithms.all,
            )?;
        }
        if self.usage != Usage::Server {
            WebPkiClientVerifier::builder_with_provider(anchors.into(), provider)
                .build()
                .map_err(|_no_anchors| CertificateError::UnknownIssuer)?
                .verify_client_cert(self.leaf, self.intermediates, now)?;
        }
        Ok(())
    }

    fn fallback(&self) -> Option<Leaf<'_>> {
        match self.leaves {
            Leaves::AsGo => Leaf::parse(self.leaf),
            Leaves::Strict => None,
        }
    }
}
