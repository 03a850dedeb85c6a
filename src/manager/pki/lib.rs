//! The PKI directory: a cluster's CA, and the certificates of its hosts, users and applications.
//! [`store::Store`] locks the directory, and issues, rotates and lists certificates. It works on files
//! only and contacts no agent. See docs/pki.md.

pub mod gitignore;
pub mod issue;
pub mod issuers;
pub mod ledger;
pub mod rotate;
pub mod show;
pub mod store;

#[cfg(test)]
mod tests;
