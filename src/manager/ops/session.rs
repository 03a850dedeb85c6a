//! What every operation runs with. Its methods that reach or start an agent are in `connect`.

use std::{
    ops::{Deref, DerefMut},
    sync::Arc,
};

use crate::{environment::Environment, reporter::Reporter};

/// An operation's environment and reporter. A function that neither prints nor asks takes only the
/// [`Environment`].
///
/// A session dereferences to its reporter. `&mut Session<R>` coerces to `&mut Session`.
#[derive(Debug)]
pub struct Session<R: ?Sized = dyn Reporter> {
    pub environment: Arc<Environment>,
    pub reporter: R,
}

impl<R> Session<R> {
    pub fn new(environment: Environment, reporter: R) -> Self {
        Self { environment: Arc::new(environment), reporter }
    }
}

impl<R: ?Sized> Session<R> {
    /// The environment, for use while the session is borrowed to report.
    pub fn environment(&self) -> Arc<Environment> {
        self.environment.clone()
    }
}

impl<R: ?Sized> Deref for Session<R> {
    type Target = R;

    fn deref(&self) -> &R {
        &self.reporter
    }
}

impl<R: ?Sized> DerefMut for Session<R> {
    fn deref_mut(&mut self) -> &mut R {
        &mut self.reporter
    }
}
