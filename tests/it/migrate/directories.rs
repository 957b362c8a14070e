//! Settings from which etcd and kvd may derive different directories. The real etcd runs first in each case.
//! kvd must then serve its data, or refuse with advice that leads to it.

use std::fs;
use std::process::Stdio;

use harness::{EXIT_PERMANENT, WAIT_TIMEOUT, free_port, system_program};
use tokio::process::Child;

use super::*;

/// Lines of the config file `yaml`; variables and flags; and, if they differ, the directories of etcd and kvd.
/// `leftover` holds the data of an earlier etcd, and `link` leads to `a`.
type Case = (&'static str, &'static str, Option<[&'static str; 2]>);

const DEBIAN: Case =
    ("data-dir: a", "ETCD_CONFIG_FILE=yaml ETCD_DATA_DIR=leftover", Some(["a", "leftover"]));

const CASES: &[Case] = &[
    DEBIAN,
    ("data-dir: a", "--config-file=yaml ETCD_DATA_DIR=b", Some(["a", "b"])),
    ("data-dir: a", "--config-file=yaml --data-dir=b", Some(["a", "b"])),
    ("data-dir: a", "ETCD_CONFIG_FILE=yaml --data-dir=leftover", Some(["a", "leftover"])),
    ("", "--config-file=yaml ETCD_DATA_DIR=b", Some(["default.etcd", "b"])),
    ("Data-Dir: a", "--config-file=yaml", Some(["a", "default.kvd"])),
    ("name: x", "--config-file=yaml", Some(["x.etcd", "x.kvd"])),
    ("name: x", "--config-file=yaml ETCD_NAME=y", Some(["x.etcd", "y.kvd"])),
    ("", "--config-file=yaml --name=y", Some(["default.etcd", "y.kvd"])),
    ("", "--name=x", Some(["x.etcd", "x.kvd"])),
    ("", "ETCD_NAME=x KVD_NAME=y", Some(["x.etcd", "y.kvd"])),
    ("", "--name=x ETCD_DATA_DIR=a KVD_DATA_DIR=b", Some(["a", "b"])),
    ("data-dir: a", "--config-file=yaml ETCD_WAL_DIR=w", Some(["a/member/wal", "w"])),
    ("data-dir: a\nwal-dir: v", "--config-file=yaml --wal-dir=w", Some(["v", "w"])),
    ("data-dir: a\nwal-dir: v", "--config-file=yaml --wal-dir=", Some(["v", "a/member/wal"])),
    ("data-dir: a\nwal-dir: v", "--config-file=yaml ETCD_WAL_DIR=./v", None),
    ("data-dir: a", "--config-file=yaml ETCD_DATA_DIR=./a/", None),
    ("data-dir: a", "--config-file=yaml ETCD_DATA_DIR=link", None),
    ("data-dir: a", "--config-file=yaml ETCD_DATA_DIR=", None),
    ("data-dir: a\nname: x", "--config-file=yaml ETCD_NAME=y", None),
    ("data-dir: leftover\nname: x", "KVD_CONFIG_FILE=yaml --name=x --data-dir=a", None),
];

/// A working directory and the ports for one member.
struct Site {
    dir: tempfile::TempDir,
    endpoint: String,
    flags: Vec<String>,
}

impl Site {
    fn new(lines: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let endpoint = format!("http://127.0.0.1:{}", free_port());
        let peer_url = format!("http://127.0.0.1:{}", free_port());
        let options = [
            ("listen-client-urls", endpoint.as_str()),
            ("advertise-client-urls", &endpoint),
            ("listen-peer-urls", &peer_url),
            ("initial-advertise-peer-urls", &peer_url),
        ];
        let keys = options.map(|(name, value)| format!("{name}: {value}\n")).concat();
        let name = lines.lines().find_map(|line| line.strip_prefix("name: ")).unwrap_or("default");
        let yaml = format!("{keys}initial-cluster: {name}={peer_url}\n{lines}");
        fs::write(dir.path().join("yaml"), yaml).unwrap();
        std::os::unix::fs::symlink("a", dir.path().join("link")).unwrap();
        let flags = options.map(|(name, value)| format!("--{name}={value}")).to_vec();
        Self { dir, endpoint, flags }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().canonicalize().unwrap().join(name)
    }

    fn log(&self) -> String {
        fs::read_to_string(self.path("log")).unwrap()
    }

    fn spawn(&self, program: &Path, words: &str) -> Child {
        let mut command = tokio::process::Command::new(program);
        command.env_clear().current_dir(&self.dir).kill_on_drop(true);
        for word in words.split_whitespace() {
            match word.split_once('=') {
                Some((name, value)) if !name.starts_with('-') => command.env(name, value),
                _ => command.arg(word),
            };
        }
        let log = File::create(self.path("log")).unwrap();
        command.args(&self.flags).stdin(Stdio::null()).stdout(log.try_clone().unwrap()).stderr(log);
        command.spawn().unwrap()
    }

    async fn exit_code(&self, program: &Path, words: &str) -> Option<i32> {
        let mut child = self.spawn(program, words);
        tokio::time::timeout(WAIT_TIMEOUT, child.wait()).await.expect(words).unwrap().code()
    }

    /// Runs a server for one put. Returns the value that it has replaced.
    async fn replace_value(&self, program: &Path, words: &str, value: &str) -> Option<String> {
        let mut child = self.spawn(program, words);
        let ready = async {
            while !Client::is_ready(&self.endpoint).await {
                assert!(child.try_wait().unwrap().is_none(), "{words}: {}", self.log());
                tokio::time::sleep(std::time::Duration::from_millis(25)).await;
            }
        };
        tokio::time::timeout(WAIT_TIMEOUT, ready).await.expect(words);

        let mut client = Client::connect(&self.endpoint).await.unwrap();
        let previous = get(&mut client, "key").await;
        client.kv.put(put("key", value, 0)).await.unwrap();
        child.kill().await.unwrap();
        previous.map(|bytes| String::from_utf8(bytes).unwrap())
    }
}

/// Returns the variables and flags with the change that a refusal asks for.
fn as_advised(words: &str, refusal: &str) -> String {
    let advice = refusal.split_once("to take over etcd's data, ").expect(refusal).1;
    let advice: Vec<&str> = advice.split(' ').collect();
    match advice[..2] {
        ["set", setting] => format!("{words} {setting}"),
        ["remove", name] => {
            let kept =
                words.split(' ').filter(|word| !word.starts_with(name.trim_end_matches('.')));
            Vec::from_iter(kept).join(" ")
        }
        _ => panic!("{refusal}"),
    }
}

async fn switch(etcd: &Path, (lines, words, directories): Case) {
    let kvd = workspace_binary("kvd").unwrap();
    let site = Site::new(lines);
    if [lines, words].concat().contains("leftover") {
        site.replace_value(etcd, "--name=earlier --data-dir=leftover", "outdated").await;
    }
    site.replace_value(etcd, words, "current").await;

    let mut words = words.to_owned();
    if let Some(directories) = directories {
        let [of_etcd, of_kvd] = directories.map(|name| site.path(name));
        assert!(of_etcd.is_dir(), "{words}");
        let places = format!("in {}, but kvd would use {} ", of_etcd.display(), of_kvd.display());
        for (command, code) in [("config check", 1), ("", EXIT_PERMANENT)] {
            assert_eq!(site.exit_code(&kvd, &format!("{command} {words}")).await, Some(code));
            assert!(site.log().contains(&places), "{words}: {}", site.log());
        }
        words = as_advised(&words, &site.log());
    }
    assert_eq!(site.replace_value(&kvd, &words, "").await.as_deref(), Some("current"), "{words}");
}

#[tokio::test]
async fn the_variable_of_debians_unit_does_not_hide_the_data() {
    let Some(etcd) = system_program("etcd") else { return };
    switch(&etcd, DEBIAN).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn all_settings_lead_to_the_data_of_etcd() {
    for etcd in [system_program("etcd"), go_program("etcd")].into_iter().flatten() {
        for case in CASES {
            switch(&etcd, *case).await;
        }
    }
}

#[tokio::test]
async fn other_members_start_beside_the_data_of_etcd() {
    let Some(etcd) = system_program("etcd") else { return };
    let kvd = workspace_binary("kvd").unwrap();
    let site = Site::new("name: x");
    let overridden = "--config-file=yaml --data-dir=own";
    site.replace_value(&kvd, overridden, "of kvd").await;
    site.replace_value(&etcd, overridden, "of etcd").await;

    // A member that already runs kvd keeps its directory.
    assert_eq!(site.replace_value(&kvd, overridden, "").await.as_deref(), Some("of kvd"));

    for words in ["--name=y", "--name=x --data-dir=b", "--name=x KVD_DATA_DIR=c"] {
        assert_eq!(site.replace_value(&kvd, words, "").await, None, "{words}");
    }

    // A member that joins founds nothing.
    site.exit_code(&kvd, "config check --name=x --initial-cluster-state=existing").await;
    assert!(site.log().contains("warning: --data-dir: with these settings"), "{}", site.log());

    // The other way out that the refusal names.
    assert_eq!(site.exit_code(&kvd, "--name=x").await, Some(EXIT_PERMANENT));
    fs::rename(site.path("x.etcd"), site.path("obsolete")).unwrap();
    assert_eq!(site.replace_value(&kvd, "--name=x", "").await, None);
}
