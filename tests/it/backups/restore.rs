//! Backups that are encrypted or in S3, and `kvd restore` from them. The keys are those of the program age,
//! and the S3 server is versitygw.

use std::net::TcpStream;
use std::path::PathBuf;
use std::process::{Child, Stdio};

use harness::{Members, free_port, go_program, has_programs};
use tempfile::TempDir;

use super::*;
use crate::join::WorkDir;

/// Makes a key of age. Returns its file and its public key.
pub(super) fn age_key(dir: &Path, name: &str) -> (String, String) {
    let file = dir.join(name).display().to_string();
    let keygen = |flag: &str| {
        Command::new("age-keygen").args([flag, &file]).output().expect("apt install age")
    };
    assert!(keygen("-o").status.success());
    let public = String::from_utf8(keygen("-y").stdout).unwrap();
    (file, public.trim().to_owned())
}

#[test]
fn the_newest_backup_is_restored_or_that_of_a_time() {
    let (cluster, directory) =
        (Cluster::start(Target::Kvd, 1).unwrap(), tempfile::tempdir().unwrap());
    let directory = directory.path().display();
    for (day, revision) in [(1, 2), (3, 3), (5, 4)] {
        kvctl(&cluster, &format!("put day {day}"));
        kvctl(
            &cluster,
            &format!("snapshot save {directory}/kvd-1-2020010{day}T120000Z-r{revision}.db"),
        );
    }
    let work_dir = WorkDir::new();
    for (name, time, day) in [("a", "", "5"), ("b", " --time 2020-01-04", "3")] {
        let restored = work_dir.start(name, &format!("restore {directory}{time}"));
        assert_eq!(restored.kvctl("get day --print-value-only"), day);
    }
}

#[tokio::test]
async fn an_encrypted_backup_opens_with_each_of_its_keys_and_no_other() {
    if !has_programs(&["age"]) {
        return;
    }
    let (directory, keys) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let [one, two, other] = ["one", "two", "other"].map(|name| age_key(keys.path(), name));
    let mut cluster =
        start(1, directory.path(), &[&format!("--backup-encrypt-to={},{}", one.1, two.1)]);
    kvctl(&cluster, "put password hunter2");
    next_backup(&cluster).await;
    cluster.stop(0).unwrap();
    let contains = |bytes: &[u8]| bytes.windows(7).any(|window| window == b"hunter2");
    let mut all = names(directory.path());
    all.retain(|name| !name.starts_with("kvd-log-"));
    assert!(all.iter().all(|name| !contains(&fs::read(directory.path().join(name)).unwrap())));
    let file = directory.path().join(all.iter().rfind(|name| name.ends_with(".db.age")).unwrap());
    let plain = Command::new("age").args(["-d", "-i", &one.0]).arg(&file).output().unwrap();
    assert!(plain.status.success() && contains(&plain.stdout));

    let (work_dir, restore) = (WorkDir::new(), format!("restore {}", directory.path().display()));
    for (options, reason) in [
        (String::new(), "the backup is encrypted; add --identity FILE"),
        (format!(" --identity {}", other.0), "is not encrypted for the key in"),
        (" --identity /dev/null".to_owned(), "has no line AGE-SECRET-KEY-"),
    ] {
        let output = work_dir.refused("a", "a", &format!("{restore}{options}"));
        assert!(output.contains(reason), "{output}");
    }
    assert!(
        run("kvutl", &["snapshot", "status", file.to_str().unwrap()]).contains("it is encrypted")
    );
    let (damaged, mut bytes) = (keys.path().join("damaged.db.age"), fs::read(&file).unwrap());
    *bytes.last_mut().unwrap() ^= 1;
    fs::write(&damaged, bytes).unwrap();
    let output =
        work_dir.refused("a", "a", &format!("restore {} --identity {}", damaged.display(), one.0));
    assert!(output.contains("is damaged, and nothing was changed"), "{output}");
    // As Notepad saves it, after it was pasted with blanks.
    let windows =
        format!("\u{feff}{}", fs::read_to_string(&two.0).unwrap().replace('\n', " \r\n  "));
    fs::write(&two.0, windows).unwrap();
    let restored = work_dir.start("a", &format!("{restore} --identity {}", two.0));
    assert_eq!(restored.kvctl("get password --print-value-only"), "hunter2");
    assert!(!names(&restored.data_dir).iter().any(|name| name.starts_with("restoring")));
}

#[test]
fn a_check_finds_what_would_stop_a_restore_and_changes_nothing() {
    if !has_programs(&["age"]) {
        return;
    }
    let work_dir = WorkDir::new();
    let (member, dir) = (work_dir.start("a", "init"), work_dir.path());
    member.kvctl("put key old");
    member.kvctl(&format!("snapshot save {}/good.db", dir.display()));
    member.kvctl("put key new");
    let mut bytes = fs::read(dir.join("good.db")).unwrap();
    fs::write(dir.join("short.db"), &bytes[..bytes.len() - 32]).unwrap();
    bytes[9000] ^= 1;
    fs::write(dir.join("damaged.db"), bytes).unwrap();
    let [(_, public), _] = ["key", "other"].map(|name| age_key(dir, name));
    let encrypt = ["-r", &public, "-o", "good.db.age", "good.db"];
    assert!(Command::new("age").args(encrypt).current_dir(dir).status().unwrap().success());
    let state = || (names(&member.data_dir), fs::read(member.data_dir.join("kvd.yaml")).unwrap());
    let before = state();

    // The member in `a` runs, and `new` does not exist.
    for data_dir in ["a", "new"] {
        for source in ["good.db", "good.db.age --identity key"] {
            let output = work_dir.completed("a", data_dir, &format!("restore {source} --check"));
            assert!(output.contains("has revision 2, and can be restored"), "{output}");
        }
        for (source, reason) in [
            ("none.db", "cannot open"),
            ("short.db", "Nothing was changed"),
            ("damaged.db", "checksum"),
            ("good.db.age", "add --identity FILE"),
            ("good.db.age --identity other", "is not encrypted for the key in"),
            ("good.db --token-file none/token", "give another --token-file"),
            ("good.db --wal-dir key/log", "give another --wal-dir"),
        ] {
            let output = work_dir.refused("a", data_dir, &format!("restore {source} --check"));
            assert!(output.contains(reason), "{source}: {output}");
        }
    }
    assert!(state() == before && !dir.join("new").exists());
    assert_eq!(member.kvctl("get key --print-value-only"), "new");
}

/// An S3 server with the bucket `backups`, whose objects are files.
struct S3Server {
    dir: TempDir,
    port: u16,
    process: Child,
}

impl Drop for S3Server {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

impl S3Server {
    fn start() -> Option<S3Server> {
        let program = go_program("versitygw")?;
        let (dir, port) = (tempfile::tempdir().unwrap(), free_port());
        fs::create_dir_all(dir.path().join("root/backups")).unwrap();
        let mut command = Command::new(program);
        command.args([
            "--access",
            "id",
            "--secret",
            "right",
            "--port",
            &format!("127.0.0.1:{port}"),
        ]);
        command.arg("posix").arg(dir.path().join("root")).stdout(Stdio::null());
        let server = S3Server { dir, port, process: command.spawn().unwrap() };
        crate::join::wait("S3 listens", || TcpStream::connect(("127.0.0.1", port)).ok());
        server.set_secret("right");
        Some(server)
    }

    fn set_secret(&self, secret: &str) {
        let text = format!("[default]\naws_access_key_id = id\naws_secret_access_key = {secret}\n");
        let new = self.dir.path().join("new");
        fs::write(&new, text).unwrap();
        fs::rename(new, self.dir.path().join("credentials")).unwrap();
    }

    fn options(&self) -> [String; 2] {
        [
            format!("--backup-s3-endpoint=http://127.0.0.1:{}", self.port),
            format!("--backup-s3-credentials={}/credentials", self.dir.path().display()),
        ]
    }

    fn folder(&self, prefix: &str) -> PathBuf {
        self.dir.path().join("root/backups").join(prefix)
    }
}

async fn wait_for_failure(cluster: &Cluster, reason: &str) {
    let is_reported = async || kvctl(cluster, "status").contains(reason).then_some(());
    cluster.wait(reason, is_reported).await.unwrap();
    assert!(cluster.node(0).log().contains(reason));
}

#[tokio::test]
#[ignore = "slow"]
async fn a_backup_of_several_parts_in_s3_is_restored() {
    if !has_programs(&["age"]) {
        return;
    }
    let Some(s3) = S3Server::start() else { return };
    let keys = tempfile::tempdir().unwrap();
    let (key_file, public) = age_key(keys.path(), "key");
    let [endpoint, credentials] = s3.options();
    let location = "s3://backups/pi+s/küche";
    let mut cluster = start(
        1,
        Path::new(location),
        &[&endpoint, &credentials, &format!("--backup-encrypt-to={public}")],
    );
    let mut client = cluster.client(0).await.unwrap();
    for number in 0..20 {
        let (key, value) = (format!("large/{number}").into(), vec![number; 1 << 20]);
        client
            .kv
            .put(proto::etcdserverpb::PutRequest { key, value, ..Default::default() })
            .await
            .unwrap();
    }
    next_backup(&cluster).await;
    cluster.stop(0).unwrap();
    let all = names(&s3.folder("pi+s/küche"));
    let is_checked =
        |name: &&String| name.ends_with(".age") && !all.contains(&format!("{name}.unchecked"));
    let newest = all.iter().rfind(is_checked).unwrap();

    // A member has died before it could check this one.
    let unchecked = s3.folder("pi+s/küche/kvd-1-29990101T000000Z-r999.db");
    fs::write(&unchecked, "damaged").unwrap();
    fs::write(unchecked.with_extension("db.unchecked"), "").unwrap();

    let work_dir = WorkDir::new();
    for (name, from) in [("newest", location.to_owned()), ("named", format!("{location}/{newest}"))]
    {
        let restored = work_dir
            .start(name, &format!("restore {from} {endpoint} {credentials} --identity {key_file}"));
        assert_eq!(restored.kvctl("get large/19 --print-value-only").len(), 1 << 20);
    }
    for (from, reason) in [
        (format!("{location} --time 2001-01-01"), "no backup is that old"),
        ("s3://backups/other".to_owned(), "has no backups of kvd"),
        ("s3://none".to_owned(), "NoSuchBucket"),
    ] {
        let output =
            work_dir.refused("a", "a", &format!("restore {from} {endpoint} {credentials}"));
        assert!(output.contains(reason), "{output}");
    }
}

#[tokio::test]
async fn the_log_in_s3_is_restored() {
    let Some(s3) = S3Server::start() else { return };
    let [endpoint, credentials] = s3.options();
    let options = [&*endpoint, &credentials, "--backup-every=6h", "--backup-log-every=1s"];
    let cluster = start(3, Path::new("s3://backups/kvd"), &options);
    for value in 1..=3 {
        continuous::wait_shipped(&cluster).await;
        kvctl(&cluster, &format!("put key {value}"));
    }
    continuous::wait_shipped(&cluster).await;
    let work_dir = WorkDir::new();
    for (name, goal, value) in [("a", "", "3"), ("b", " --revision 3", "2")] {
        let restored = work_dir
            .start(name, &format!("restore s3://backups/kvd {endpoint} {credentials}{goal}"));
        assert_eq!(restored.kvctl("get key --print-value-only"), value);
    }
}

#[tokio::test]
async fn old_backups_in_s3_are_removed_and_failures_keep_the_last() {
    let Some(mut s3) = S3Server::start() else { return };
    let [endpoint, credentials] = s3.options();
    let keep = [
        "--backup-keep-hourly=0",
        "--backup-keep-daily=0",
        "--backup-keep-weekly=0",
        "--backup-log-every=0",
    ];
    let cluster =
        start(1, Path::new("s3://backups/kvd"), &[&[&*endpoint, &credentials][..], &keep].concat());
    let first = next_backup(&cluster).await;
    fs::write(s3.folder("kvd/kvd-notes"), "").unwrap();
    next_backup(&cluster).await;

    s3.set_secret("expired");
    wait_for_failure(&cluster, "the access key is wrong or has expired").await;
    let mut left = names(&s3.folder("kvd"));
    left.retain(|name| !name.starts_with("kvd-log-"));
    assert!(left.iter().all(|name| !first.ends_with(name)), "{left:?}");
    assert!(left.len() == 2 && left.iter().any(|name| name.ends_with(".db")), "{left:?}");
    s3.set_secret("right");
    next_backup(&cluster).await;
    s3.process.kill().unwrap();
    wait_for_failure(&cluster, "connection refused; check --backup-s3-endpoint").await;
}
