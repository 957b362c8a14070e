//! Checks the Markdown files of the repository: relative links, anchors, and paths in backticks. Runs the
//! commands of `README.md`.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use harness::{can_unshare, has_programs, workspace_binary};

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap().to_path_buf()
}

/// Returns the name of a directory entry if it belongs to the repository, and not to a build.
fn own_name(path: &Path) -> Option<String> {
    let name = path.file_name()?.to_string_lossy().into_owned();
    let is_built = ["target", "node_modules", ".git"].contains(&name.as_str());
    (!is_built).then_some(name)
}

/// Returns all Markdown files of the repository.
fn pages() -> Vec<PathBuf> {
    let (mut found, mut dirs) = (Vec::new(), vec![root()]);
    while let Some(dir) = dirs.pop() {
        for entry in fs::read_dir(dir).unwrap() {
            let path = entry.unwrap().path();
            match own_name(&path) {
                Some(_) if path.is_dir() => dirs.push(path),
                Some(name) if name.ends_with(".md") => found.push(path),
                _ => {}
            }
        }
    }
    assert!(found.len() > 10, "{found:?}");
    found
}

/// Splits a page into its text and its blocks of code. A line with a fence belongs to neither.
fn split(page: &str) -> (Vec<&str>, Vec<(&str, Vec<&str>)>) {
    let (mut text, mut blocks, mut is_code) = (Vec::new(), Vec::new(), false);
    for line in page.lines() {
        if let Some(language) = line.trim_start().strip_prefix("```") {
            is_code = !is_code;
            if is_code {
                blocks.push((language, Vec::new()));
            }
        } else if is_code {
            blocks.last_mut().expect("a block has begun").1.push(line);
        } else {
            text.push(line);
        }
    }
    assert!(!is_code, "a block of code does not end");
    (text, blocks)
}

/// Returns the anchor that GitHub gives a heading.
fn anchor(heading: &str) -> String {
    let kept = heading.chars().filter(|c| c.is_alphanumeric() || ['-', '_', ' '].contains(c));
    kept.collect::<String>().to_lowercase().replace(' ', "-")
}

fn anchors(page: &Path) -> BTreeSet<String> {
    let text = fs::read_to_string(page).unwrap();
    let headings = split(&text).0.into_iter().filter(|line| line.starts_with('#'));
    headings.map(|line| anchor(line.trim_start_matches('#').trim())).collect()
}

/// Returns the targets of the links in a line. Every second part between backticks is code.
fn links(line: &str) -> Vec<String> {
    let prose: String = line.split('`').step_by(2).collect();
    let targets = prose.split("](").skip(1).filter_map(|rest| rest.split_once(')'));
    targets.map(|(target, _)| target.to_owned()).collect()
}

/// Returns what is wrong with a link of a page.
fn broken(page: &Path, target: &str) -> Option<String> {
    if target.starts_with("https://") || target.starts_with("http://") {
        return None;
    }
    let (file, heading) = target.split_once('#').unwrap_or((target, ""));
    let path = match file {
        "" => page.to_path_buf(),
        file => page.parent().unwrap().join(file),
    };
    if !path.exists() {
        return Some(format!("no file for the link {target}"));
    }
    let is_known = heading.is_empty() || path.is_file() && anchors(&path).contains(heading);
    (!is_known).then(|| format!("no heading for the link {target}"))
}

/// Returns the path that a piece of code names, if it can only be one of the repository: it begins with one
/// of the folders of the root, or it is a page.
fn named_path<'a>(code: &'a str, folders: &BTreeSet<String>) -> Option<&'a str> {
    let word = code.split([' ', '*', ':']).next()?;
    let is_below = word.split_once('/').is_some_and(|(folder, _)| folders.contains(folder));
    (is_below || word.ends_with(".md")).then_some(word)
}

#[test]
fn links_and_paths_in_the_documentation_exist() {
    let root = root();
    let entries = fs::read_dir(&root).unwrap().map(|entry| entry.unwrap().path());
    let folders = entries.filter(|path| path.is_dir()).filter_map(|path| own_name(&path)).collect();
    let (mut found, mut links_seen, mut paths_seen) = (Vec::new(), 0, 0);
    for page in pages() {
        let name = page.strip_prefix(&root).unwrap().display().to_string();
        let text = fs::read_to_string(&page).unwrap();
        for line in split(&text).0 {
            for target in links(line) {
                links_seen += 1;
                found.extend(broken(&page, &target).map(|what| format!("{name}: {what}")));
            }
            for path in line.split('`').skip(1).step_by(2).filter_map(|it| named_path(it, &folders))
            {
                paths_seen += 1;
                if !root.join(path).exists() {
                    found.push(format!("{name}: there is no {path}"));
                }
            }
        }
    }
    assert!(found.is_empty(), "{}", found.join("\n"));
    assert!(links_seen > 50 && paths_seen > 50, "{links_seen} links, {paths_seen} paths");
}

/// A release changes the version in `Cargo.toml`, and adds it to the changelog.
#[test]
fn the_changelog_has_the_version_and_no_page_has_the_tag_of_an_image() {
    let changelog = fs::read_to_string(root().join("CHANGELOG.md")).unwrap();
    assert!(changelog.contains(concat!("\n## ", env!("CARGO_PKG_VERSION"), "\n")));
    for page in pages() {
        let text = fs::read_to_string(&page).unwrap();
        let has_tag = text.split("-kvd.").skip(1).any(|rest| rest.starts_with(char::is_numeric));
        assert!(!has_tag, "{}: write TAG", page.display());
    }
}

#[test]
fn the_contents_of_the_manual_have_every_page() {
    let docs = root().join("docs");
    let contents = fs::read_to_string(docs.join("README.md")).unwrap();
    for page in pages().iter().filter_map(|page| page.strip_prefix(&docs).ok()) {
        let page = page.display().to_string();
        assert!(page == "README.md" || contents.contains(&format!("]({page})")), "{page}");
    }
}

/// Commands of a block with the output that the page shows for each.
fn commands<'a>(lines: &[&'a str]) -> Vec<(&'a str, String)> {
    let mut commands: Vec<(&str, String)> = Vec::new();
    for line in lines {
        match line.strip_prefix("$ ") {
            Some(command) => commands.push((command, String::new())),
            None => writeln!(commands.last_mut().expect("a command").1, "{line}").unwrap(),
        }
    }
    commands
}

/// Commands that compile, which has been done.
const INSTALLING: [&str; 2] = ["cargo install ", "cargo test "];
/// Commands that run until they are stopped: the next one takes the place of the one before.
const SERVERS: [&str; 2] = ["cargo run", "cargo cluster"];

/// Functions of the shell that runs the commands.
const SHELL: &str = r#"
set -euo pipefail
ip link set lo up
server=
replace_server() {
  if [ -n "$server" ]; then kill "$server"; wait "$server" || true; fi
  # Emptied here, because the loop may read it before the new process has opened it.
  : >log
  eval "exec $1" >log 2>&1 &
  server=$!
  until grep -qE 'ready to serve client requests|Ctrl-C stops all members' log; do
    kill -0 "$server" || { cat log; exit 1; }
    sleep 0.1
  done
}
without_times() { sed -E 's/[0-9-]{10}T[0-9:+Z-]+//; s/ +/ /g' <<<"$1"; }
expect() {
  local shown
  shown=$(eval "$1")
  [ "$(without_times "$shown")" = "$(without_times "$2")" ] || { printf '%s\nprints\n%s\n' "$1" "$shown"; exit 1; }
}
"#;

#[test]
fn commands_of_the_readme_work() {
    let page = fs::read_to_string(root().join("README.md")).unwrap();
    let blocks = split(&page).1.into_iter().filter(|(language, _)| *language == "console");
    let (mut script, mut count) = (SHELL.to_owned(), 0);
    let quoted = |text: &str| format!("'{}'", text.replace('\'', r"'\''"));
    for (command, output) in blocks.flat_map(|(_, lines)| commands(&lines)) {
        if INSTALLING.iter().any(|start| command.starts_with(start)) {
            continue;
        }
        count += 1;
        let output = output.trim_end();
        if SERVERS.iter().any(|start| command.starts_with(start)) {
            let command = command.replace(SERVERS[0], "kvd").replace(SERVERS[1], "cluster");
            writeln!(script, "replace_server {}", quoted(&command)).unwrap();
        } else if output.is_empty() {
            writeln!(script, "{command}").unwrap();
        } else {
            writeln!(script, "expect {} {}", quoted(command), quoted(output)).unwrap();
        }
    }
    script.push_str("kill $server; wait $server || true\n");
    assert!(count >= 5, "{script}");

    // The ports are those of the page, so the processes need a network of their own.
    let namespaces = ["--map-root-user", "--net", "--pid", "--fork", "--kill-child"];
    let unshare = |command: &[&str]| {
        let dir = tempfile::tempdir().unwrap();
        let programs = workspace_binary("kvd").unwrap().parent().unwrap().display().to_string();
        let path = format!("{programs}:{programs}/examples:{}", std::env::var("PATH").unwrap());
        let mut unshare = Command::new("unshare");
        unshare.args(namespaces).args(command).current_dir(dir.path());
        unshare.env("PATH", path).env("HOME", dir.path()).env_remove("CARGO").output().unwrap()
    };
    if !has_programs(&["ip"]) || !can_unshare(&namespaces) {
        return;
    }
    let output = unshare(&["bash", "-c", &script]);
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    assert!(output.status.success(), "{}{}", text(&output.stdout), text(&output.stderr));
}
