//! Generates the pages of options, commands and metrics in `docs/reference` from the programs, and checks
//! that they are current. `UPDATE_GOLDENFILES=1` writes them.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::process::Command;

use harness::http::HttpRequest;
use harness::{Cluster, ClusterOptions, Members, Target, workspace_binary};

/// The part of a page above this line is written by hand.
const MARK: &str = "<!-- tests/it/reference.rs generates the rest of this page. -->\n";

fn path(page: &str) -> PathBuf {
    PathBuf::from(format!("{}/../docs/reference/{page}.md", env!("CARGO_MANIFEST_DIR")))
}

fn introduction(page: &str) -> String {
    fs::read_to_string(path(page)).unwrap().split_once(MARK).expect(MARK).0.to_owned()
}

fn check(page: &str, generated: &str) {
    let whole = format!("{}{MARK}{generated}", introduction(page));
    if std::env::var_os("UPDATE_GOLDENFILES").is_some() {
        fs::write(path(page), &whole).unwrap();
    }
    let stored = fs::read_to_string(path(page)).unwrap();
    let first = stored.lines().zip(whole.lines()).find(|(stored, new)| stored != new);
    assert!(
        stored == whole,
        "{page}.md is out of date; run this test with UPDATE_GOLDENFILES=1: {first:?}"
    );
}

/// `line` is a program with its commands.
fn help(line: &str) -> String {
    let mut words = line.split(' ');
    let mut command = Command::new(workspace_binary(words.next().unwrap()).unwrap());
    String::from_utf8(command.args(words).arg("--help").env_clear().output().unwrap().stdout)
        .unwrap()
}

/// Returns a text on one line, as a cell of a table.
fn cell(text: &str) -> String {
    let word = |word: &str| match word.starts_with("--") || word.contains(['_', '*', '<']) {
        true => {
            let code = word.trim_start_matches('(').trim_end_matches(['.', ',', ';', ':', ')']);
            word.replace(code, &format!("`{code}`"))
        }
        false => word.to_owned(),
    };
    text.split_whitespace().map(word).collect::<Vec<_>>().join(" ").replace('|', "\\|")
}

/// Returns the row for an option of `kvd --help`, without its first two dashes.
fn option_row(option: &str) -> String {
    let (usage, text) = option.split_once('\n').unwrap();
    let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
    let text = text.rsplit_once(" [env: ").unwrap().0;
    let (text, default) = match text.rsplit_once(" [default: ") {
        Some((text, default)) => (text, format!("`{}`", default.strip_suffix(']').unwrap())),
        None => (text, String::new()),
    };
    let usage = usage.trim_end_matches("[=true|false]").replace('|', "\\|");
    format!("| `--{usage}` | {default} | {} |\n", cell(text))
}

#[test]
fn the_page_of_options_is_current() {
    let mut page = String::new();
    for section in help("kvd").split("\n\n") {
        let Some((title, body)) = section.split_once(":\n") else { continue };
        if body.starts_with("  --") {
            page += &format!("\n## {title}\n\n| option | default | meaning |\n|---|---|---|\n");
            page.extend(format!("\n{body}").split("\n  --").skip(1).map(option_row));
        } else if title.starts_with("etcd's options") {
            page += &format!("\n## {title}\n\n{}\n", cell(body));
        }
    }
    check("options", &page);
}

/// Adds the help of a command and of those below it, without the paragraphs that `shared` has.
fn add_command(line: &str, shared: &str, page: &mut String) {
    let help = help(line);
    let own =
        help.lines().filter(|line| !line.contains("-h, --help")).collect::<Vec<_>>().join("\n");
    let is_own =
        |part: &&str| *part != "Options:" && !shared.split("\n\n").any(|it| it.trim_end() == *part);
    let own = own.split("\n\n").filter(is_own).collect::<Vec<_>>().join("\n\n");
    let level = "#".repeat(line.split(' ').count().max(2));
    *page += &format!("\n{level} {line}\n\n```text\n{own}\n```\n");
    // Between the usage and the options, under one heading or several.
    let is_list =
        |part: &&str| part.lines().next().is_some_and(|it| it.ends_with(':') && it != "Arguments:");
    let parts = help.split("\n\n").skip_while(|part| !part.starts_with("Usage:")).skip(1);
    let lists = parts.take_while(|part| !part.starts_with("Options:")).filter(is_list);
    let names =
        lists.flat_map(str::lines).filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
    let names = names.filter(|name| !name.starts_with('-'));
    let shared = if shared.is_empty() { &help } else { shared };
    for name in names.filter(|name| !["", "help"].contains(name)) {
        add_command(&format!("{line} {name}"), shared, page);
    }
}

#[test]
fn the_pages_of_commands_are_current() {
    for program in ["kvctl", "kvutl"] {
        let mut page = String::new();
        add_command(program, "", &mut page);
        check(program, &page);
    }
    let section =
        |name| format!("\n## kvd {name}\n\n```text\n{}```\n", help(&format!("kvd {name}")));
    check("kvd", &["init", "join", "restore", "recover", "up", "config"].map(section).concat());
}

/// The introduction of the page lists the metrics that a healthy member does not have.
#[tokio::test]
async fn the_page_of_metrics_is_current() {
    let cluster =
        Cluster::start_with(ClusterOptions::stable(Target::Kvd, 2).arg("--metrics=extensive"))
            .unwrap();
    let endpoint = cluster.node(cluster.leader().await.unwrap()).endpoint();
    crate::metrics::send_all_kinds(&endpoint);
    let text = HttpRequest::get(&endpoint, "/metrics").send().unwrap().text().unwrap();
    let comments = |kind: &str| -> BTreeMap<&str, &str> {
        text.lines().filter_map(|line| line.strip_prefix(kind)?.split_once(' ')).collect()
    };
    let (types, introduction) = (comments("# TYPE "), introduction("metrics"));
    let listed = introduction.split_once("## In some states").unwrap().1;
    let mut page =
        "\n## On every member\n\n| metric | type | meaning |\n|---|---|---|\n".to_owned();
    for (name, help) in comments("# HELP ") {
        if !listed.contains(&format!("| `{name}`")) {
            page += &format!("| `{name}` | {} | {} |\n", types[name], cell(help));
        }
    }
    check("metrics", &page);

    let sources = crate::tidy::sources().into_iter();
    let sources =
        sources.filter(|(path, _)| path.starts_with("server/src/") && path.contains("/metrics/"));
    let is_name = |text: &&str| {
        ["etcd_", "kvd_"].iter().any(|prefix| text.starts_with(prefix))
            && text.chars().all(|it| it.is_ascii_lowercase() || it == '_')
    };
    let mut missing = Vec::new();
    for (_, source) in sources {
        let names = source.split("#[cfg(test)]").next().unwrap().split('"').filter(is_name);
        let is_missing =
            |name: &&str| [&page, listed].iter().all(|it| !it.contains(&format!("| `{name}`")));
        missing.extend(names.filter(is_missing).map(str::to_owned));
    }
    assert!(missing.is_empty(), "metrics.md lacks {missing:?}");
}
