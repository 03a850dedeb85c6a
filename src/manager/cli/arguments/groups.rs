//! Lists the commands under headings in the top-level help. clap allows one heading per program, so
//! each group is rendered separately. The commands stay visible to man pages and completions.

use clap::Command;

use crate::commands::GROUPS;

/// Describes the `help` command, which clap adds only when it parses.
const HELP: &str = "Print this message or the help of a command";

/// Replaces the list of commands in the help of `program`. `layout` supplies the line width.
pub(super) fn add_to(program: Command, layout: &Command) -> Command {
    let row = |name: &&'static str| {
        let about = program.find_subcommand(name).and_then(Command::get_about);
        Command::new(name).about(about.cloned().unwrap_or_else(|| HELP.into()))
    };
    let groups = GROUPS.map(|(heading, names)| {
        let mut group = layout
            .clone()
            .disable_help_flag(true)
            .disable_help_subcommand(true)
            .help_template("{all-args}")
            .subcommand_help_heading(heading)
            .subcommands(names.iter().map(row));
        group.render_help().ansi().to_string()
    });
    let (groups, style) = (groups.join("\n"), *program.get_styles().get_header());
    program.help_template(format!(
        "{{about}}\n\n{{usage-heading}} {{usage}}\n\n{groups}\n{style}Options:{style:#}\n{{options}}{{after-help}}"
    ))
}
