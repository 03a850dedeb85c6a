//! The name of the running build. The program sets it at startup, because a commit ID that is
//! compiled into a library would make every commit recompile that library and its dependants.

use std::sync::OnceLock;

static NAME: OnceLock<&str> = OnceLock::new();

/// Sets the name, such as `1.1.0+70d7c812`. Only the first call has an effect.
pub fn set_build_name(name: &'static str) {
    NAME.get_or_init(|| name);
}

/// The name that the program has set, or else the version.
#[must_use]
pub fn build_name() -> &'static str {
    NAME.get().copied().unwrap_or(env!("CARGO_PKG_VERSION"))
}
