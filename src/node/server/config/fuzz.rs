//! The fuzz target `config`. An input that starts with `---` is a configuration file. Otherwise
//! each line is an environment variable (`ETCD_…=`) or an argument.

use std::collections::BTreeMap;

use base::flags::{self, Given};
use fuzzer::Outcome;

use super::{Config, Refusal, disposition, urls};

#[test]
fn config_means_the_same_as_flags_and_as_a_file() {
    fuzzer::run("config", target);
}

fn target(input: &[u8]) -> Outcome {
    let Ok(mut given) = read(&String::from_utf8_lossy(input)) else { return Outcome::Refused };
    if given.apply_gates().is_err() {
        return Outcome::Refused;
    }
    let mut expected = values(&given);
    let arguments: Vec<String> =
        expected.iter().map(|(name, value)| format!("--{name}={value}")).collect();
    assert_eq!(values(&flags::read_arguments(&arguments).unwrap().given), expected);

    // In a file, an empty value means unset. JSON is valid YAML only if it is printable.
    let is_printable = |value: &str| value.bytes().all(|byte| (b' '..=b'~').contains(&byte));
    expected.retain(|_, value| !value.is_empty() && is_printable(value));
    let (from_file, _) = flags::read_file(&serde_json::to_string(&expected).unwrap()).unwrap();
    assert_eq!(values(&from_file), expected);

    // The key files of `--auth-token` would be opened.
    Outcome::accepted_if(!given.text("auth-token").contains("-key") && build(&given).is_ok())
}

fn read(text: &str) -> Result<Given, Refusal> {
    if text.starts_with("---") {
        return flags::read_file(text).map(|(given, _)| given);
    }
    let (mut arguments, mut environment) = (Vec::new(), Vec::new());
    for line in text.lines() {
        match line.split_once('=').filter(|_| line.starts_with("ETCD_")) {
            Some((name, value)) => environment.push((name.to_owned(), value.to_owned())),
            None => arguments.push(line.to_owned()),
        }
    }
    let mut given = flags::read_arguments(&arguments)?.given;
    flags::read_variables(&mut given, &environment)?;
    Ok(given)
}

fn values(given: &Given) -> BTreeMap<&'static str, String> {
    given.iter().map(|(flag, value)| (flag.name, value.to_owned())).collect()
}

/// Runs the steps of [`super::load`] that read no files, and the computations that a start performs
/// on the settings.
fn build(given: &Given) -> Result<(), Refusal> {
    let config = Config::build(given, &mut Vec::new())?;
    disposition::check(given)?;
    config.tls.notes(&config.listen);
    urls::refuse_unserved(given, &config)?;
    assert!(config.settings.request_timeout() > config.settings.election);
    config.cluster.verify_listed(&config.settings.name)
}
