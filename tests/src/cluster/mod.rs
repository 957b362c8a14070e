//! A cluster on one machine, whose members can be started, stopped, killed, paused and partitioned.
//!
//! Members are identified by their index, from 0. Start and stop them with this module only,
//! because the network between them ([`links`]) needs their process IDs. Tests do not sleep for a
//! fixed time: each `wait` polls the members until a condition holds. After [`WAIT_TIMEOUT`] it fails
//! and reports the state of all members.

mod certificates;
mod joining;
mod links;
mod members;
mod membership;
mod proxies;
mod snapshots;
mod socket_owner;
mod tun_network;

use std::path::PathBuf;
use std::process::ExitStatus;
use std::time::Duration;

use anyhow::Result;

use crate::{Node, NodeOptions, Target};

use certificates::Certificates;
use links::ClusterNetwork;

pub use links::NetworkFault;
pub use members::{Members, WAIT_TIMEOUT};
pub use tun_network::enter_namespace;

/// Election timeout of [`ClusterOptions::stable`].
pub const STABLE_ELECTION_TIMEOUT: Duration = Duration::from_secs(4);

/// Options of a cluster. By default, its links can be cut.
#[derive(Clone, Debug)]
pub struct ClusterOptions {
    pub target: Target,
    pub members: usize,
    /// If true, this process carries the traffic between peers, so that [`Cluster::cut`] works.
    pub links: bool,
    /// If true, peers use TLS.
    pub peer_tls: bool,
    /// If true, members also listen for clients with TLS: see [`Cluster::client_tls`].
    pub client_tls: bool,
    /// If true, `kvd init` and `kvd join` set up the members. It needs [`enter_namespace`].
    pub joins: bool,
    /// Program to start, instead of the target's.
    pub program: Option<PathBuf>,
    /// Flags of every member.
    pub args: Vec<String>,
    /// Command in front of the program, as in [`NodeOptions::wrapper`].
    pub wrapper: Vec<String>,
    /// Parent of all data directories and logs. If `None`, each member has a temporary directory.
    pub dir: Option<PathBuf>,
}

impl ClusterOptions {
    /// The usual options of tests: the leader stays when a busy machine delays its heartbeats.
    pub fn stable(target: Target, members: usize) -> Self {
        let options = Self::new(target, members);
        // A single member has no rival, and a longer timeout would raise the minimum TTL of leases.
        if members == 1 {
            return options;
        }
        options.arg(format!("--election-timeout={}", STABLE_ELECTION_TIMEOUT.as_millis()))
    }

    /// Options with the server's default timers: for fault runs, benchmarks, and tests that wait
    /// for an election or for a timeout.
    pub fn new(target: Target, members: usize) -> Self {
        let (args, wrapper) = (Vec::new(), Vec::new());
        let (program, dir) = (None, None);
        Self {
            target,
            members,
            links: true,
            peer_tls: false,
            client_tls: false,
            joins: false,
            program,
            args,
            wrapper,
            dir,
        }
    }

    #[must_use]
    pub fn arg(mut self, arg: impl Into<String>) -> Self {
        self.args.push(arg.into());
        self
    }
}

/// A running cluster. Dropping it kills all members and deletes temporary directories.
pub struct Cluster {
    options: ClusterOptions,
    nodes: Vec<Node>,
    paused: Vec<bool>,
    links: Option<ClusterNetwork>,
    certificates: Option<Certificates>,
    /// Name and password for [`Cluster::client`].
    user: Option<(String, String)>,
}

impl Cluster {
    /// Starts a new cluster with [`ClusterOptions::stable`], and waits until every member answers
    /// and has a leader.
    ///
    /// # Errors
    /// If a member does not start. The error has the end of its log.
    pub fn start(target: Target, members: usize) -> Result<Self> {
        Self::start_with(ClusterOptions::stable(target, members))
    }

    pub fn start_with(options: ClusterOptions) -> Result<Self> {
        let mut cluster = Self::prepare(options)?;
        cluster.start_all()?;
        Ok(cluster)
    }

    /// Creates directories, ports and links, but starts no process.
    pub fn prepare(options: ClusterOptions) -> Result<Self> {
        let links = if options.links { Some(ClusterNetwork::new()?) } else { None };
        let has_tls = options.peer_tls || options.client_tls;
        let certificates = if has_tls { Some(Certificates::new()?) } else { None };
        let (members, nodes, paused) = (options.members, Vec::new(), Vec::new());
        let mut cluster = Self { options, nodes, paused, links, certificates, user: None };
        for member in 0..members {
            cluster.prepare_node(member)?;
        }
        let initial = cluster.initial_cluster(|_| true);
        for node in &mut cluster.nodes {
            node.options_mut().initial_cluster = Some(initial.clone());
        }
        Ok(cluster)
    }

    fn prepare_node(&mut self, member: usize) -> Result<()> {
        let mut options = NodeOptions::new(self.options.target);
        options.name = format!("n{}", member + 1);
        options.program.clone_from(&self.options.program);
        options.args.clone_from(&self.options.args);
        options.wrapper.clone_from(&self.options.wrapper);
        options.dir.clone_from(&self.options.dir);
        if let Some(links) = &self.links {
            links.connect(member, &mut options)?;
        }
        if let Some(certificates) = &self.certificates {
            if self.options.peer_tls {
                certificates.configure_peers(&mut options)?;
            }
            if self.options.client_tls {
                certificates.configure_clients(&mut options)?;
            }
        }
        let mut node = Node::prepare(options)?;
        if self.options.joins {
            anyhow::ensure!(
                self.has_packets(),
                "members that join need a network namespace, and so root"
            );
            let first = self.nodes.first();
            let token_file = first.unwrap_or(&node).dir().join("token");
            joining::configure(node.options_mut(), first.map(Node::options), &token_file);
        }
        self.nodes.push(node);
        self.paused.push(false);
        Ok(())
    }

    /// Value of `--initial-cluster` with the members for which `wanted` is true.
    fn initial_cluster(&self, wanted: impl Fn(usize) -> bool) -> String {
        let nodes = self.nodes.iter().enumerate().filter(|(member, _)| wanted(*member));
        let entry = |node: &Node| format!("{}={}", node.options().name, node.advertised_peer_url());
        nodes.map(|(_, node)| entry(node)).collect::<Vec<_>>().join(",")
    }

    /// Starts all stopped members and waits until they are ready.
    pub fn start_all(&mut self) -> Result<()> {
        let stopped: Vec<usize> =
            self.member_indices().filter(|member| self.nodes[*member].pid().is_none()).collect();
        // Start all before waiting for any: a member without a quorum does not become ready.
        for member in &stopped {
            self.spawn(*member)?;
        }
        stopped.into_iter().try_for_each(|member| self.nodes[member].wait_ready())
    }

    /// Starts a member and waits until it answers and has a leader.
    pub fn start_again(&mut self, member: usize) -> Result<()> {
        self.spawn(member)?;
        self.nodes[member].wait_ready()
    }

    /// Starts a member and returns at once.
    pub fn spawn(&mut self, member: usize) -> Result<()> {
        self.nodes[member].spawn()?;
        self.paused[member] = false;
        self.update_process_id(member);
        Ok(())
    }

    fn update_process_id(&self, member: usize) {
        if let Some(links) = &self.links {
            links.set_process(member, self.nodes[member].pid());
        }
    }

    /// Sends SIGTERM and waits until the process ends.
    pub fn stop(&mut self, member: usize) -> Result<ExitStatus> {
        let status = self.nodes[member].stop()?;
        self.update_process_id(member);
        Ok(status)
    }

    /// Sends SIGKILL, which also ends a paused process.
    pub fn kill(&mut self, member: usize) -> Result<()> {
        self.nodes[member].kill()?;
        self.paused[member] = false;
        self.update_process_id(member);
        Ok(())
    }

    /// Exit status of a process that has ended by itself, or `None`.
    pub fn ended(&mut self, member: usize) -> Result<Option<ExitStatus>> {
        if self.nodes[member].pid().is_none() {
            return Ok(None);
        }
        let ended = self.nodes[member].try_wait()?;
        self.update_process_id(member);
        Ok(ended)
    }

    /// Waits until a started process ends by itself.
    pub fn wait_exit(&mut self, member: usize) -> Result<ExitStatus> {
        let status = self.nodes[member].wait_exit(WAIT_TIMEOUT)?;
        self.update_process_id(member);
        Ok(status)
    }

    /// Sends SIGSTOP.
    pub fn pause(&mut self, member: usize) -> Result<()> {
        self.paused[member] = true;
        self.nodes[member].pause()
    }

    /// Sends SIGCONT.
    pub fn resume(&mut self, member: usize) -> Result<()> {
        self.paused[member] = false;
        self.nodes[member].resume()
    }

    /// Blocks everything that `from` sends to `to`. The other direction stays open.
    ///
    /// # Panics
    /// If the cluster was started without links.
    pub fn cut(&self, from: usize, to: usize) {
        self.links().paths.cut((from, to));
    }

    /// Blocks the direction after `from` has sent this many more bytes.
    pub fn cut_after(&self, from: usize, to: usize, bytes: usize) {
        self.links().paths.cut_after((from, to), bytes);
    }

    pub fn is_link_cut(&self, from: usize, to: usize) -> bool {
        self.links().paths.is_link_cut((from, to))
    }

    /// Blocks both directions between a member and all others.
    pub fn cut_off(&self, member: usize) {
        for other in self.member_indices().filter(|other| *other != member) {
            self.cut(member, other);
            self.cut(other, member);
        }
    }

    /// Applies a fault to all traffic from and to a member.
    pub fn add_fault(&self, member: usize, fault: NetworkFault) {
        for other in self.member_indices().filter(|other| *other != member) {
            self.links().paths.add_fault((member, other), fault);
            self.links().paths.add_fault((other, member), fault);
        }
    }

    /// Applies a fault to the traffic from `from` to `to`.
    pub fn add_fault_between(&self, from: usize, to: usize, fault: NetworkFault) {
        self.links().paths.add_fault((from, to), fault);
    }

    /// Returns true if members exchange packets that can be lost, duplicated and reordered.
    pub fn has_packets(&self) -> bool {
        self.links().has_packets()
    }

    /// Ends all connections of a member. It may open new ones.
    pub fn reset_connections(&self, member: usize) {
        self.links().paths.reset_connections(member);
    }

    /// Undoes all cuts from and to a member.
    pub fn reconnect(&self, member: usize) {
        self.links().paths.reconnect(member);
    }

    /// Undoes all cuts and faults.
    pub fn heal(&self) {
        self.links().paths.heal();
    }

    fn links(&self) -> &ClusterNetwork {
        self.links.as_ref().expect("the options ask for links")
    }

    pub fn node(&self, member: usize) -> &Node {
        &self.nodes[member]
    }

    /// Mutable access, to change the options of the next start. Use the cluster's functions to
    /// start, stop or signal a member.
    pub fn node_mut(&mut self, member: usize) -> &mut Node {
        &mut self.nodes[member]
    }

    /// Keeps all temporary directories and returns their paths.
    pub fn keep_dirs(&mut self) -> Vec<PathBuf> {
        self.nodes.iter_mut().map(Node::keep_dir).collect()
    }
}

impl Members for Cluster {
    fn member_indices(&self) -> std::ops::Range<usize> {
        0..self.nodes.len()
    }

    fn is_responsive(&self, member: usize) -> bool {
        self.nodes[member].pid().is_some() && !self.paused[member]
    }

    fn endpoint(&self, member: usize) -> String {
        self.nodes[member].endpoint()
    }

    fn peer_url(&self, member: usize) -> String {
        self.nodes[member].advertised_peer_url()
    }

    fn log(&self, member: usize) -> String {
        self.nodes[member].log()
    }

    fn user(&self) -> Option<(String, String)> {
        self.user.clone()
    }

    fn log_in(&mut self, name: &str, password: &str) {
        self.user = Some((name.to_owned(), password.to_owned()));
    }
}
