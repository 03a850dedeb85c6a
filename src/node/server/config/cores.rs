//! How many cores a member uses.

use std::num::NonZero;

/// The variable that limits stock etcd in the same way.
const VARIABLE: &str = "GOMAXPROCS";

/// The value of `GOMAXPROCS`, or else the cores that the CPU affinity and quota allow. Like etcd, the
/// member starts despite an invalid value.
pub(super) fn count(environment: &[(String, String)], notes: &mut Vec<String>) -> usize {
    let given = environment.iter().find(|(name, value)| name == VARIABLE && !value.is_empty());
    let given = given.and_then(|(_, value)| {
        let note = format!("ignoring {VARIABLE}={value:?}: give a positive number of cores");
        value.parse().inspect_err(|_| notes.push(note)).ok()
    });
    given.or_else(|| std::thread::available_parallelism().ok()).map_or(1, NonZero::get)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_positive_number_replaces_the_available_cores() {
        let available = count(&[], &mut Vec::new());
        for (value, cores, warnings) in
            [("77", 77, 0), ("", available, 0), ("0", available, 1), ("all", available, 1)]
        {
            let mut notes = Vec::new();
            assert_eq!(count(&[(VARIABLE.to_owned(), value.to_owned())], &mut notes), cores);
            assert_eq!(notes.len(), warnings, "{value}");
        }
    }
}
