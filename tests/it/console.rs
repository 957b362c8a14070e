//! `kvctl ui`, as a browser sees it. `tests/browser/console.py` clicks through it in Chromium.

use std::io::{BufRead as _, BufReader};
use std::process::{Child, Command, Stdio};

use harness::http::HttpRequest;
use harness::{Client, Node, Target, has_etcd};
use proto::etcdserverpb::{PutRequest, RequestOp, TxnRequest, request_op::Request};

use crate::browser::{browse, has_browser};
use crate::ctl::key_files::Shell;
use crate::history::{command, kvctl, write};

struct Console {
    process: Child,
    /// The link that kvctl has printed.
    link: String,
    address: String,
    cookie: String,
}

impl Console {
    fn start(endpoint: &str, flags: &str) -> Self {
        let line = format!("ui --port=0 {flags}");
        Self::spawn(command(endpoint, line.trim_end()))
    }

    fn spawn(mut command: Command) -> Self {
        let mut process = command.stdout(Stdio::piped()).spawn().unwrap();
        let mut lines = BufReader::new(process.stdout.take().unwrap()).lines().map(Result::unwrap);
        let link = lines.next().unwrap().strip_prefix("Open ").unwrap().to_owned();
        assert!(lines.next().unwrap().contains("ssh -L "));
        let (address, query) = link.strip_prefix("http://").unwrap().split_once('/').unwrap();
        let response = HttpRequest::get(address, &format!("/{query}")).send().unwrap();
        assert_eq!((response.status, response.header("location")), (303, Some("/")));
        let (cookie, attributes) = response.header("set-cookie").unwrap().split_once(';').unwrap();
        assert!(attributes.contains("HttpOnly") && attributes.contains("SameSite=Strict"));
        Self { process, address: address.to_owned(), cookie: cookie.to_owned(), link: link.clone() }
    }

    /// Returns the status, and the page or the target of a redirect.
    fn send(&self, request: HttpRequest<'_>, origin: Option<&str>) -> (u16, String) {
        let headers: Vec<_> = [("cookie", &*self.cookie)]
            .into_iter()
            .chain(origin.map(|it| ("origin", it)))
            .collect();
        let mut response = HttpRequest { headers: &headers, ..request }.send().unwrap();
        assert!(
            response.header("content-security-policy").unwrap().starts_with("default-src 'none'")
        );
        let location = response.header("location").map(str::to_owned);
        (response.status, location.unwrap_or_else(|| response.text().unwrap()))
    }

    fn post(&self, path: &str, form: &str) -> (u16, String) {
        self.send(
            HttpRequest::post(&self.address, path, form),
            Some(&format!("http://{}", self.address)),
        )
    }

    /// Returns a page that has all of these texts, except for those that begin with `!`.
    #[track_caller]
    fn expect(&self, path: &str, texts: &[&str]) -> String {
        let (status, page) = self.send(HttpRequest::get(&self.address, path), None);
        if status == 303 {
            return self.expect(&page, texts);
        }
        for text in texts {
            let is_right =
                text.strip_prefix('!').map_or(page.contains(text), |it| !page.contains(it));
            assert!(is_right, "{path}: {text}\n{page}");
        }
        page
    }

    /// Follows the links to further pages, and returns all texts that follow `mark`, up to the next tag.
    fn collect(&self, first: &str, mark: &str) -> Vec<String> {
        let (mut found, mut path) = (Vec::new(), Some(first.to_owned()));
        while let Some(page) = path.map(|path| self.expect(&path, &["!role=\"alert\""])) {
            found.extend(
                page.split(mark)
                    .skip(1)
                    .map(|rest| rest.split(['>', '<']).nth(1).unwrap().to_owned()),
            );
            let next = page.split_once(r#"rel="next" href=""#);
            path = next.map(|(_, rest)| rest.split('"').next().unwrap().replace("&amp;", "&"));
        }
        found
    }
}

impl Drop for Console {
    fn drop(&mut self) {
        let _ = self.process.kill().and_then(|()| self.process.wait());
    }
}

fn put_all(endpoint: &str, pairs: impl IntoIterator<Item = (String, Vec<u8>)>) {
    let put = |(key, value): (String, Vec<u8>)| {
        let put = PutRequest { key: key.into(), value, ..Default::default() };
        RequestOp { request: Some(Request::RequestPut(put)) }
    };
    let puts: Vec<RequestOp> = pairs.into_iter().map(put).collect();
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let mut client = Client::connect(endpoint).await.unwrap();
        for success in puts.chunks(100).map(<[_]>::to_vec) {
            client.kv.txn(TxnRequest { success, ..Default::default() }).await.unwrap();
        }
    });
}

/// Returns the form that confirms the preview of an undo.
fn plan_form(page: &str) -> String {
    let (_, rest) = page.split_once(r#"name="plan" value=""#).expect(page);
    format!("plan={}", rest.split('"').next().unwrap())
}

fn start() -> (Node, String) {
    let node = Node::start_one(Target::Kvd).unwrap();
    let endpoint = node.endpoint();
    (node, endpoint)
}

#[test]
fn only_the_holder_of_the_token_gets_in_and_only_its_own_forms_write() {
    let (_node, at) = &start();
    let revision = write(at, "put key value");
    let (reader, writer) = (Console::start(at, ""), Console::start(at, "--allow-writes"));
    let foreign = writer.cookie.split('=').next().unwrap().to_owned()
        + "="
        + reader.cookie.split('=').nth(1).unwrap();
    for (path, cookie) in
        [("/", ""), ("/key?key=key&token=0", ""), ("/", &reader.cookie), ("/", &foreign)]
    {
        let request = HttpRequest {
            headers: &[("cookie", cookie)],
            ..HttpRequest::get(&writer.address, path)
        };
        assert_eq!(request.send().unwrap().status, 403, "{path} {cookie}");
    }
    let port = writer.address.rsplit_once(':').unwrap().1;
    assert!(std::net::TcpStream::connect(format!("127.0.0.2:{port}")).is_err());
    // This name of the same address stands for that of a site which has rebound its name.
    assert_eq!(writer.send(HttpRequest::get(&format!("0.0.0.0:{port}"), "/"), None).0, 403);
    assert_eq!(writer.send(HttpRequest::get(&format!("localhost:{port}"), "/"), None).0, 200);

    let form = format!("revision={revision}&value=other");
    for path in ["/delete?key=key", "/edit?key=key", &format!("/undo?revisions={revision}")] {
        for origin in
            [None, Some("null"), Some("http://127.0.0.1:1"), Some("https://other.example")]
        {
            assert_eq!(writer.send(HttpRequest::post(&writer.address, path, &form), origin).0, 403);
        }
        assert!(reader.post(path, &form).1.contains("--allow-writes"));
        reader.expect(path, &["--allow-writes", "!<button class=\"primary"]);
        writer.expect(&format!("{path}&{form}"), &["method=\"post\""]);
    }
    assert_eq!(write(at, "get key"), revision);
}

/// More than 1000 entries are more than the server's sums name.
#[test]
fn paging_lists_each_entry_once_from_every_source() {
    let targets = [Target::Kvd].into_iter().chain(has_etcd().then_some(Target::Etcd));
    for node in targets.map(|target| Node::start_one(target).unwrap()) {
        let at = &node.endpoint();
        let names = |count: usize| {
            (0..count).map(|it| format!("{it:04}{}", if it % 3 == 0 { "/" } else { "" }))
        };
        for (prefix, count) in [("/few/", 150), ("/many/", 1100)] {
            let keys = names(count)
                .map(|it| format!("{prefix}{it}{}", if it.ends_with('/') { "key" } else { "" }));
            put_all(at, keys.map(|key| (key, b"value".to_vec())));
        }
        let (revision, file) = (write(at, "put /few/ own"), node.dir().join("backup.db"));
        kvctl(at, &format!("snapshot save {}", file.display())).ok();
        let (live, backup) = (
            Console::start(at, ""),
            Console::start(at, &format!("--from-backup {}", file.display())),
        );
        let check = |console: &Console, moment: &str| {
            let listed = |prefix: &str| {
                console.collect(&format!("/?prefix={prefix}{moment}"), "<td><a class=")
            };
            assert_eq!(listed("/many/"), names(1100).collect::<Vec<_>>());
            assert_eq!(
                listed("/few/"),
                ["/few/".to_owned()].into_iter().chain(names(150)).collect::<Vec<_>>()
            );
            assert_eq!(listed("/many/&search=KEY").len(), 367);
            console.expect(&format!("/?x=1{moment}"), &[">/few/<", ">151<", ">1,100<"]);
            console.expect(&format!("/?prefix=/many/&from=/many/1090{moment}"), &["39 B"]);
            console.expect(&format!("/key?key=/few/0001{moment}"), &["\nvalue</pre>"]);
        };
        check(&live, "");
        check(&backup, "");
        let later = write(at, "del --prefix /");
        live.expect("/", &["There are no keys here"]);
        check(&live, &format!("&at={revision}"));
        kvctl(at, &format!("compaction {later} --physical")).ok();
        match node.options().target {
            Target::Kvd => check(&live, &format!("&at={revision}")),
            Target::Etcd => drop(live.expect("/changes", &["keeps no history"])),
        }
    }
}

#[test]
fn values_stay_text_and_have_limits() {
    let (_node, at) = &start();
    let values: [(&str, &[u8]); 4] = [
        ("<img>", b"</pre><script>"),
        ("json", br#"{"b":1.0,"a":[]}"#),
        ("binary", b"\0\xffz"),
        ("huge", &[b'x'; 1 << 20]),
    ];
    put_all(at, values.map(|(key, value)| (key.to_owned(), value.to_vec())));
    let console = Console::start(at, "--allow-writes");
    for path in [
        "/",
        "/changes",
        "/revision?number=2",
        "/undo?revisions=2",
        "/?prefix=%22%3E%3Cimg%3E",
        "/?at=%3Cimg%3E",
    ] {
        console.expect(path, &["!<img>", "!<script>"]);
    }
    for page in ["key", "edit", "delete"] {
        console
            .expect(&format!("/{page}?key=%3Cimg%3E"), &["&lt;/pre&gt;&lt;script&gt;", "!<img>"]);
    }
    console.expect("/key?key=json", &["{\n  &quot;b&quot;: 1.0,\n  &quot;a&quot;: []\n}"]);
    console.expect("/key?key=binary", &["0000  00 ff 7a"]);
    assert!(console.expect("/key?key=huge", &["only the beginning"]).len() < 300_000);
    for key in ["binary", "huge"] {
        console.expect(&format!("/edit?key={key}"), &["use 'kvctl put'", "!<textarea"]);
    }
}

#[test]
fn secrets_are_hidden_in_every_view_until_they_are_asked_for() {
    let (_node, at) = &start();
    let secret = |data: &str| {
        let applied = format!(
            r#"{{"kubectl.kubernetes.io/last-applied-configuration":"{data}","copy":"{data}"}}"#
        );
        let metadata = format!(r#"{{"name":"db","namespace":"shop","annotations":{applied}}}"#);
        format!(
            r#"{{"apiVersion":"v1","kind":"Secret","metadata":{metadata},"data":{{"password":"{data}"}}}}"#
        )
    };
    let keys = [
        "/registry/secrets/shop/db",
        "/other-prefix/secrets/shop/db",
        "/registry/secrets/shop/damaged",
    ];
    for data in ["c2VjcmV0MQ==", "c2VjcmV0Mg=="] {
        put_all(
            at,
            keys.into_iter()
                .zip([secret(data), secret(data), data.to_owned()])
                .map(|(key, it)| (key.into(), it.into())),
        );
    }
    let console = Console::start(at, "--allow-writes");
    console.expect("/kubernetes?namespace=shop", &[">db</a>", "secrets<span>2"]);
    console.expect("/?prefix=/registry/secrets/shop/", &["damaged", "!c2VjcmV0"]);
    for key in keys {
        console.expect(&format!("/key?key={key}"), &["!c2VjcmV0", "Show hidden values"]);
        console.expect(
            &format!("/key?key={key}&secrets=shown"),
            &["c2VjcmV0MQ==</del>", "c2VjcmV0Mg==</ins>"],
        );
        for page in ["edit", "delete"] {
            console.expect(&format!("/{page}?key={key}"), &["!c2VjcmV0", "belongs to Kubernetes"]);
            let (_, refusal) = console.post(&format!("/{page}?key={key}"), "revision=3&value=x");
            assert!(refusal.contains("belongs to Kubernetes") && !refusal.contains("c2VjcmV0"));
        }
    }
    assert_eq!(write(at, "del --prefix /"), 4);
    for path in [
        "/revision?number=3",
        "/revision?number=4",
        "/undo?revisions=4",
        "/changes",
        &format!("/key?key={}&at=3", keys[0]),
    ] {
        console.expect(path, &["!c2VjcmV0", "!role=\"alert\""]);
    }
    console.expect(
        "/deleted",
        &[
            " kube undelete --incident 4 --apply",
            " kube undelete secrets db -n shop --apply",
            "-A --apply",
        ],
    );
}

#[test]
fn an_edit_is_guarded_by_the_revision_that_was_shown() {
    let (_node, at) = &start();
    let console = Console::start(at, "--allow-writes");
    let value = || kvctl(at, "get key --print-value-only").ok();
    assert_eq!(console.post("/edit", "revision=0&key=key&value=a+b%0D%0Ac").0, 303);
    assert!(console.post("/edit", "revision=0&key=key&value=d").1.contains("exists already"));
    assert_eq!(value(), "a b\nc\n");
    write(at, r#"put sensor {"kind":"sensor"}"#);
    console.expect("/edit?key=sensor", &["<textarea"]);

    let lease = kvctl(at, "lease grant 600").ok().split(' ').nth(1).unwrap().to_owned();
    let revision = write(at, &format!("put key theirs --lease {lease}"));
    let (_, page) = console.post("/edit?key=key", "revision=2&value=mine");
    let kept = [
        "nothing was written",
        "\ntheirs</pre>",
        "\nmine</textarea>",
        &format!("value=\"{revision}\""),
    ];
    assert!(kept.iter().all(|it| page.contains(it)), "{page}");
    assert!(console.post("/delete?key=key", "revision=2").1.contains("nothing was written"));
    assert_eq!(console.post("/edit?key=key", &format!("revision={revision}&value=mine")).0, 303);
    assert_eq!(value(), "mine\n");
    console.expect(&format!("/cluster?lease={lease}"), &["1 key", "href=\"/key?key=key\""]);
    assert_eq!(console.post("/delete?key=key", &format!("revision={}", revision + 1)).0, 303);
    assert_eq!(value(), "");
}

#[test]
fn a_mass_deletion_stands_out_and_is_undone_as_previewed() {
    let (_node, at) = &start();
    put_all(at, (0..250).map(|it| (format!("/app/{it:03}"), b"value".to_vec())));
    let revision = write(at, "del --prefix /app/");
    for number in 0..12 {
        write(at, &format!("put /other {number}"));
    }
    let console = Console::start(at, "--allow-writes");
    console.expect(
        "/changes",
        &["class=\"deletion mass\"", "deleted 250 keys below /app/", "250 deletions", "put /other"],
    );
    console.expect("/changes?deletions=on", &["deleted 250 keys", "!put /other"]);
    console.expect("/changes?by=nobody", &["No changes match"]);
    console.expect("/changes?since=tomorrow", &["role=\"alert\"", "name=\"since\""]);
    assert_eq!(
        console.collect(&format!("/revision?number={revision}"), "<a class=\"name\"").len(),
        250
    );
    let history = console.collect("/key?key=/other", "<ins");
    assert_eq!(history, (0..12).rev().map(|it| format!("+{it}")).collect::<Vec<_>>());

    let undo = &format!("/undo?revisions={revision}");
    let preview = console.expect(
        undo,
        &["This puts back 250 keys.", &format!("kvctl --endpoints={at} undo {revision}<")],
    );
    write(at, "put /app/007 newer");
    let (_, page) = console.post(undo, &plan_form(&preview));
    assert!(page.contains("nothing was written") && page.contains("skip: changed since"), "{page}");
    assert!(console.post(undo, &plan_form(&page)).1.contains("Wrote 249 keys"));
    let values = kvctl(at, "get --prefix /app/ --print-value-only").ok();
    assert_eq!((values.matches("value").count(), values.matches("newer").count()), (249, 1));
}

#[test]
fn a_missing_permission_and_a_dead_member_are_explained_in_the_page() {
    let (mut node, at) = start();
    let lines = "put /open/key 1, user add root:pw, user add viewer:pw, role add open, \
                 role grant-permission open read /open/ --prefix, user grant-role viewer open, auth enable";
    lines.split(", ").for_each(|line| drop(kvctl(&at, line).ok()));
    let console = Console::start(&at, "--user viewer:pw --allow-writes");
    for path in ["/", "/changes", "/revision?number=2", "/?prefix=/closed/"] {
        console.expect(path, &["/open/", "!role=\"alert\"", "!viewer:pw"]);
    }
    console.expect("/key?key=/closed", &["Permission denied"]);
    console.expect("/?prefix=/open/", &[">key</a>"]);
    assert!(
        console.post("/edit?key=/open/key", "revision=2&value=2").1.contains("Permission denied")
    );
    node.kill().unwrap();
    assert!(
        console
            .post("/edit?key=/open/key", "revision=2&value=typed")
            .1
            .contains("\ntyped</textarea>")
    );
    for path in ["/?prefix=/open/", "/cluster"] {
        console.expect(path, &["refused"]);
    }
    console.expect("/cluster", &["unknown", "!none scheduled", "!no history"]);
    node.start_again().unwrap();
    console.expect("/?prefix=/open/", &[">key</a>"]);
    console.expect("/cluster", &["1 of 1 members answer"]);
}

#[test]
fn commands_pasted_into_another_shell_act_on_the_cluster_of_the_console() {
    let (production, production_at) = &start();
    let (_test, test_at) = &start();
    for at in [production_at, test_at] {
        write(at, "put key old");
        write(at, "put key new");
    }
    let shell = Shell::new(production);
    shell.ok(&format!("kvctl config set test --endpoints {test_at}"));
    let console = Console::spawn(shell.command("exec kvctl --context test ui --port 0"));
    let paste = |path: &str, more: &str| {
        let page = console.expect(path, &[]);
        let command = page.rsplit("<code>").next().unwrap().split('<').next().unwrap();
        let command = command.replace("&lt;", "<").replace("&gt;", ">");
        shell.run(&format!(
            "export KVCTL_ENDPOINTS={production_at} EDITOR='echo edited >'\n{command}{more}"
        ))
    };

    paste("/edit", "").fails_with("syntax error");
    paste("/undo?revisions=3", " --yes").ok();
    assert_eq!(paste("/key?key=key", "").ok(), "key\nold\n");
    paste("/edit?key=key", "").ok();
    assert!(paste("/revision?number=5", "").ok().contains("+edited"));
    paste("/delete?key=key", "").ok();
    assert!(paste("/changes", "").ok().contains("deleted key"));
    assert_eq!(paste("/key?key=key&at=5", "").ok(), "key\nedited\n");
    assert_eq!(write(production_at, "get key"), 3);
}

#[test]
fn the_editor_warns_of_unseen_changes_invalid_json_and_an_ended_lease() {
    let (_node, at) = &start();
    let console = Console::start(at, "--allow-writes");
    write(at, "put key [1]");
    let (_, editor) = console.send(HttpRequest::get(&console.address, "/edit?key=key"), None);
    write(at, "put key [2]");
    // As after Back.
    console.expect(&editor, &[r#"name="revision" value="2""#]);

    let (_, page) = console.post(&editor, "revision=3&value=[3");
    assert!(page.contains("yours is not") && page.contains("\n[3</textarea>"), "{page}");
    assert_eq!(console.post(&editor, "revision=3&value=[3&invalid-json=on").0, 303);

    write(at, "del key");
    let (_, page) = console.post(&editor, "revision=4&value=mine");
    assert!(page.contains("has expired") && page.contains("without a lease"), "{page}");

    write(at, r#"put own {"kind":"sensor","metadata":{"generation":7}}"#);
    write(at, "put /registry/services/web 10.0.0.1");
    for key in ["own", "/registry/services/web"] {
        console.expect(&format!("/edit?key={key}"), &["<textarea"]);
    }
}

#[test]
fn an_old_version_is_restored_after_a_diff() {
    let (_node, at) = &start();
    let console = Console::start(at, "--allow-writes");
    for value in ["first", "second", "third"] {
        write(at, &format!("put key {value}"));
    }
    write(at, &format!("put long {}", "x".repeat(81)));
    console.expect("/", &[">third</td>", "!xxx"]);
    console.expect("/?at=3", &[">second</td>"]);
    console.expect("/key?key=key", &[r#"href="/undo?to=2&amp;key=key">Restore this version"#]);
    console.expect("/undo?to=2", &["Enter the key", "!name=\"plan\""]);

    let restore = "/undo?to=2&key=key";
    let form = plan_form(&console.expect(restore, &["-third</del>", "+first</ins>"]));
    assert!(console.post(restore, &form).1.contains("Wrote 1 key"));
    assert!(console.post(restore, &form).1.contains("already restored"));
    assert_eq!(kvctl(at, "get key").ok(), "key\nfirst\n");

    let leased = write(at, "put key leased --ttl 1h");
    console.expect(restore, &["loses its lease, and becomes permanent"]);
    write(at, "put key permanent");
    console.expect(restore, &["!its lease"]);
    console.expect(&format!("/undo?to={leased}&key=key"), &["expires with it"]);
}

#[test]
#[ignore = "slow"]
fn a_deletion_is_found_behind_more_puts_than_the_chart_covers() {
    let (_node, at) = &start();
    write(at, "put key value");
    write(at, "del key");
    put_all(at, (0..20_200).map(|it| (format!("/sensors/{}", it % 100), Vec::new())));
    Console::start(at, "").expect("/changes?deletions=on", &["deleted key"]);
}

#[test]
fn a_browser_finds_a_deletion_and_undoes_it() {
    if !has_browser() {
        return;
    }
    let (_node, at) = &start();
    put_all(at, (0..40).map(|it| (format!("/app/users/{it}"), br#"{"name":"Ada"}"#.to_vec())));
    write(at, "del --prefix /app/users/");
    browse("console.py", &[&Console::start(at, "--allow-writes").link]);
    assert_eq!(kvctl(at, "get /app/users/7 --print-value-only").ok(), "{\"name\":\"Grace\"}\n");
    assert_eq!(kvctl(at, "ls /app/users").ok().lines().count(), 40);
}
