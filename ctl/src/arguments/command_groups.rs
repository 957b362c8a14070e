//! Lists the commands in `kvctl --help` by task.

use std::fmt::Write as _;

use clap::Command;

const GROUPS: [(&str, &str); 9] = [
    ("Keys", "get put edit del txn watch ls tree export import lease"),
    ("History and undo", "ui history diff undo kube"),
    ("Health", "status doctor endpoint alarm check"),
    ("Backups and space", "backups snapshot make-mirror du top compaction defrag"),
    ("Members", "member move-leader downgrade"),
    ("Access", "auth user role cert"),
    ("Coordination", "lock elect"),
    ("This program", "config options completion man version"),
    (
        "Verbs of etcd v2",
        "set mk update mkdir setdir updatedir rm rmdir exec-watch cluster-health backup",
    ),
];
const NAME_WIDTH: usize = 16;
const LINE_WIDTH: usize = 80;

/// Returns the program for its help page. Other commands are returned unchanged.
pub(crate) fn with_groups(program: Command) -> Command {
    let mut list = String::new();
    let header = *program.get_styles().get_header();
    for (title, names) in GROUPS {
        let _ = writeln!(list, "{header}{title}:{header:#}");
        for name in names.split(' ') {
            let Some(about) = program.find_subcommand(name).and_then(Command::get_about) else {
                return program;
            };
            let line = format!("  {name:NAME_WIDTH$}");
            let about = crate::format::fit::wrap(&[&about.to_string()], 0, LINE_WIDTH - line.len());
            let _ = writeln!(
                list,
                "{line}{}",
                about.replace('\n', &format!("\n{}", " ".repeat(line.len())))
            );
        }
        list.push('\n');
    }
    let template =
        format!("{{about}}\n\n{{usage-heading}} {{usage}}\n\n{list}{{all-args}}{{after-help}}");
    let program = program.mut_subcommands(|command| command.hide(true));
    program.override_usage("kvctl [OPTIONS] [COMMAND]").help_template(template)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    #[test]
    fn each_command_is_in_one_group() {
        let program = crate::cmd::Cli::command();
        let mut all: Vec<&str> = program.get_subcommands().map(Command::get_name).collect();
        let mut grouped: Vec<&str> =
            GROUPS.iter().flat_map(|(_, names)| names.split(' ')).collect();
        all.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, all);
    }
}
