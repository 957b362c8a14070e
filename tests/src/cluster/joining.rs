//! Clusters that `kvd init` and `kvd join` set up: members renew their own certificates, and a new one
//! replaces an old one with a token, while faults go on.

use std::path::Path;

use anyhow::{Context, Result, bail};
use proto::kvdpb::CreateTokenRequest;
use proto::kvdpb::join_tokens_client::JoinTokensClient;
use tokio::time::{Duration, Instant, timeout};

use super::{Cluster, WAIT_TIMEOUT};
use crate::{Members, NodeOptions};

/// Each member has an address of its own, and so all have the same ports.
const SECURE_PORT: u16 = 2379;
/// Members renew their certificates several times in a minute.
const LIFETIME: &str = "--certificate-lifetime=30s";
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_EVERY: Duration = Duration::from_millis(100);
const RENEWED: &str = "renewed a certificate";

fn secure_address(member: &NodeOptions) -> String {
    format!("{}:{SECURE_PORT}", member.host)
}

/// Makes the first member found the cluster, and the others join it. Each also listens for clients
/// without TLS.
pub(super) fn configure(member: &mut NodeOptions, first: Option<&NodeOptions>, token_file: &Path) {
    (member.peer_port, member.has_peer_tls) = (SECURE_PORT + 1, true);
    let (secure, plain) =
        (secure_address(member), format!("{}:{}", member.host, member.client_port));
    member.env.push(("KVD_LISTEN_CLIENT_URLS".into(), format!("https://{secure},http://{plain}")));
    member.args.push(LIFETIME.to_owned());
    let mut command = match first {
        // The fault runs replace damaged members themselves, as an operator does.
        None => vec!["init".to_owned(), "--self-repair=false".to_owned()],
        Some(first) => vec!["join".to_owned(), secure_address(first)],
    };
    command
        .extend([format!("--token-file={}", token_file.display()), format!("--address={secure}")]);
    member.setup = Some(command);
}

impl Cluster {
    /// True if `kvd init` and `kvd join` set up the members.
    pub fn has_tokens(&self) -> bool {
        self.options.joins
    }

    /// Number of certificates that the members have signed, in all their runs.
    pub fn renewals(&self) -> usize {
        self.nodes.iter().map(|node| node.log().matches(RENEWED).count()).sum()
    }

    /// Prepares the replacement of a member: its next start without data is a `kvd join` with a token from
    /// the member `by`.
    ///
    /// # Errors
    /// If `by` does not answer in time, or if a member is still joining.
    pub async fn prepare_join(&mut self, member_index: usize, by: usize) -> Result<()> {
        let name = &self.node(member_index).options().name;
        let create = async {
            let members = self.voters(by).await?;
            let old =
                members.iter().find(|member| member.name == *name).context("it is no member")?;
            let mut tokens = JoinTokensClient::connect(self.node(by).endpoint()).await?;
            let request = CreateTokenRequest { ttl: 365 * 24 * 3600, uses: 1, replaces: old.id };
            anyhow::Ok(tokens.create(request).await?.into_inner().token)
        };
        let token = timeout(CALL_TIMEOUT, create).await??;
        let (existing, joining) = (self.node(by).options(), self.node(member_index).options());
        let (token, address) =
            (format!("--token={token}"), format!("--address={}", secure_address(joining)));
        let command = vec!["join".to_owned(), secure_address(existing), token, address];
        self.nodes[member_index].options_mut().setup = Some(command);
        Ok(())
    }

    /// Returns the members as `by` lists them, if each node is a voter that has its data.
    async fn voters(&self, by: usize) -> Result<Vec<proto::etcdserverpb::Member>> {
        let request = proto::etcdserverpb::MemberListRequest { linearizable: true };
        let members =
            self.client(by).await?.cluster.member_list(request).await?.into_inner().members;
        let is_complete = members.len() == self.nodes.len()
            && members.iter().all(|member| !member.is_learner && !member.name.is_empty())
            && self.nodes.iter().all(|node| !node.awaits_setup());
        anyhow::ensure!(is_complete, "a member is joining");
        Ok(members)
    }

    /// Waits until all members have joined and vote. Repeats a `kvd join` that has given up, as its user
    /// would.
    pub async fn finish_joins(&mut self) -> Result<()> {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        while self.has_tokens() && !matches!(timeout(CALL_TIMEOUT, self.voters(0)).await, Ok(Ok(_)))
        {
            for member in self.member_indices() {
                if self.node(member).awaits_setup() && self.ended(member)?.is_some() {
                    self.spawn(member)?;
                }
            }
            if Instant::now() > deadline {
                bail!("not all members vote after {WAIT_TIMEOUT:?}\n{}", self.log_tails());
            }
            tokio::time::sleep(POLL_EVERY).await;
        }
        Ok(())
    }

    /// Replaces a member in a cluster without faults. Returns its new ID.
    pub(super) async fn replace_with_token(&mut self, member: usize, by: usize) -> Result<u64> {
        self.kill(member)?;
        let deadline = Instant::now() + WAIT_TIMEOUT;
        while let Err(error) = self.prepare_join(member, by).await {
            anyhow::ensure!(Instant::now() < deadline, "there is no token: {error:#}");
            tokio::time::sleep(POLL_EVERY).await;
        }
        self.wipe(member)?;
        self.spawn(member)?;
        self.finish_joins().await?;
        self.id(member).await
    }
}
