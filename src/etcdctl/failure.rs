//! Exit statuses, which are upstream's, and the error that ends a command.

pub(crate) const FAILED: u8 = 1;
/// A login failed, or a lease could not be read.
pub(crate) const BAD_CONNECTION: u8 = 2;
/// The standard input of `txn` or `watch` is invalid.
pub(crate) const INVALID_INPUT: u8 = 3;
/// A flag has a value that the command does not support.
pub(crate) const UNSUPPORTED: u8 = 4;
/// A stream ended before the command was finished.
pub(crate) const INTERRUPTED: u8 = 5;
pub(crate) const BAD_ARGUMENTS: u8 = 128;

/// An exit status, and a message for standard error unless it is empty.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Failure {
    pub(crate) status: u8,
    pub(crate) text: String,
}

impl Failure {
    pub(crate) fn new(status: u8, text: impl Into<String>) -> Self {
        Self { status, text: text.into() }
    }

    pub(crate) fn failed(text: impl Into<String>) -> Self {
        Self::new(FAILED, text)
    }

    pub(crate) fn arguments(text: impl Into<String>) -> Self {
        Self::new(BAD_ARGUMENTS, text)
    }

    /// A failure whose cause has been printed already.
    pub(crate) fn silent(status: u8) -> Self {
        Self::new(status, "")
    }

    pub(crate) fn with_status(self, status: u8) -> Self {
        Self { status, ..self }
    }
}
