//! Reads the command line as Go's flag package does: one dash or two, `-flag=value`, `-flag value`,
//! bare switches.

use crate::{
    flags::{FEATURE_GATES, Flag, Given, IGNORED, Kind, Refusal, parse_gates, setting},
    versions::Program,
};

/// A parsed command line.
#[derive(Debug)]
pub struct Arguments {
    pub given: Given,
    /// Whether help was requested. Arguments after that flag are not parsed.
    pub help: bool,
    /// Obsolete flags that were accepted and ignored.
    pub ignored: Vec<String>,
}

/// Parses the arguments, excluding the program name.
///
/// # Errors
/// Returns Go's message, with exit status 2 for usage errors and 1 for positional arguments.
pub fn read_arguments(arguments: &[String]) -> Result<Arguments, Refusal> {
    let read = read_arguments_of(Program::OURS, arguments)?;
    let gates = read.given.text(FEATURE_GATES);
    parse_gates(gates).map_err(|error| {
        Refusal::usage(format!("invalid value {gates:?} for flag -{FEATURE_GATES}: {error}"))
    })?;
    Ok(read)
}

/// Parses the arguments of a running `program`. The result has canonical names. Since the program
/// has accepted them, a name of any version counts, which covers back-ported flags.
///
/// # Errors
/// As [`read_arguments`].
pub fn read_arguments_of(program: Program, arguments: &[String]) -> Result<Arguments, Refusal> {
    let find = |name: &str| if program.is_ours { program.flag(name) } else { setting(name) };
    let mut read = Arguments { given: Given::default(), help: false, ignored: Vec::new() };
    let mut rest = arguments.iter();
    while let Some(argument) = rest.next() {
        if argument == "--" {
            return rest.next().map_or(Ok(()), |argument| Err(stray(argument))).map(|()| read);
        }
        let Some(body) = bare(argument)? else { return Err(stray(argument)) };
        let (name, attached) = match body.split_once('=') {
            Some((name, value)) => (name, Some(value)),
            None => (body, None),
        };
        if matches!(name, "help" | "h") {
            read.help = true;
            return Ok(read);
        }
        let Some(flag) = find(name) else {
            if !IGNORED.contains(&name) {
                return Err(Refusal::usage(format!("flag provided but not defined: -{name}")));
            }
            if attached.is_none() && rest.next().is_none() {
                return Err(missing(name));
            }
            read.ignored.push(name.to_owned());
            continue;
        };
        let value = match (attached, flag.kind) {
            (Some(value), _) => value.to_owned(),
            (None, Kind::Bool) => "true".to_owned(),
            (None, _) => rest.next().ok_or_else(|| missing(name))?.clone(),
        };
        check(name, flag, &value)?;
        read.given.set_as(name, flag, value);
    }
    Ok(read)
}

/// Strips the leading dashes. Returns `None` if the argument is not a flag.
fn bare(argument: &str) -> Result<Option<&str>, Refusal> {
    let Some(body) = argument.strip_prefix('-').filter(|body| !body.is_empty()) else {
        return Ok(None);
    };
    let body = body.strip_prefix('-').unwrap_or(body);
    if body.is_empty() || body.starts_with('-') || body.starts_with('=') {
        return Err(Refusal::usage(format!("bad flag syntax: {argument}")));
    }
    Ok(Some(body))
}

fn check(name: &str, flag: &Flag, value: &str) -> Result<(), Refusal> {
    let Err(error) = flag.validate(value) else { return Ok(()) };
    Err(match flag.kind {
        Kind::Bool => {
            Refusal::usage(format!("invalid boolean value {value:?} for -{name}: parse error"))
        }
        // etcd validates these after parsing the command line, and exits with status 1.
        Kind::Members => Refusal::invalid(format!("error setting up initial cluster: {error}")),
        Kind::Retention => Refusal::invalid(format!("error parsing CompactionRetention: {error}")),
        _ if name == "auto-compaction-mode" => {
            Refusal::invalid(format!("unknown auto-compaction-mode {value:?}"))
        }
        _ => Refusal::usage(format!("invalid value {value:?} for flag -{name}: {error}")),
    })
}

fn missing(name: &str) -> Refusal {
    Refusal::usage(format!("flag needs an argument: -{name}"))
}

fn stray(argument: &str) -> Refusal {
    Refusal::invalid(match argument {
        "gateway" | "grpc-proxy" => format!(
            "'{argument}' is not supported by etcd-node. Run stock `etcd {argument} start --endpoints=HOST:PORT,...` in front of the etcd-node members"
        ),
        _ => format!("'{argument}' is not a valid flag"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_all(arguments: &[&str]) -> Result<Arguments, Refusal> {
        read_arguments(&arguments.iter().map(|&argument| argument.to_owned()).collect::<Vec<_>>())
    }

    #[test]
    fn flags_take_one_dash_or_two_and_values_attached_or_apart() {
        let read =
            read_all(&["-name=a", "--data-dir", "/d", "-pre-vote", "--unsafe-no-fsync=F"]).unwrap();
        assert_eq!(read.given.text("name"), "a");
        assert_eq!(read.given.text("data-dir"), "/d");
        assert!(read.given.switch("pre-vote"));
        assert!(!read.given.switch("unsafe-no-fsync"));
        assert!(!read.given.has("wal-dir"));
        assert!(read_all(&["-h", "--nope"]).unwrap().help);
        assert_eq!(read_all(&["--snapshot", "x"]).unwrap().ignored, ["snapshot"]);
    }

    #[test]
    fn invalid_arguments_fail_with_gos_messages() {
        for (arguments, exit, text) in [
            (&["--nope"][..], 2, "flag provided but not defined: -nope"),
            (&["--name"], 2, "flag needs an argument: -name"),
            (&["---name=x"], 2, "bad flag syntax: ---name=x"),
            (&["--=x"], 2, "bad flag syntax: --=x"),
            (&["--pre-vote=yes"], 2, "invalid boolean value \"yes\" for -pre-vote: parse error"),
            (
                &["--snapshot-count=-1"],
                2,
                "invalid value \"-1\" for flag -snapshot-count: must be at least 0",
            ),
            (&["--pre-vote", "false"], 1, "'false' is not a valid flag"),
            (&["--name=a", "--", "x"], 1, "'x' is not a valid flag"),
        ] {
            let refusal = read_all(arguments).unwrap_err();
            assert_eq!((refusal.exit, refusal.text.as_str()), (exit, text), "{arguments:?}");
        }
    }
}
