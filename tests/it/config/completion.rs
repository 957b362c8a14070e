//! `kvd completion`: shells complete the commands and options of kvd.

use std::process::Command;

use harness::system_program;

use super::{kvd, text};

/// Runs commands in a shell after its completion script. Returns `None` if the shell is missing.
fn run(shell: &str, before: &str, commands: &str) -> Option<String> {
    let script = text(&kvd(&["completion", shell], &[]).stdout);
    let script = format!("{before}\n{script}\n{commands}");
    let output = Command::new(system_program(shell)?).args(["-c", &script]).output().unwrap();
    assert!(output.status.success() && output.stderr.is_empty(), "{commands}: {output:?}");
    Some(text(&output.stdout))
}

#[test]
fn bash_and_fish_complete_commands_options_and_values() {
    for (line, expected) in [
        ("kvd conf", "config"),
        ("kvd config ch", "check"),
        ("kvd --data-d", "--data-dir"),
        ("kvd --log-level de", "debug"),
        ("kvd --log-level=de", "debug"),
    ] {
        let previous = line.rsplit(' ').nth(1).unwrap();
        let bash = format!(
            "COMP_LINE='{line}' COMP_POINT={}; _kvd kvd '' {previous}; echo \"${{COMPREPLY[@]}}\"",
            line.len()
        );
        let fish = format!("complete --do-complete '{line}'");
        for offered in [run("bash", "", &bash), run("fish", "", &fish)].into_iter().flatten() {
            assert_eq!(offered.trim_end().trim_start_matches("--log-level="), expected, "{line}");
        }
    }
}

#[test]
fn zsh_gets_the_options_with_their_values() {
    let before = "compdef() { :; }; _arguments() { print -l -- $@; }";
    let Some(specs) = run("zsh", before, "_kvd") else { return };
    for spec in ["--data-dir=:value:_files\n", "--log-level=:value:(debug ", "--auto-tls\n"] {
        assert!(specs.contains(spec), "no {spec} in {specs}");
    }
}

#[test]
fn an_unknown_shell_is_refused() {
    let output = kvd(&["completion", "csh"], &[]);
    assert_eq!(output.status.code(), Some(2));
    assert!(text(&output.stderr).contains("give bash, fish or zsh"), "{output:?}");
}
