//! Makes clap read command lines as Go's flag libraries do, and splits the lines of interactive
//! commands into words.

use std::{
    ffi::{OsStr, OsString},
    os::unix::ffi::{OsStrExt, OsStringExt},
};

use base::flags::{self, InvalidValue};
use bytes::Bytes;
use clap::{
    Arg, ArgAction, Command,
    error::{ContextKind, ErrorKind},
};

use crate::{
    console,
    failure::{BAD_ARGUMENTS, FAILED, Failure, INVALID_INPUT, UNSUPPORTED},
    go,
};

/// Allows `--switch=false`, repeated flags, values that start with a dash, and abbreviated commands.
pub(crate) fn like_go(command: Command) -> Command {
    command
        .infer_subcommands(true)
        .args_override_self(true)
        .max_term_width(100)
        .mut_args(flag_like_go)
        .mut_subcommands(like_go)
}

fn flag_like_go(flag: Arg) -> Arg {
    if flag.is_positional() {
        return flag;
    }
    if !matches!(flag.get_action(), ArgAction::SetTrue) {
        return flag.allow_hyphen_values(true);
    }
    let flag = match flag.get_default_values() {
        [] => flag.default_value("false").hide_default_value(true),
        _ => flag,
    };
    flag.action(ArgAction::Set)
        .num_args(0..=1)
        .require_equals(true)
        .default_missing_value("true")
        .value_name("BOOL")
        .value_parser(flags::parse_bool)
}

/// Makes the subcommand at `path`, such as `lease list`, accept more operands than it uses.
pub(crate) fn ignore_surplus(command: Command, path: &str) -> Command {
    if path.is_empty() {
        let surplus = Arg::new("surplus").num_args(1..).value_parser(clap::value_parser!(OsString));
        return command.arg(surplus.action(ArgAction::Append).hide(true));
    }
    let (name, rest) = path.split_once(' ').unwrap_or((path, ""));
    command.mut_subcommands(|child| {
        if child.get_name() == name { ignore_surplus(child, rest) } else { child }
    })
}

/// Moves the command's name in front of the flags, so that its own flags may precede it. As in
/// upstream, a flag that is not known to be a switch is assumed to have a value.
pub(crate) fn command_first(grammar: &Command, arguments: &[OsString]) -> Vec<OsString> {
    let is_switch = |word: &str| {
        let mut switches = grammar.get_arguments().filter(|flag| flag.is_require_equals_set());
        switches.any(|flag| flag.get_long() == word.strip_prefix("--"))
    };
    let (mut words, mut command) = (arguments.to_vec(), grammar);
    let (mut names_end, mut at) = (1, 1);
    while let Some(word) = words.get(at).map(|it| it.to_string_lossy()).filter(|it| it != "--") {
        if word.starts_with('-') {
            let is_bare = !word.contains('=') && (word.starts_with("--") || word.len() == 2);
            at += if is_bare && !is_switch(&word) { 2 } else { 1 };
            continue;
        }
        let Some(child) = command.find_subcommand(&*word) else { break };
        words[names_end..=at].rotate_right(1);
        (command, names_end, at) = (child, names_end + 1, at + 1);
    }
    words
}

/// Prints the help that was asked for, or converts the error.
pub(crate) fn help_or_failure(error: &clap::Error) -> Result<(), Failure> {
    match error.kind() {
        ErrorKind::DisplayHelp
        | ErrorKind::DisplayVersion
        | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
            console::write(error.to_string().as_bytes())
        }
        _ => Err(failure(error)),
    }
}

/// The command that `own` rejects and `other` has, if `arguments` name one.
pub(crate) fn command_of_other(
    arguments: &[OsString],
    mut own: Command,
    other: &Command,
) -> Option<String> {
    let error = own.try_get_matches_from_mut(arguments).err()?;
    let name = error.get(ContextKind::InvalidSubcommand)?.to_string();
    // In `member ls`, the unknown word follows a known command.
    let mut before = arguments.iter().skip(1).take_while(|word| **word != *name);
    let is_first = before.all(|word| own.find_subcommand(word).is_none());
    let is_unknown = is_first && error.kind() == ErrorKind::InvalidSubcommand;
    (is_unknown && other.find_subcommand(&name).is_some()).then_some(name)
}

/// `add` or `update`, if that `member` command has a surplus operand, like the peer URL of API v2.
pub(crate) fn member_verb_of_v2(arguments: &[OsString], v3: Command) -> Option<&'static str> {
    let words = command_first(&v3, arguments);
    let error = v3.try_get_matches_from(&words).err()?;
    let operand = error.get(ContextKind::InvalidArg)?.to_string();
    let is_url = error.kind() == ErrorKind::UnknownArgument && operand.contains("://");
    let [_, group, verb, ..] = words.as_slice() else { return None };
    ["add", "update"].into_iter().find(|it| is_url && *group == "member" && *verb == *it)
}

/// Upstream exits with 128 for wrong operands, and with 1 for wrong flags and commands.
pub(crate) fn failure(error: &clap::Error) -> Failure {
    let subject = error.get(ContextKind::InvalidArg).map(ToString::to_string);
    let is_operand = subject.is_some_and(|subject| !subject.starts_with('-'));
    let is_missing = error.kind() == ErrorKind::MissingRequiredArgument;
    let status = if is_operand || is_missing { BAD_ARGUMENTS } else { FAILED };
    Failure::new(status, error.to_string().trim_start_matches("error: ").trim_end())
}

pub(crate) fn integer(text: &str) -> Result<i64, InvalidValue> {
    flags::parse_integer(text, i64::MIN, i64::MAX)
}

pub(crate) fn lease_id(text: &str) -> Result<i64, String> {
    i64::from_str_radix(text, 16).map_err(|_error| "a lease ID is a hexadecimal number".to_owned())
}

pub(crate) fn member_id(text: &str) -> Result<u64, String> {
    u64::from_str_radix(text, 16)
        .map_err(|_error| "a member ID is a hexadecimal number; see `member list`".to_owned())
}

/// Reads the value of `--consistency`.
pub(crate) fn is_serializable(consistency: &str) -> Result<bool, Failure> {
    match consistency {
        "l" => Ok(false),
        "s" => Ok(true),
        other => {
            Err(Failure::new(UNSUPPORTED, format!("--consistency must be l or s, not {other:?}")))
        }
    }
}

/// An argument as a key or value, which need not be UTF-8.
pub(crate) fn bytes(argument: &OsStr) -> Bytes {
    Bytes::copy_from_slice(argument.as_bytes())
}

/// Splits a line at white space. A word in double quotes may have Go's escapes; a word in single
/// quotes is literal.
pub(crate) fn words(line: &[u8]) -> Result<Vec<OsString>, Failure> {
    let malformed = || {
        let line = String::from_utf8_lossy(line);
        Failure::new(INVALID_INPUT, format!("unclosed quote or invalid escape in: {line}"))
    };
    let (mut words, mut rest) = (Vec::new(), line.trim_ascii());
    while let Some((first, inside)) = rest.split_first() {
        let (word, after) = match first {
            b'"' => go::unquote(rest).ok_or_else(malformed)?,
            b'\'' => {
                let end = inside.iter().position(|byte| *byte == b'\'').ok_or_else(malformed)?;
                (inside[..end].to_vec(), &inside[end + 1..])
            }
            _ => {
                let end = rest.iter().position(u8::is_ascii_whitespace).unwrap_or(rest.len());
                (rest[..end].to_vec(), &rest[end..])
            }
        };
        words.push(OsString::from_vec(word));
        rest = after.trim_ascii_start();
    }
    Ok(words)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_may_precede_their_command() {
        let split = |line: &str| words(line.as_bytes()).unwrap();
        for (given, expected) in [
            ("e --consistency s get k", "e get --consistency s k"),
            ("e --debug -w json --user get get put", "e get --debug -w json --user get put"),
            ("e --keys=true lease -wjson timetolive 1", "e lease timetolive --keys=true -wjson 1"),
            ("e -- get k", "e -- get k"),
        ] {
            assert_eq!(command_first(&crate::commands::grammar(), &split(given)), split(expected));
        }
    }

    #[test]
    fn quotes_group_words() {
        let found = words(br#" put "a \"b\"\n"  'c \n' d"e "" "#).unwrap();
        assert_eq!(found, ["put", "a \"b\"\n", "c \\n", "d\"e", ""]);
        assert_eq!(words(b"put 'a").unwrap_err().status, INVALID_INPUT);
    }
}
