//! Lets a command flatten the plain settings of `ops`, which cannot derive [`Args`] themselves.

use std::{fmt::Debug, ops::Deref};

use clap::{ArgMatches, Args, Command, FromArgMatches, Id};

/// Command-line options that have a plain counterpart in `ops`.
pub(crate) trait Convert: Args {
    type Target: Debug;

    fn convert(self) -> Self::Target;
}

/// Parses like `A`, and dereferences to its plain counterpart.
#[derive(Debug)]
pub(crate) struct Parsed<A: Convert>(A::Target);

impl<A: Convert> Deref for Parsed<A> {
    type Target = A::Target;

    fn deref(&self) -> &A::Target {
        &self.0
    }
}

impl<A: Convert> FromArgMatches for Parsed<A> {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        Ok(Self(A::from_arg_matches(matches)?.convert()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

impl<A: Convert> Args for Parsed<A> {
    fn group_id() -> Option<Id> {
        A::group_id()
    }

    fn augment_args(command: Command) -> Command {
        A::augment_args(command)
    }

    fn augment_args_for_update(command: Command) -> Command {
        A::augment_args_for_update(command)
    }
}
