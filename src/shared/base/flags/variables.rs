//! Reads flags from `ETCD_*` environment variables, as etcd does.

use crate::{
    flags::{Given, Refusal, name_of_variable},
    versions::Program,
};

/// Adds the `ETCD_*` variables to `given`, and returns warnings to log.
///
/// # Errors
/// Fails on an invalid value. Like etcd 3.5, also fails if a variable's flag is on the command line
/// too.
pub fn read_variables(
    given: &mut Given,
    environment: &[(String, String)],
) -> Result<Vec<String>, Refusal> {
    read_variables_of(Program::OURS, given, environment)
}

/// Like [`read_variables`], for the variables that `program` reads. They get canonical names.
///
/// # Errors
/// As [`read_variables`].
pub fn read_variables_of(
    program: Program,
    given: &mut Given,
    environment: &[(String, String)],
) -> Result<Vec<String>, Refusal> {
    let mut notes = Vec::new();
    let is_etcds = |name: &str| name.starts_with("ETCD_") && !name.starts_with("ETCD_MANAGER_");
    for (name, value) in environment.iter().filter(|(name, _)| is_etcds(name)) {
        let Some(flag) = program.flag_of_variable(name) else {
            notes.push(format!("unrecognized environment variable {name}={value}"));
            continue;
        };
        if given.has(flag.name) {
            return Err(Refusal::invalid(format!(
                "conflicting environment variable {name} is shadowed by corresponding command-line flag (either unset environment variable or disable flag)"
            )));
        }
        if value.is_empty() {
            notes.push(format!("unrecognized environment variable {name}="));
        } else if flag.name == "version" {
            notes.push("cannot set special environment variable ETCD_VERSION".to_owned());
        } else {
            flag.validate(value).map_err(|error| {
                Refusal::invalid(format!("invalid value {value:?} for {name}: {error}"))
            })?;
        }
    }
    for (name, value) in environment.iter().filter(|(_, value)| !value.is_empty()) {
        let Some(name) = name_of_variable(name) else { continue };
        if let Some(flag) = program.flag(&name).filter(|flag| flag.name != "version") {
            given.set_as(&name, flag, value.clone());
        }
    }
    Ok(notes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::flags::read_arguments;

    fn variables(pairs: &[(&str, &str)]) -> Vec<(String, String)> {
        pairs.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())).collect()
    }

    #[test]
    fn variables_set_flags_missing_from_the_command_line() {
        let mut given = read_arguments(&["--name=a".to_owned()]).unwrap().given;
        let environment = variables(&[
            ("ETCD_DATA_DIR", "/d"),
            ("ETCD_NOPE", "1"),
            ("HOME", "/"),
            ("ETCD_WAL_DIR", ""),
        ]);
        let notes = read_variables(&mut given, &environment).unwrap();
        assert_eq!(given.text("name"), "a");
        assert_eq!(given.text("data-dir"), "/d");
        assert_eq!(
            notes,
            [
                "unrecognized environment variable ETCD_NOPE=1",
                "unrecognized environment variable ETCD_WAL_DIR="
            ]
        );
    }

    #[test]
    fn a_conflicting_or_invalid_variable_is_an_error() {
        let mut given = read_arguments(&["--name=a".to_owned()]).unwrap().given;
        let refusal = read_variables(&mut given, &variables(&[("ETCD_NAME", "b")])).unwrap_err();
        assert_eq!(refusal.exit, 1);
        assert!(refusal.text.contains("ETCD_NAME is shadowed"), "{}", refusal.text);
        let refusal =
            read_variables(&mut given, &variables(&[("ETCD_PRE_VOTE", "x")])).unwrap_err();
        assert_eq!(refusal.text, "invalid value \"x\" for ETCD_PRE_VOTE: must be true or false");
    }
}
