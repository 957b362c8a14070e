//! `--raft-read-timeout` and `--raft-write-timeout`, against a peer that accepts connections and
//! does not respond. Without them, a member closes such connections after 2 and 3 seconds.

use harness::Members;
use tokio::net::{TcpListener, TcpStream};

use super::*;

/// Value of the options. The member begins to count when it connects, which is after the kill.
const OPEN_MIN: Duration = Duration::from_secs(6);

/// Replaces the leader of two members by `serve`, which returns when its connection is closed.
/// Returns the time from the kill until the follower closed its first connection.
async fn time_until_closed(args: [&str; 2], serve: impl AsyncFnOnce(TcpStream)) -> Duration {
    let options = ClusterOptions::new(Target::Kvd, 2).arg(args[0]).arg(args[1]);
    let mut cluster = Cluster::start_with(options).unwrap();
    let leader = cluster.leader().await.unwrap();
    let killed = Instant::now();
    cluster.kill(leader).unwrap();
    let port = cluster.node(leader).options().peer_port;
    let listener = TcpListener::bind(("127.0.0.1", port)).await.unwrap();
    let connection = async {
        let (stream, _) = listener.accept().await.unwrap();
        serve(stream).await;
        killed.elapsed()
    };
    tokio::time::timeout(WAIT_TIMEOUT, connection).await.expect("the connection stays open")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_read_timeout_closes_a_connection_that_answers_no_ping() {
    let args = ["--raft-read-timeout=6s", "--raft-write-timeout=1h"];
    let open = time_until_closed(args, async |mut stream| {
        // The member may close the connection with a reset.
        let _ = tokio::io::copy(&mut stream, &mut tokio::io::sink()).await;
    })
    .await;
    assert!(open >= OPEN_MIN, "closed after {open:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_write_timeout_closes_a_connection_that_answers_only_pings() {
    let args = ["--raft-read-timeout=1h", "--raft-write-timeout=6s"];
    let open = time_until_closed(args, async |stream| {
        let mut connection = h2::server::handshake(stream).await.unwrap();
        let mut unanswered = Vec::new();
        while let Some(Ok(call)) = connection.accept().await {
            unanswered.push(call);
        }
    })
    .await;
    assert!(open >= OPEN_MIN, "closed after {open:?}");
}
