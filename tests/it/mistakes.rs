//! Ordinary input in other forms, and ordinary mistakes: each kind has a table of its forms.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::Command;

use harness::certs::{CertificateAuthority, CertificateOptions};
use harness::http::HttpRequest;
use harness::machine_faults::WallClock;
use harness::{
    Cluster, Members, Node, NodeOptions, Target, free_port, has_programs, has_root, skip,
    workspace_binary,
};

use crate::history::{Ran, command, kvctl, run};

/// Runs a line of bash in `dir`, with the programs in its `PATH`.
fn shell(dir: &Path, line: &str) -> Ran {
    let programs = workspace_binary("kvutl").unwrap().parent().unwrap().to_owned();
    let mut command = Command::new("bash");
    command
        .current_dir(dir)
        .env("PATH", format!("{}:/usr/bin:/bin", programs.display()))
        .args(["-ec", line]);
    run(command)
}

/// Serves each connection in a thread, after the head of its first request.
fn serve(respond: impl Fn(String, TcpStream) + Copy + Send + 'static) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let handle = move |stream: TcpStream| {
        let lines = BufReader::new(&stream).lines().map_while(Result::ok);
        respond(lines.take_while(|line| !line.is_empty()).collect::<Vec<_>>().join("\n"), stream);
    };
    std::thread::spawn(move || {
        listener
            .incoming()
            .flatten()
            .for_each(|stream| drop(std::thread::spawn(move || handle(stream))))
    });
    address
}

fn web_server() -> String {
    serve(|_, mut stream| {
        let _ = stream.write_all(
            b"HTTP/1.1 400 Bad Request\r\nContent-Length: 6\r\nConnection: close\r\n\r\n<html>",
        );
        let _ = std::io::copy(&mut stream, &mut std::io::sink());
    })
}

fn both_servers() -> impl Iterator<Item = Node> {
    Target::both().map(|target| Node::start_one(target).unwrap())
}

#[test]
#[ignore = "slow"]
fn a_snapshot_is_read_in_each_wrapping_and_other_files_are_named() {
    if !has_programs(&["zstd", "age", "python3"]) {
        return;
    }
    let node = Node::start_one(Target::Kvd).unwrap();
    let (dir, at) = (node.dir(), node.endpoint());
    let make = format!(
        "kvctl --endpoints {at} put key value; kvctl --endpoints {at} snapshot save db; gzip -k db; zstd -q db; pzstd -q db -o db.pzst
         echo {{}} >state; python3 -m zipfile -c db.zip state db; tar -czf db.tgz db; age -r $(age-keygen | age-keygen -y) -o db.age db
         echo ' <!DOCTYPE html>' >page; for file in db db.gz db.zst db.zip; do head -c $(($(wc -c <$file) / 2)) $file >cut.$file; done"
    );
    shell(dir, &make).ok();
    for reader in [
        "kvutl snapshot status FILE",
        "kvutl hashkv FILE",
        "kvutl analyze FILE",
        "rm -rf new; kvutl snapshot restore FILE --data-dir new >/dev/null",
        "rm -rf new; kvutl migrate --from FILE --data-dir new >/dev/null",
        "rm -f new.db; kvd restore FILE --output new.db >/dev/null; cmp db new.db",
        &format!("kvctl --endpoints {at} undo --prefix k --from-backup FILE"),
    ] {
        let read = |file| shell(dir, &reader.replace("FILE", file));
        let expected = read("db").ok();
        for file in ["db.gz", "db.zip", "db.zst", "db.pzst", "<(cat db)", "- < <(cat db.zip)"] {
            assert_eq!(read(file).ok(), expected, "{reader}: {file}");
        }
        let others = [("db.tgz", "a tar archive"), ("db.age", "encrypted"), ("page", "a web page")];
        for (file, words) in others
            .into_iter()
            .chain(["cut.db", "cut.db.gz", "cut.db.zst", "cut.db.zip"].map(|it| (it, "cut off")))
        {
            let ran = read(file);
            assert!(!ran.err.contains("damaged"), "{}", ran.err);
            ran.fails_with(words);
        }
    }
}

#[test]
fn each_number_of_kvctl_and_kvutl_has_the_spellings_of_the_others() {
    let node = Node::start_one(Target::Kvd).unwrap();
    let at = format!("kvctl --endpoints {}", node.endpoint());
    shell(node.dir(), &format!("{at} put /a/b/c 1; {at} put /a/d 2; {at} put /e 3")).ok();
    for line in ["history --limit", "du --limit", "du --depth", "tree -L", "get --prefix / --limit"]
    {
        let run = |number| shell(node.dir(), &format!("{at} {line} {number}")).ok();
        let expected = run("1");
        for number in ["0x1", "1e0", "+1"] {
            assert_eq!(run(number), expected, "{line} {number}");
        }
    }
    shell(node.dir(), "kvutl disk-test . --seconds 3_601").fails_with("is not in 1..=3600");
}

#[test]
fn a_wrong_endpoint_is_named_and_its_password_is_not() {
    for node in both_servers() {
        let at = node.endpoint();
        for (endpoint, words) in [
            (node.peer_url(), "peer"),
            (format!("http://{}", web_server()), "a web server"),
            (at.replace("http", "https"), "does not use TLS"),
            (format!("{at} {at}"), "by commas"),
            (format!("{at};{at}"), "by commas"),
            ("http://me:s3cret@127.0.0.1:1".to_owned(), "cannot reach http://127.0.0.1:1:"),
        ] {
            let ran = kvctl(&endpoint, "put key value --insecure-skip-tls-verify=yes");
            assert!(!ran.err.contains("s3cret"), "{}", ran.err);
            ran.fails_with(words);
        }
        kvctl(&at, "--cluster=true endpoint health").ok();
    }
}

#[test]
fn kvctl_goes_through_the_proxy_with_its_login() {
    let node = Node::start_one(Target::Kvd).unwrap();
    let port = node.options().client_port;
    let proxy = serve(move |head, mut near| {
        assert!(
            head.starts_with("CONNECT store.test:2379 ") && head.contains("Basic bWU6YS9i"),
            "{head}"
        );
        let mut far = TcpStream::connect(("127.0.0.1", port)).unwrap();
        near.write_all(b"HTTP/1.1 200 OK\r\n\r\n").unwrap();
        let (mut from, mut to) = (far.try_clone().unwrap(), near.try_clone().unwrap());
        std::thread::spawn(move || std::io::copy(&mut from, &mut to));
        let _ = std::io::copy(&mut near, &mut far);
    });
    let mut put = command("store.test:2379", "put key value");
    put.env("HTTPS_PROXY", format!("http://me:a%2Fb@{proxy}")).env("NO_PROXY", "other.test");
    assert_eq!(run(put).ok(), "OK\n");
}

#[test]
fn each_mistake_in_a_key_or_certificate_is_named_at_the_start_and_by_the_check() {
    if !has_programs(&["openssl"]) {
        return;
    }
    let temp = tempfile::tempdir().unwrap();
    let (dir, ca) = (temp.path(), CertificateAuthority::new(temp.path(), "ca").unwrap());
    ca.issue("own", &CertificateOptions::default()).unwrap();
    let old = ca.issue("old", &CertificateOptions { expired: true, ..Default::default() }).unwrap();
    let make = "openssl pkey -in own-key.pem -aes256 -passout pass:word -out locked; cat ca.pem own.pem >reversed
        openssl ec -in own-key.pem -aes256 -passout pass:word -out locked-ec; base64 own.pem >base64
        openssl x509 -in own.pem -outform der -out der; openssl req -new -key own-key.pem -subj /CN=a -out request";
    shell(dir, make).ok();
    let [client, peer] = [free_port(), free_port()].map(|port| format!("https://127.0.0.1:{port}"));
    let urls = format!(
        "--listen-client-urls {client} --advertise-client-urls {client} --listen-peer-urls {}",
        peer.replace("https", "http")
    );
    for (cert, key, words) in [
        ("own.pem", "locked", "passphrase"),
        ("own.pem", "locked-ec", "passphrase"),
        ("reversed", "own-key.pem", "wrong order"),
        ("own-key.pem", "own.pem", "swapped"),
        ("base64", "own-key.pem", "base64 -d"),
        ("der", "own-key.pem", "DER"),
        ("request", "own-key.pem", "a request"),
    ] {
        for program in ["kvd", "kvd config check"] {
            shell(
                dir,
                &format!("timeout 60 {program} {urls} --cert-file {cert} --key-file {key} >&2"),
            )
            .fails_with(words);
        }
    }
    shell(
        dir,
        &format!(
            "kvd config check {urls} --cert-file <(cat own.pem) --key-file <(cat own-key.pem)"
        ),
    )
    .ok();
    let args = vec![
        format!("--cert-file={}", old.cert.display()),
        format!("--key-file={}", old.key.display()),
    ];
    let node = Node::start(NodeOptions { args, ..NodeOptions::new(Target::Kvd) }).unwrap();
    assert!(node.log().contains("expired on"), "{}", node.log());
}

#[tokio::test]
async fn a_cluster_that_does_not_form_names_each_member_and_the_reason() {
    let mut cluster = Cluster::prepare(harness::ClusterOptions::new(Target::Kvd, 1)).unwrap();
    let (own, closed, web) =
        (cluster.node(0).advertised_peer_url(), format!("127.0.0.1:{}", free_port()), web_server());
    let options = cluster.node_mut(0).options_mut();
    options.args.push(format!(
        "--initial-cluster={}={own},closed=http://{closed},web=http://{web}",
        options.name
    ));
    cluster.node_mut(0).spawn().unwrap();
    let has_reasons = |text: String| {
        [&closed, "refused", &web, "passes HTTP/2"].iter().all(|it| text.contains(it)).then_some(())
    };
    cluster
        .wait("the log has the reasons", async || has_reasons(cluster.node(0).log()))
        .await
        .unwrap();
    cluster
        .wait("doctor has them", async || has_reasons(kvctl(&cluster.endpoint(0), "doctor").out))
        .await
        .unwrap();
}

#[test]
fn files_of_root_are_named_with_their_remedy() {
    if !has_root() {
        return;
    }
    let mut node = Node::start_one(Target::Kvd).unwrap();
    node.stop().unwrap();
    let [client, peer] = [node.endpoint(), node.peer_url()];
    let data = node.data_dir().display().to_string();
    let flags = format!(
        "--data-dir {data} --listen-client-urls {client} --advertise-client-urls {client} --listen-peer-urls {peer}"
    );
    shell(node.dir(), "chmod 755 .; cp $(which kvd) .").ok();
    for of_root in ["", "/member", "/member/wal/*"] {
        shell(node.dir(), &format!("chown -R 65534:65534 {data}; chown -R 0:0 {data}{of_root}"))
            .ok();
        for program in ["./kvd", "./kvd config check"] {
            let line = format!(
                "timeout 60 setpriv --reuid 65534 --regid 65534 --clear-groups {program} {flags} >&2"
            );
            shell(node.dir(), &line).fails_with(&format!("sudo chown -R 65534:65534 {data}"));
        }
    }
    let line = "cp $(which kvctl) .; install -m 600 /dev/null ca.crt
        setpriv --reuid 65534 --regid 65534 --clear-groups ./kvctl --endpoints https://127.0.0.1:1 --cacert ca.crt get key";
    shell(node.dir(), line).fails_with("run this program with sudo");
}

#[tokio::test]
#[ignore = "slow"]
async fn a_clock_that_is_set_costs_no_token_and_no_certificate() {
    let dir = tempfile::tempdir().unwrap();
    let Some(clock) = WallClock::new(dir.path()).unwrap() else {
        return skip("libfaketime is not installed");
    };
    clock.set("-800d").unwrap();
    let mut cluster = Cluster::prepare(harness::ClusterOptions::new(Target::Kvd, 1)).unwrap();
    let (address, pki) = (crate::join::free_address(), cluster.node(0).data_dir().join("pki"));
    let options = cluster.node_mut(0).options_mut();
    options.setup = Some(vec!["init".into(), format!("--address={address}")]);
    options.env.extend(clock.env());
    cluster.node_mut(0).spawn().unwrap();
    let has_token = async || {
        (pki.join("STARTED").exists() && !pki.join("first-token.json").exists()).then_some(())
    };
    cluster.wait("the token is stored", has_token).await.unwrap();
    clock.set("+0").unwrap();
    let list = format!(
        "kvctl --endpoints https://{address} --cacert ca.crt --cert client.crt --key client.key member token list"
    );
    let tokens = cluster
        .wait("the certificate is renewed", async || {
            Some(shell(&pki, &list)).filter(|it| it.code == 0)
        })
        .await
        .unwrap();
    assert!(tokens.out.contains("valid"), "{}", tokens.out);
}

#[test]
fn the_gateway_takes_the_spellings_that_etcd_takes() {
    for node in both_servers() {
        let at = node.endpoint();
        let status = |fields: &str| {
            HttpRequest::post(&at, "/v3/kv/range", &format!("{{{fields}}}")).send().unwrap().status
        };
        for key in ["YQ", "YR==", r"YQ\n", r"YW\r\nJj", "-_8"] {
            assert_eq!(status(&format!(r#""key":"{key}""#)), 200, "{key}");
        }
        for (number, expected) in [
            ("1.0", 200),
            ("1E+2", 200),
            (r#""1e2""#, 200),
            (r#""1.0""#, 200),
            ("1.5", 400),
            (r#""0x1""#, 400),
        ] {
            assert_eq!(
                status(&format!(r#""key":"YQ","limit":{number},"sort_order":1.0"#)),
                expected,
                "{number}"
            );
        }
    }
}

#[tokio::test]
async fn a_promoted_member_answers_at_once() {
    let mut cluster = Cluster::start(Target::Kvd, 1).unwrap();
    for _ in 0..2 {
        let learner = cluster.add_and_start(0, true).await.unwrap();
        let (mut leader, mut own) =
            (cluster.client(0).await.unwrap(), cluster.client(learner).await.unwrap());
        let status = own
            .maintenance
            .status(proto::etcdserverpb::StatusRequest {})
            .await
            .unwrap()
            .into_inner();
        let promote =
            proto::etcdserverpb::MemberPromoteRequest { id: status.header.unwrap().member_id };
        let put = proto::etcdserverpb::PutRequest { key: "key".into(), ..Default::default() };
        assert!(own.kv.put(put.clone()).await.unwrap_err().message().contains("learner"));
        let leader = &mut leader;
        cluster
            .wait("it is promoted", async || {
                leader.cluster.clone().member_promote(promote).await.ok()
            })
            .await
            .unwrap();
        own.kv.put(put).await.unwrap();
    }
}
