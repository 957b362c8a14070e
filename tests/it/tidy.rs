//! Rules for the code that a program can check: permitted dependencies, and the length of files.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Limits the lines of a file. A longer file has more than one subject.
const FILE_LINES_MAX: usize = 700;

/// The only reason for which a test may be ignored. `.ci/run` or `.ci/nightly` runs each of these.
const SECOND_TIER: &str = r#"#[ignore = "slow"]"#;

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap().to_path_buf()
}

/// Returns the path from the root, and the text, of every Rust file in the repository.
pub(crate) fn sources() -> Vec<(String, String)> {
    let mut found = Vec::new();
    let mut dirs = vec![root()];
    while let Some(dir) = dirs.pop() {
        for entry in fs::read_dir(dir).unwrap() {
            let path = entry.unwrap().path();
            let name = path.file_name().unwrap().to_string_lossy().into_owned();
            if path.is_dir() && name != "target" && !name.starts_with('.') {
                dirs.push(path);
            } else if name.ends_with(".rs") {
                let text = fs::read_to_string(&path).unwrap();
                let path = path.strip_prefix(root()).unwrap().to_string_lossy().into_owned();
                found.push((path, text));
            }
        }
    }
    assert!(found.len() > 50, "the sources are here");
    found
}

/// Returns the lines that are not comments, with their numbers.
fn code(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let lines = text.lines().enumerate().map(|(index, line)| (index + 1, line));
    lines.filter(|(_, line)| !line.trim_start().starts_with("//"))
}

/// Panics with all findings, so that one run shows everything.
fn expect_none(rule: &str, found: &[String]) {
    assert!(found.is_empty(), "{rule}:\n{}", found.join("\n"));
}

#[test]
fn every_file_has_a_description_and_is_short() {
    let (mut silent, mut long) = (Vec::new(), Vec::new());
    for (path, text) in sources() {
        let lines = text.lines().count();
        if !text.starts_with("//!") {
            silent.push(path.clone());
        }
        if lines > FILE_LINES_MAX {
            long.push(format!("{path}: {lines} lines"));
        }
    }
    expect_none("files start with a `//!` that says what they are for", &silent);
    expect_none("files are shorter; split them along a noun", &long);
}

#[test]
fn no_unfinished_code_is_committed() {
    // In two parts, so that this file does not match.
    let words = [concat!("FIX", "ME"), concat!("todo", "!("), "#[ignore"];
    let mut found = Vec::new();
    for (path, text) in sources().iter().filter(|(path, _)| path != "tests/it/tidy.rs") {
        for (number, line) in text.lines().enumerate() {
            if line.trim() != SECOND_TIER && words.iter().any(|word| line.contains(word)) {
                found.push(format!("{path}:{}: {line}", number + 1));
            }
        }
    }
    expect_none("what is not done is not in the tree", &found);
}

#[test]
fn the_engine_library_is_behind_one_file() {
    let mut found = Vec::new();
    for (path, text) in sources() {
        if path == "store/src/engine/sled.rs" || path.starts_with("tests/") {
            continue;
        }
        for (number, line) in code(&text) {
            // kvd's own module has the same name, and its types begin with it.
            let ours = line.replace("sled::Sled", "").replace("sled::{Sled", "");
            if ours.contains("sled::") || ours.contains("use sled") {
                found.push(format!("{path}:{number}: {line}"));
            }
        }
    }
    expect_none("only store/src/engine/sled.rs names sled", &found);
}

#[test]
fn the_consensus_library_is_behind_one_folder() {
    let mut found = Vec::new();
    for (path, text) in sources() {
        if path.starts_with("server/src/raft/") || path.starts_with("tests/") {
            continue;
        }
        for (number, line) in code(&text).filter(|(_, line)| line.contains("openraft::")) {
            found.push(format!("{path}:{number}: {line}"));
        }
    }
    expect_none("only server/src/raft/ uses openraft", &found);
}

/// The modules of a crate from top to bottom. Each uses only those after it.
const LAYERS: &[(&str, &str)] = &[
    (
        "ctl/src/",
        "main cmd survey operations session options arguments print format keys go failure program",
    ),
    (
        "server/src/",
        "main lib cli process http api ops maintenance replica raft lease watch history auth storage net telemetry config memory allocator blocking_threads consensus limits observer rpc stop atomic_file remedy ticks versions",
    ),
    ("utl/src/", "main cmd create source member print format signals failure program"),
];

/// Returns the modules of its own crate that a file names outside of its unit tests.
fn used_modules(text: &str) -> BTreeSet<String> {
    let text = text.split("#[cfg(test)]\nmod tests").next().unwrap_or_default();
    let text: String = code(text).flat_map(|(_, line)| [line, "\n"]).collect();
    let first_name = |path: &str| {
        let path = path.trim_start();
        path.split(|c: char| !c.is_alphanumeric() && c != '_').next().unwrap_or_default().to_owned()
    };
    let mut used = BTreeSet::new();
    for path in text.split("crate::").skip(1) {
        let Some(group) = path.strip_prefix('{') else {
            used.insert(first_name(path));
            continue;
        };
        let mut depth = 1;
        let is_outer = |c: &char| {
            depth += i32::from(*c == '{') - i32::from(*c == '}');
            depth == 1
        };
        // Of `{a::{b, c}, d}` the text `a::}, d`.
        let outer: String =
            group.split(';').next().unwrap_or_default().chars().filter(is_outer).collect();
        used.extend(outer.split(',').map(first_name).filter(|name| !name.is_empty()));
    }
    used
}

#[test]
fn modules_use_only_those_below_them() {
    let mut found = Vec::new();
    let sources = sources();
    for (crate_dir, modules) in LAYERS {
        let modules: Vec<&str> = modules.split(' ').collect();
        let layer = |name: &str| modules.iter().position(|module| *module == name);
        let mut files = 0;
        for (path, text) in &sources {
            let Some(file) = path.strip_prefix(crate_dir) else { continue };
            let module = file.split('/').next().unwrap_or_default().trim_end_matches(".rs");
            let Some(own) = layer(module) else {
                found.push(format!("{path}: {module} has no place in the order"));
                continue;
            };
            files += 1;
            if file.ends_with("/tests.rs") || file.contains("/tests/") {
                continue;
            }
            let wrong =
                used_modules(text).into_iter().filter(|used| layer(used).is_none_or(|at| at < own));
            found.extend(wrong.map(|used| format!("{path}: uses crate::{used}")));
        }
        assert!(files >= modules.len(), "{crate_dir} has these modules");
    }
    expect_none("modules use only those below them in LAYERS", &found);
}

#[test]
fn commands_of_kvctl_do_not_use_each_other() {
    let sources = sources();
    let files = || {
        sources.iter().filter_map(|(path, text)| Some((path.strip_prefix("ctl/src/cmd/")?, text)))
    };
    let command_of = |file: &str| file.split(['/', '.']).next().unwrap().to_owned();
    let commands: BTreeSet<String> = files().map(|(file, _)| command_of(file)).collect();
    assert!(commands.contains("ui"));

    let mut found = Vec::new();
    for (file, text) in files().filter(|(file, _)| *file != "mod.rs") {
        let own = command_of(file);
        // Paths into `cmd` are made to look like the only ones into the crate.
        let mut text = text.replace("crate::", "root::").replace("root::cmd::", "crate::");
        if !file.trim_end_matches("/mod.rs").contains('/') {
            text = text.replace("super::", "crate::");
        }
        for used in used_modules(&text).intersection(&commands) {
            let is_line_of_txn = own == "txn" && ["get", "put", "del"].contains(&used.as_str());
            if *used != own && used != "help" && !is_line_of_txn {
                found.push(format!("{file}: uses cmd::{used}"));
            }
        }
    }
    expect_none("what commands share is in ctl/src/operations", &found);
}

#[test]
fn paths_in_groups_are_found() {
    let text = "use crate::{a::{b, c}, d};\n// crate::e\nuse crate::f::g;\n#[cfg(test)]\nmod tests { crate::h }";
    assert_eq!(used_modules(text).into_iter().collect::<Vec<_>>(), ["a", "d", "f"]);
}

fn cargo_tree(args: &[&str]) -> String {
    let output = Command::new(env!("CARGO"))
        .args(["tree", "--offline", "--color=never"])
        .args(args)
        .current_dir(root())
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

/// Returns the packages that a package is linked with, and their distance.
fn dependencies(package: &str) -> Vec<(usize, String)> {
    let text = cargo_tree(&["--edges=normal", "--prefix=depth", "--package", package]);
    let parse = |line: &str| {
        let digits = line.find(|c: char| !c.is_ascii_digit())?;
        let name = line[digits..].split(' ').next()?;
        Some((line[..digits].parse().ok()?, name.to_owned()))
    };
    text.lines().filter_map(parse).collect()
}

fn check_dependencies(package: &str, forbidden: &[&str], forbidden_directly: &[&str]) {
    let all = dependencies(package);
    assert!(all.len() > 3, "{package} has dependencies");
    let found: Vec<String> = all
        .iter()
        .filter(|(depth, name)| {
            forbidden.contains(&name.as_str())
                || (*depth == 1 && forbidden_directly.contains(&name.as_str()))
        })
        .map(|(depth, name)| format!("{name} at depth {depth}"))
        .collect();
    expect_none(&format!("{package} must not know"), &found);
}

/// Returns a line for each package of a build, in a format of `cargo tree`.
fn package_lines(format: &str, selection: &[&str]) -> BTreeSet<String> {
    let tree = cargo_tree(&[&["--prefix=none", "--format", format], selection].concat());
    tree.lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect()
}

#[test]
fn the_tests_reuse_the_build_of_the_programs() {
    let of_programs = package_lines("{p} {f}", &["--edges=no-dev"]);
    let of_tests = package_lines("{p} {f}", &["--workspace"]);
    assert!(of_programs.len() > 100, "the packages are found");

    let rebuilt: Vec<String> = of_programs.difference(&of_tests).cloned().collect();
    expect_none("tests add features to these, so their dependents are compiled twice", &rebuilt);

    // A package that only kvd's build scripts and macros use gets other flags once anything links it.
    let packages = |selection: &[&str]| package_lines("{p}", selection);
    let for_kvd = packages(&["--package=kvd", "--edges=no-dev"]);
    let in_kvd = packages(&["--package=kvd", "--edges=normal,no-proc-macro"]);
    let linked = packages(&["--workspace", "--edges=normal,dev,no-proc-macro"]);
    let build_only = for_kvd.difference(&in_kvd);
    let rebuilt: Vec<String> = build_only.filter(|it| linked.contains(*it)).cloned().collect();
    expect_none("the server is compiled twice unless kvd depends on these, too", &rebuilt);
}

#[test]
fn the_store_has_no_nondeterministic_dependencies() {
    // sled has its own rand. The code of the store must not be able to call it.
    check_dependencies("kvd-store", &["tokio", "tonic", "openraft", "clap", "hyper"], &["rand"]);
}

#[test]
fn black_box_tests_link_no_internal_crate() {
    check_dependencies("kvd-tests", &["kvd-store", "kvd-server", "openraft", "sled"], &[]);
    check_dependencies("kvctl", &["kvd-store", "kvd-server", "openraft", "sled"], &[]);
}

#[test]
fn the_server_knows_nothing_of_kubernetes_objects() {
    check_dependencies("kvd-server", &["kvd-kube"], &[]);
}

#[test]
fn the_offline_tool_brings_no_server() {
    check_dependencies("kvutl", &["kvd-server", "openraft"], &[]);
}

#[test]
fn every_injected_bug_is_used_and_tested() {
    let sources = sources();
    let text = |path: &str| &sources.iter().find(|(name, _)| name == path).expect(path).1;
    let list = text("store/src/mutants.rs").split_once("pub enum Bug {").unwrap().1;
    let list = list.split_once("\n}").unwrap().0;
    let mutants: Vec<&str> =
        code(list).filter_map(|(_, line)| line.trim().strip_suffix(',')).collect();
    assert!(mutants.len() >= 25, "{mutants:?}");
    let mut found = Vec::new();
    for mutant in mutants {
        let plant = format!("injected(Bug::{mutant})");
        if !sources.iter().any(|(_, text)| text.contains(&plant)) {
            found.push(format!("{mutant} is planted nowhere"));
        }
        if !text("store/src/mutants.rs").contains(&format!("Self::{mutant},")) {
            found.push(format!("{mutant} is not in Bug::ALL"));
        }
        let is_for_kvsim = list.split_once("Only `kvsim`").unwrap().1.contains(mutant);
        let is_listed = text("jepsen/src/cmd/mutants.rs").contains(&format!("(\"{mutant}\""));
        if !is_for_kvsim && !is_listed {
            found.push(format!("kvjepsen has no run for {mutant}"));
        }
    }
    expect_none("bugs that are planted on purpose are there to be found", &found);
}
