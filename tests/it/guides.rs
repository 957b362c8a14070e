//! Runs the commands in the `console` blocks of the manual as they are written there.
//!
//! Each guide has its own machines (`tests/guides/machines.sh`) with a real systemd and the package.
//! Its commands run in order, and then a check verifies the result that the guide promises (the other
//! scripts in `tests/guides`). `tests/guides/run` prepares the machines and starts these tests.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use harness::certs::{CertificateAuthority, CertificateOptions};
use harness::{go_binary, skip, workspace_binary};
use tempfile::TempDir;

/// Defines a test for each guide, from the name of its functions in those files, its page and its
/// heading. A guide after `then` begins where the one before it ends.
macro_rules! guides {
    ($($name:ident $guide:literal $(then $back:literal)*),* $(,)?) => {
        $(#[test]
        #[ignore = "slow"]
        fn $name() {
            run(stringify!($name), &[$guide $(, $back)*]);
        })*

        const GUIDES: &[&str] = &[$($guide $(, $back)*),*];
    };
}

guides!(
    one_pi "one-pi",
    three_pis_join "three-pis",
    arbiter "three-pis#Two Pis and a small third machine",
    laptop "access#kvctl on a laptop",
    program "access#A program on another machine",
    users "access#Users and roles",
    forgotten_password "access#Reset the root password",
    trial "from-etcd#Try kvd on a copy of your data",
    from_etcd "from-etcd#Migrate to a cluster with TLS",
    own_ca "from-etcd#A cluster that already runs kvd",
    choose_card "sizing#Test the SD card",
    dead_disk "disks#A disk that is gone for good",
    one_by_hand "setup-by-hand#One member",
    other_machines "setup-by-hand#One member with a certificate",
    one_to_three "machines#Grow from one Pi to three",
    one_more_machine "machines#Add or remove a machine",
    dead_card "machines#Replace a failed machine or card",
    new_address "machines#One address has changed",
    all_addresses "machines#All addresses have changed",
    dead_machines "machines#Most machines are dead",
    standby "disaster-recovery#Keep a standby at another site"
        then "disaster-recovery#Fail over to the standby"
        then "disaster-recovery#Return to the main site",
    scheduled_backups "backups#Set up backups",
    encrypted_backups "backups#Encrypt backups",
    undo_deletion "history#Undo a mistake",
    looking_back "history#Browse the history",
    purge_secret "history#Purge a secret",
    to_a_second "backups#Point-in-time recovery",
    status_page "monitoring#The status page",
    prometheus "monitoring#Prometheus",
    notifications "monitoring#Notifications",
    wear "monitoring#Wear",
    back_to_backup "backups#Restore the cluster",
    new_machine "backups#Restore on a new machine",
    fire_drill "backups#Run a fire drill",
    three_pis_tls "setup-by-hand#Three members with your own certificates",
    three_pis "setup-by-hand#Three members without TLS",
    kubeadm_new "kubeadm#A new cluster",
    kubeadm_backups "kubeadm-backups#Set up backups"
        then "kubeadm-backups#Restore one control plane node"
        then "kubeadm-backups#Restore on a new card"
        then "kubeadm-backups#Set up backups",
    kubeadm_backups_of_three "kubeadm-backups#Set up backups"
        then "kubeadm-backups#Restore one control plane node"
        then "kubeadm-backups#Restore three control plane nodes",
    kubeadm_one_node "kubeadm#An existing cluster with one control plane node"
        then "back-to-etcd#kubeadm, one control plane node",
    kubeadm_three_nodes "kubeadm#An existing cluster with three control plane nodes"
        then "back-to-etcd#kubeadm, three control plane nodes",
    compose_one "compose#Load the image" then "compose#One member",
    compose_three "compose#Load the image" then "compose#Three members",
    helm "helm#Install the chart"
        then "helm#Upgrade"
        then "helm#Add members"
        then "helm#Remove a member",
    helm_from_bitnami "helm#Migrate from Bitnami's etcd chart",
    k3s "k3s#A new cluster",
    k3s_sqlite "k3s#A server with SQLite" then "back-to-etcd#k3s with SQLite",
    k3s_etcd "k3s#A server with its own etcd" then "back-to-etcd#k3s with its own etcd",
    k0s "k0s#A new cluster",
    k0s_etcd "k0s#A controller with its own etcd" then "back-to-etcd#k0s",
    rke2 "rke2",
    k3s_servers "k3s#A new cluster"
        then "k3s#Add servers"
        then "k3s#Back up the token"
        then "k3s#Restore on a new card",
    k3s_embedded "k3s#Several servers with their own etcd",
    k0s_controllers "k0s#A new cluster"
        then "k0s#Share and back up the keys"
        then "k0s#Restore on a new card",
    rke2_servers "rke2",
    upgrade "upgrade#Upgrade the binary",
    kubeadm_upgrade "upgrade#Upgrade kubeadm's pods",
    release_before "recovery-by-hand#Go back to a build from before 1.0",
    monitoring "monitoring#At the command line",
    backup "recovery-by-hand#Backup and restore" then "recovery-by-hand#Add the other members",
    dead_member "recovery-by-hand#A member is dead",
    lost_quorum "recovery-by-hand#Most members are dead"
        then "recovery-by-hand#Add the other members",
);

/// A guide, and the shell function that checks its result.
type Stage<'a> = (&'a str, &'a str);

const SWITCH: &[Stage<'_>] = &[
    ("from-etcd#Rehearse the switch", "after_rehearsal"),
    ("from-etcd#Switch in place", "after_switch"),
];
const PURGE: &[Stage<'_>] = &[
    ("from-etcd#Move to kvd.service", "after_first_move"),
    ("from-etcd#Remove etcd's package", "after_purge"),
    ("back-to-etcd#Reinstall Debian's package", "after_reinstall"),
];
const GO_BACK: &[Stage<'_>] = &[("back-to-etcd#After a switch in place", "after_going_back")];

const SSD: &[Stage<'_>] = &[
    ("data-directory#Move to an SSD", "after_move_to_ssd"),
    ("data-directory#Reinstall the operating system", "after_new_system"),
    ("data-directory#Start over", "after_starting_over"),
];

#[test]
#[ignore = "slow"]
fn ssd_of_one() {
    run_stages("ssd_of_one", "cluster_with_ssd 1", SSD);
}

#[test]
#[ignore = "slow"]
fn ssd_of_three() {
    run_stages("ssd_of_three", "cluster_with_ssd 3", SSD);
}

#[test]
#[ignore = "slow"]
fn in_place() {
    run_stages("in_place", "debian_cluster", &[SWITCH, GO_BACK].concat());
}

#[test]
#[ignore = "slow"]
fn in_place_and_purge() {
    run_stages("in_place_and_purge", "debian_cluster", &[SWITCH, PURGE, GO_BACK].concat());
}

#[test]
#[ignore = "slow"]
fn k3s_three_servers() {
    run("k3s_three_servers", &[]);
}

#[test]
#[ignore = "slow"]
fn k0s_embedded() {
    run("k0s_embedded", &[]);
}

/// The page has no commands for these machines, because Talos has no shell.
#[test]
#[ignore = "slow"]
fn talos() {
    run("talos", &[]);
}

/// The reason for which the page advises against the image.
#[test]
#[ignore = "slow"]
fn rke2_image() {
    run("rke2_image", &[]);
}

#[test]
#[ignore = "slow"]
fn plain_to_ca() {
    run("plain_to_ca", &["from-etcd#A cluster that already runs kvd"]);
}

#[test]
#[ignore = "slow"]
fn podman() {
    run("podman", &[]);
}

#[test]
#[ignore = "slow"]
fn kops() {
    run("kops", &[]);
}

#[test]
#[ignore = "slow"]
fn bitnami() {
    run("bitnami", &[]);
}

/// The page on upgrades says that a leader transfers its leadership when it is stopped.
#[test]
#[ignore = "slow"]
fn stopped_leader() {
    run("stopped_leader", &[]);
}

/// For systemd, the service is `activating` then.
#[test]
#[ignore = "slow"]
fn restore_without_leader() {
    run("restore_without_leader", &[]);
}

/// Users' scripts still have the commands that the manual of 1.1.0 gave for a recovery.
#[test]
#[ignore = "slow"]
fn kvutl_chains() {
    run("kvutl_chains", &[]);
}

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// Returns the pages with commands for machines.
fn pages() -> Vec<PathBuf> {
    let folders = ["start", "operate", "reference"].map(|name| root().join("docs").join(name));
    let entries = folders.iter().flat_map(|folder| fs::read_dir(folder).unwrap());
    let pages: Vec<PathBuf> = entries.map(|entry| entry.unwrap().path()).collect();
    assert!(pages.len() >= 10, "{pages:?}");
    pages
}

/// A block of code.
struct Block {
    /// The name of the page, and the heading above the block.
    guide: String,
    /// The last line of text above the block.
    introduction: String,
    language: String,
    lines: Vec<String>,
}

fn blocks(page: &Path) -> Vec<Block> {
    let name = page.file_stem().unwrap().to_string_lossy().into_owned();
    let (mut guide, mut introduction, mut is_code) = (name.clone(), String::new(), false);
    let mut blocks: Vec<Block> = Vec::new();
    for line in fs::read_to_string(page).unwrap().lines() {
        if let Some(language) = line.strip_prefix("```") {
            is_code = !is_code;
            if is_code {
                let (guide, introduction) = (guide.clone(), std::mem::take(&mut introduction));
                let language = language.to_owned();
                blocks.push(Block { guide, introduction, language, lines: Vec::new() });
            }
        } else if is_code {
            blocks.last_mut().expect("a block has begun").lines.push(line.to_owned());
        } else if let Some(heading) = line.strip_prefix("## ") {
            guide = format!("{name}#{heading}");
        } else if !line.is_empty() {
            line.clone_into(&mut introduction);
        }
    }
    blocks
}

/// Commands that run in sequence on the same machines.
#[derive(Clone)]
struct Step {
    machines: Vec<String>,
    commands: String,
}

/// Returns the steps of a block of commands. A prompt names the machines: `pi1 pi2# command`. A line
/// with `>` continues an incomplete command, as in a shell.
fn steps(block: &Block) -> Vec<Step> {
    let mut steps: Vec<Step> = Vec::new();
    for line in &block.lines {
        if let Some(more) = line.strip_prefix('>') {
            let commands = &mut steps.last_mut().expect("a command has begun").commands;
            let is_incomplete = commands.ends_with(" &&\n") || commands.ends_with(" |\n");
            assert!(is_incomplete, "{}: {line}", block.guide);
            writeln!(commands, "{}", more.trim_start()).unwrap();
            continue;
        }
        let (prompt, command) = line.split_once("# ").expect("a prompt and a command");
        let machines: Vec<String> = prompt.split(' ').map(str::to_owned).collect();
        if steps.last().is_none_or(|step| step.machines != machines) {
            steps.push(Step { machines, commands: String::new() });
        }
        let step = steps.last_mut().expect("it was added if there was none");
        writeln!(step.commands, "{command}").unwrap();
    }
    steps
}

/// Returns the step that writes a file, if the line above the block names one.
fn file(block: &Block) -> Option<Step> {
    let path = block.introduction.split('`').skip(1).step_by(2).find(|it| it.ends_with(".yaml"))?;
    let text = block.lines.join("\n");
    let commands = format!("mkdir -p $(dirname {path}) && cat >{path} <<'END'\n{text}\nEND\n");
    Some(Step { machines: vec!["pi1".into()], commands })
}

/// Returns the steps of each guide. The files above the first heading of a page are for all its
/// guides.
fn read() -> BTreeMap<String, Vec<Step>> {
    let mut guides: BTreeMap<String, Vec<Step>> = BTreeMap::new();
    for page in pages() {
        let mut files = Vec::new();
        for block in blocks(&page) {
            if block.language == "yaml" {
                files.extend(file(&block).map(|step| (block.guide, step)));
            } else if block.language == "console" {
                let is_own = |of: &str| of == block.guide || !of.contains('#');
                let own = files.iter().filter(|(of, _)| is_own(of)).map(|(_, step)| step.clone());
                let guide = guides.entry(block.guide.clone());
                guide.or_insert_with(|| own.collect()).extend(steps(&block));
            }
        }
    }
    guides
}

#[test]
fn every_guide_has_a_test() {
    let found: Vec<String> = read().into_keys().collect();
    let mut known: Vec<&str> = GUIDES.to_vec();
    known.extend([SWITCH, PURGE, GO_BACK, SSD].concat().iter().map(|(guide, _)| *guide));
    known.sort_unstable();
    known.dedup();
    assert_eq!(found, known);
}

/// A member without data would create a new cluster, which is empty.
#[test]
fn guides_create_the_data_before_they_start_a_member() {
    let new = [
        "setup-by-hand#One member",
        "setup-by-hand#Three members with your own certificates",
        "setup-by-hand#Three members without TLS",
        "rke2",
    ];
    let joining = ["recovery-by-hand#A member is dead", "recovery-by-hand#Add the other members"];
    let mut starts = 0;
    for (guide, steps) in read() {
        // A new cluster has no data. The new member of an existing one gets all data from the others.
        let is_new = guide.ends_with("#A new cluster") || new.contains(&guide.as_str());
        if is_new || joining.contains(&guide.as_str()) {
            continue;
        }
        for Step { commands, .. } in steps {
            let commands = commands.replace("&&\n", "&& ").replace("kvd-drill", "drill");
            let start = |line: &&str| {
                [" start kvd", " --now kvd", "&& kvd init"].iter().any(|it| line.contains(it))
            };
            for line in commands.lines().filter(start).filter(|line| !line.contains("disable")) {
                let makes = ["kvutl migrate ", "kvutl snapshot restore ", "kvutl check "];
                let made = makes.iter().any(|made| line.contains(made)) && line.contains(" && ");
                assert!(made, "{guide}: {line}");
                starts += 1;
            }
        }
    }
    assert!(starts >= 3, "{starts} were checked");
}

/// Quotes a text as one word of a shell command.
pub(crate) fn quoted(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
}

/// Runs guides whose shell functions are named after the test.
fn run(name: &str, guides: &[&str]) {
    let checks = ["after", "back", "again", "last"].map(|suffix| format!("{name}_{suffix}"));
    assert!(guides.len() <= checks.len(), "at most four guides");
    let stages: Vec<Stage<'_>> =
        guides.iter().copied().zip(checks.iter().map(String::as_str)).collect();

    let mut setup = format!("{name}_before");
    if guides.is_empty() {
        write!(setup, "; {name}_after").unwrap();
    }
    run_stages(name, &setup, &stages);
}

/// Returns a shell that can boot machines and then runs `scenario`, with the folder that it needs. Returns
/// `None` if the test is skipped.
pub(crate) fn shell_with_machines(scenario: &str) -> Option<(Command, TempDir)> {
    let Some(release) = std::env::var_os("KVD_RELEASE") else {
        skip("tests/guides/run prepares the machines for the guides");
        return None;
    };
    // Not in /tmp, which may be in memory.
    let given = tempfile::tempdir_in("/var/tmp").unwrap();
    prepare(given.path());
    let (dir, tag) = (given.path().display(), image_tag(Path::new(&release)));
    let scripts = root().join("tests/guides").display().to_string();
    let mut script = format!("tag={tag}\n. {}/machines.sh {dir}\n", quoted(&scripts));
    for file in SCENARIO_FILES {
        writeln!(script, ". {}/{file}.sh", quoted(&scripts)).unwrap();
    }
    let all = read();
    // With these, a check can follow a guide on another machine, or at the wrong time.
    script.push_str("declare -A commands_of script_of\n");
    for (guide, steps) in &all {
        let commands: String = steps.iter().map(|step| step.commands.as_str()).collect();
        writeln!(script, "commands_of[{}]={}", quoted(guide), quoted(&commands)).unwrap();
        let on_machines = script_of(steps, &tag);
        writeln!(script, "script_of[{}]={}", quoted(guide), quoted(&on_machines)).unwrap();
    }
    script.push_str(scenario);
    // In a file, because Linux limits an argument to 128 KiB.
    let script_file = given.path().join("scenario.sh");
    fs::write(&script_file, script).unwrap();
    let mut command = Command::new("unshare");
    command.args(NAMESPACES).arg("bash").arg(script_file);
    Some((command, given))
}

fn run_stages(name: &str, setup: &str, stages: &[Stage<'_>]) {
    let mut scenario = format!("{setup}\n");
    for (guide, check) in stages {
        writeln!(scenario, "follow {}\n{check}", quoted(guide)).unwrap();
    }
    let Some((mut command, _given)) = shell_with_machines(&scenario) else { return };
    let output = command.output().unwrap();
    let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
    let (stdout, stderr) = (text(&output.stdout), text(&output.stderr));
    assert!(output.status.success(), "{name}: {}\n{stdout}{stderr}", output.status);
    for figure in stdout.lines().filter_map(|line| line.strip_prefix("measured: ")) {
        // Not with a macro, whose output the test runner would hide.
        std::io::Write::write_all(&mut std::io::stderr(), format!("{name}: {figure}\n").as_bytes())
            .unwrap();
    }
}

/// Returns the shell commands that run each step on all of its machines at once.
fn script_of(steps: &[Step], tag: &str) -> String {
    let mut script = String::new();
    for Step { machines, commands } in steps {
        // In `member/VERSION`, the word is no placeholder.
        let version = concat!("kvd-", env!("CARGO_PKG_VERSION"));
        let commands = commands.replace("TAG", tag).replace("kvd-VERSION", version);
        writeln!(script, "on_each {} {}", quoted(&machines.join(" ")), quoted(&commands)).unwrap();
    }
    script
}

const SCENARIO_FILES: [&str; 10] = [
    "setup",
    "join",
    "recovery",
    "disks",
    "switch",
    "kubernetes",
    "kubeadm",
    "installers",
    "containers",
    "mishaps",
];

const NAMESPACES: [&str; 7] =
    ["--mount", "--net", "--uts", "--pid", "--fork", "--kill-child", "--mount-proc"];

fn image_tag(release: &Path) -> String {
    let mut names = fs::read_dir(release).unwrap().map(|entry| entry.unwrap().file_name());
    let tag = |name: &str| Some(name.strip_prefix("kvd-etcd-")?.strip_suffix(".tar")?.to_owned());
    names.find_map(|name| tag(name.to_str()?)).expect("the release has an image")
}

/// Creates the files that all machines need: programs and certificates.
fn prepare(dir: &Path) {
    fs::copy(root().join("tests/guides/shell.sh"), dir.join("shell.sh")).unwrap();
    fs::copy(root().join("server/kvd.service"), dir.join("kvd.service")).unwrap();
    let bin = dir.join("bin");
    fs::create_dir(&bin).unwrap();
    let stand_in = "external-datastore";
    fs::copy(root().join("tests/guides").join(stand_in), bin.join(stand_in)).unwrap();
    let ours = ["kvd", "kvctl", "kvutl"].map(|name| workspace_binary(name).unwrap());
    let theirs = ["etcd", "etcdctl", "etcdutl", "kine"].map(|name| go_binary(name).unwrap());
    for program in ours.iter().chain(&theirs) {
        let to = bin.join(program.file_name().unwrap());
        if fs::hard_link(program, &to).is_err() {
            fs::copy(program, &to).unwrap();
        }
    }
    // The programs of the image, which have etcd's names.
    let image = bin.join("image");
    fs::create_dir(&image).unwrap();
    for (program, name) in [("kvd", "etcd"), ("kvctl", "etcdctl"), ("kvutl", "etcdutl")] {
        std::os::unix::fs::symlink(format!("../{program}"), image.join(name)).unwrap();
    }
    let ca = CertificateAuthority::new(dir, "ca").unwrap();
    for (name, address) in [("pi1", "10.0.0.1"), ("pi2", "10.0.0.2"), ("pi3", "10.0.0.3")] {
        write_certificates(&dir.join(format!("pki-{name}")), &ca, name, address);
    }
}

/// Writes the certificates that an installer makes for etcd on one machine.
fn write_certificates(pki: &Path, ca: &CertificateAuthority, name: &str, address: &str) {
    fs::create_dir(pki).unwrap();
    fs::copy(&ca.cert, pki.join("ca.crt")).unwrap();
    let hosts = [name, "localhost", "127.0.0.1", address, "etcd.lan"];
    for (role, common_name) in
        [("server", name), ("peer", name), ("healthcheck-client", "kube-etcd-healthcheck-client")]
    {
        let pair = ca.issue(
            role,
            &CertificateOptions { common_name, hosts: &hosts, ..CertificateOptions::default() },
        );
        let pair = pair.unwrap();
        fs::rename(pair.cert, pki.join(format!("{role}.crt"))).unwrap();
        fs::rename(pair.key, pki.join(format!("{role}.key"))).unwrap();
    }
}
