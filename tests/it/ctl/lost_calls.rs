//! Calls that reach the server, and whose connection is then lost.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use harness::{Target, WAIT_TIMEOUT, workspace_binary};

use super::{Session, run};

/// The first request with this text is lost.
const MARKER: &str = "lost-call";

/// Starts a proxy for the server, and returns its address. It forwards the first request with
/// [`MARKER`], and closes the client's side of that connection. The server's side goes to the channel.
fn start_proxy(server: String) -> (String, mpsc::Receiver<TcpStream>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (address, (sender, lost)) = (listener.local_addr().unwrap().to_string(), mpsc::channel());
    let sender = Arc::new(Mutex::new(Some(sender)));
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let Ok(server) = TcpStream::connect(&server) else { return };
            let sender = sender.clone();
            thread::spawn(move || forward(client, server, &sender));
        }
    });
    (address, lost)
}

fn forward(
    mut client: TcpStream,
    mut server: TcpStream,
    lost: &Mutex<Option<mpsc::Sender<TcpStream>>>,
) -> io::Result<()> {
    let (mut from, mut to) = (server.try_clone()?, client.try_clone()?);
    thread::spawn(move || io::copy(&mut from, &mut to));
    let mut buffer = [0; 16 << 10];
    loop {
        let count = client.read(&mut buffer)?;
        if count == 0 {
            return server.shutdown(Shutdown::Both);
        }
        let has_marker = buffer[..count].windows(MARKER.len()).any(|it| it == MARKER.as_bytes());
        let Some(lost) = lost.lock().unwrap().take_if(|_| has_marker) else {
            server.write_all(&buffer[..count])?;
            continue;
        };
        client.shutdown(Shutdown::Both)?;
        server.write_all(&buffer[..count])?;
        lost.send(server).unwrap();
        return Ok(());
    }
}

fn start() -> Session {
    Session::start(Target::from_env().unwrap(), workspace_binary("kvctl").unwrap()).unwrap()
}

/// Repeats a line until it prints something.
fn wait_output(session: &Session, line: &str) -> String {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        let output = session.run(line).unwrap();
        if !output.stdout.is_empty() {
            return String::from_utf8(output.stdout).unwrap();
        }
        assert!(Instant::now() < deadline, "{line}: {output:?}");
        thread::sleep(Duration::from_millis(50));
    }
}

#[test]
fn a_put_with_a_ttl_is_not_undone_if_its_response_is_lost() {
    let session = start();
    let (proxy, _lost) = start_proxy(session.endpoint());
    let put = run(&session.program, &proxy, &format!("ctl put k {MARKER} --ttl 600")).unwrap();
    let error = String::from_utf8_lossy(&put.stderr);
    assert!(error.contains("the change may have been made"), "{put:?}");
    assert_eq!(wait_output(&session, "ctl get k"), format!("k\n{MARKER}\n"));
}

/// The server deletes the key of the lost call when it notices the loss, which may be at any later time.
#[test]
fn a_lock_or_an_election_does_not_use_the_key_of_a_lost_call() {
    for command in [&["lock", MARKER][..], &["elect", MARKER, "value"]] {
        let session = start();
        session.run(&format!("ctl put {MARKER}/holder ''")).unwrap();
        let (proxy, lost) = start_proxy(session.endpoint());
        let mut client = Command::new(&session.program)
            .args(command)
            .args(["--endpoints", &proxy])
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let connection = lost.recv_timeout(WAIT_TIMEOUT).unwrap();
        let first_keys = wait_output(&session, &format!("ctl get {MARKER} --prefix --rev 3"));
        session.run(&format!("ctl del {MARKER}/holder")).unwrap();
        let key = BufReader::new(client.stdout.take().unwrap()).lines().next().unwrap().unwrap();
        connection.shutdown(Shutdown::Both).unwrap();
        let keys = wait_output(&session, &format!("ctl get {MARKER} --prefix --keys-only"));
        client.kill().and_then(|()| client.wait()).unwrap();
        assert!(!first_keys.contains(&key), "{command:?}: {key} is in {first_keys}");
        assert_eq!(keys.trim(), key, "{command:?}");
    }
}
