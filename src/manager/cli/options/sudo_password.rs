//! The sudo password of the commands with `--ssh`, from `--sudo-password-file` or the terminal.

use std::{
    io::{self, Read, Write},
    path::{Path, PathBuf},
};

use clap::{Arg, ArgMatches, Command, value_parser};
use nix::sys::termios::{self, LocalFlags, SetArg, SpecialCharacterIndices};
use ops::{
    outcome::{Failure, USAGE},
    provision::ssh::sudo::use_password,
};

const ID: &str = "sudo-password-file";
const CONTROL_C: u8 = 3;

pub(crate) fn add_to(command: Command) -> Command {
    // A context's `--ssh` only opens tunnels.
    let command =
        command.mut_subcommands(|it| if it.get_name() == "context" { it } else { add_to(it) });
    if command.get_arguments().all(|it| it.get_long() != Some("ssh")) {
        return command;
    }
    let help = "File whose first line is the sudo password of the --ssh user [default: ask on the terminal if sudo needs one]";
    let option = Arg::new(ID).long(ID).value_name("FILE").value_parser(value_parser!(PathBuf));
    command.arg(option.env("ETCD_MANAGER_SUDO_PASSWORD_FILE").hide_env_values(true).help(help))
}

/// Chooses the source of the password. Without one, sudo must not need any.
pub(crate) fn select(mut matches: &ArgMatches, can_ask: bool) -> Result<(), Failure> {
    while let Some((_, inner)) = matches.subcommand() {
        matches = inner;
    }
    let Ok(Some(user)) = matches.try_get_one::<String>("ssh") else { return Ok(()) };
    if let Ok(Some(file)) = matches.try_get_one::<PathBuf>(ID) {
        let password = read(file)?;
        use_password(Box::new(move || Some(password.clone())));
    } else if can_ask {
        let prompt = format!("sudo password for {user} on the hosts: ");
        use_password(Box::new(move || ask(&prompt)));
    }
    Ok(())
}

fn read(file: &Path) -> Result<String, Failure> {
    // The path is not shown, in case the password itself was given.
    let unusable = |cause: &str| Failure::new(USAGE, format!("cannot use --{ID}: {cause}"));
    let text = disk::read_small(file).and_then(|it| io::read_to_string(disk::decoded(&*it)));
    let text = text.map_err(|error| unusable(&error.to_string()))?;
    first_line(&text).ok_or_else(|| unusable("the file's first line is empty"))
}

fn first_line(text: &str) -> Option<String> {
    let line = text.lines().next()?;
    (!line.is_empty()).then(|| line.to_owned())
}

fn ask(prompt: &str) -> Option<String> {
    let input = io::stdin();
    let original = termios::tcgetattr(&input).ok()?;
    let mut hidden = original.clone();
    // Ctrl-C ends the line instead of the process, so that echo is always turned on again.
    hidden.local_flags.remove(LocalFlags::ECHO | LocalFlags::ISIG);
    hidden.control_chars[SpecialCharacterIndices::VEOL as usize] = CONTROL_C;
    termios::tcsetattr(&input, SetArg::TCSAFLUSH, &hidden).ok()?;
    drop(write!(io::stderr(), "{prompt}"));
    // A terminal returns one line for each read.
    let mut line = [0_u8; 4096];
    let length = input.lock().read(&mut line);
    termios::tcsetattr(&input, SetArg::TCSANOW, &original).ok()?;
    drop(writeln!(io::stderr()));
    first_line(str::from_utf8(&line[..length.ok()?]).ok()?.strip_suffix('\n')?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_password_is_the_first_line_with_its_spaces() {
        for text in [" a b ", " a b \n\n", " a b \r\nuser: ann\r\n"] {
            assert_eq!(first_line(text).as_deref(), Some(" a b "));
        }
        assert_eq!(first_line("\na"), None);
    }
}
