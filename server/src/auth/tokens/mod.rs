//! Tokens, which clients get for their password and send with each call. `--auth-token` selects the kind.

mod jwt;

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use proto::internal::{Caller, Command, command::Op};
use rand::Rng;
use store::{LogId, Refusal};

use crate::config::TokenKind;
use crate::storage::store_handle::StoreHandle;
use jwt::{JwtTokens, KeyFiles};

pub enum Tokens {
    Simple(SimpleTokens),
    Jwt(Arc<JwtTokens>),
    None,
}

impl Tokens {
    /// `restarted_at` is the ID of the last log entry at the start. Tokens up to there are not
    /// valid after the start, even if their entries are applied again.
    ///
    /// # Errors
    /// If a key cannot be read or does not fit the method.
    pub fn new(kind: &TokenKind, ttl: Duration, restarted_at: LogId) -> anyhow::Result<Self> {
        Ok(match kind {
            TokenKind::Simple => Self::Simple(SimpleTokens::new(ttl, restarted_at)),
            TokenKind::Jwt { method, public_key, private_key, ttl } => {
                let files =
                    KeyFiles { public: public_key.as_deref(), private: private_key.as_deref() };
                Self::Jwt(Arc::new(JwtTokens::new(method, files, *ttl)?))
            }
            TokenKind::None => Self::None,
        })
    }

    /// Returns the random letters of a new simple token.
    pub fn letters() -> String {
        SimpleTokens::letters()
    }

    /// Returns the user of a token. A member that lags has to wait for [`Self::log_index`] first.
    pub async fn caller(&self, token: &str, store: &StoreHandle) -> Result<Caller, Refusal> {
        let caller = match self {
            Self::Simple(tokens) => tokens.caller(token, store).await,
            Self::Jwt(jwt) => jwt.caller(token),
            Self::None => None,
        };
        caller.ok_or(Refusal::InvalidAuthToken)
    }

    /// Called for each applied command: entries of the log add and remove simple tokens.
    pub fn applied(&self, id: LogId, command: &Command) {
        if let (Self::Simple(tokens), Some(op)) = (self, &command.op) {
            tokens.applied(id, op);
        }
    }

    /// Returns the index of the log entry that a simple token claims to come from.
    pub fn log_index(&self, token: &str) -> Option<u64> {
        match self {
            Self::Simple(_) => SimpleTokens::log_index(token),
            Self::Jwt(_) | Self::None => None,
        }
    }

    /// Called when a snapshot replaces entries that have changed users or roles. They may have
    /// removed tokens, so all simple tokens are removed.
    pub fn on_auth_changes_skipped(&self) {
        if let Self::Simple(tokens) = self {
            tokens.remove_all();
        }
    }
}

const LETTERS: &[u8] = b"abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ";
const LENGTH: usize = 16;
/// Shortest time between two removals of expired tokens.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// Simple tokens: sixteen random letters and the index of the log entry that created the token. All
/// members get tokens from the log. Each removes a token that no client has sent to it for a while,
/// and all when it restarts.
pub struct SimpleTokens {
    ttl: Duration,
    restarted_at: LogId,
    table: Mutex<TokenTable>,
}

struct TokenTable {
    tokens: HashMap<String, IssuedToken>,
    swept_at: Instant,
}

struct IssuedToken {
    user: String,
    expires_at: Instant,
}

impl SimpleTokens {
    fn new(ttl: Duration, restarted_at: LogId) -> Self {
        let table = TokenTable { tokens: HashMap::new(), swept_at: Instant::now() };
        Self { ttl, restarted_at, table: Mutex::new(table) }
    }

    fn lock(&self) -> MutexGuard<'_, TokenTable> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the random letters of a new token.
    fn letters() -> String {
        let mut random = rand::rng();
        (0..LENGTH).map(|_| char::from(LETTERS[random.random_range(0..LETTERS.len())])).collect()
    }

    fn log_index(token: &str) -> Option<u64> {
        token.split_once('.')?.1.parse().ok()
    }

    async fn caller(&self, token: &str, store: &StoreHandle) -> Option<Caller> {
        // An entry reaches the store, and ends read barriers, a moment before its token is in the table.
        let index = Self::log_index(token)?;
        if !store.has_applied(index) && index <= store.load().applied().index {
            store.wait_applied(index).await;
        }

        let auth_revision = store.load().auth().revision();
        let user = self.use_token(token, Instant::now())?;
        Some(Caller { user, auth_revision })
    }

    /// Returns the user of a token that has not expired, and extends its TTL.
    fn use_token(&self, token: &str, now: Instant) -> Option<String> {
        let mut table = self.lock();
        let issued = table.tokens.get_mut(token).filter(|issued| now < issued.expires_at)?;
        issued.expires_at = now + self.ttl;
        Some(issued.user.clone())
    }

    fn applied(&self, id: LogId, op: &Op) {
        // A new leader may replace the end of the log, so the index alone does not decide.
        let is_new = id.term > self.restarted_at.term || id.index > self.restarted_at.index;
        match op {
            Op::IssueToken(issued) if is_new => {
                let token = format!("{}.{}", issued.letters, id.index);
                self.issue(token, issued.user.clone(), Instant::now());
            }
            Op::UserDelete(request) => self.remove_tokens_of(&request.name),
            Op::UserChangePassword(request) => self.remove_tokens_of(&request.name),
            Op::AuthDisable(_) => self.remove_all(),
            _ => {}
        }
    }

    fn issue(&self, token: String, user: String, now: Instant) {
        let mut table = self.lock();
        if now.duration_since(table.swept_at) >= SWEEP_INTERVAL {
            table.swept_at = now;
            table.tokens.retain(|_, issued| now < issued.expires_at);
        }
        table.tokens.insert(token, IssuedToken { user, expires_at: now + self.ttl });
    }

    fn remove_all(&self) {
        self.lock().tokens.clear();
    }

    fn remove_tokens_of(&self, user: &str) {
        self.lock().tokens.retain(|_, issued| issued.user != user);
    }
}

#[cfg(test)]
mod tests {
    use proto::etcdserverpb as pb;
    use proto::internal::IssueToken;

    use super::*;

    const TTL: Duration = Duration::from_secs(10);

    fn issue(tokens: &SimpleTokens, index: u64) -> String {
        let letters = SimpleTokens::letters();
        let token = format!("{letters}.{index}");
        let op = Op::IssueToken(IssueToken { user: "u".into(), letters });
        tokens.applied(LogId { term: 1, index }, &op);
        token
    }

    #[test]
    fn using_a_token_extends_its_lifetime() {
        let tokens = SimpleTokens::new(TTL, LogId::default());
        let token = issue(&tokens, 7);
        let mut now = Instant::now();
        for _ in 0..3 {
            now += TTL - Duration::from_millis(1);
            assert_eq!(tokens.use_token(&token, now).as_deref(), Some("u"));
        }
        assert_eq!(tokens.use_token(&token, now + TTL), None);
        assert_eq!(tokens.use_token("aaaaaaaaaaaaaaaa.7", now), None);
    }

    #[test]
    fn user_and_auth_changes_invalidate_tokens() {
        let tokens = SimpleTokens::new(TTL, LogId::default());
        let id = LogId { term: 1, index: 9 };
        let name = || "u".to_owned();
        let password = proto::internal::NewPassword { name: name(), ..Default::default() };
        for op in [
            Op::UserDelete(pb::AuthUserDeleteRequest { name: name() }),
            Op::UserChangePassword(password),
            Op::AuthDisable(pb::AuthDisableRequest {}),
        ] {
            let token = issue(&tokens, 8);
            assert!(tokens.use_token(&token, Instant::now()).is_some());
            tokens.applied(id, &op);
            assert_eq!(tokens.use_token(&token, Instant::now()), None, "{op:?}");
        }
    }

    #[test]
    fn replayed_entries_issue_no_tokens() {
        let tokens = SimpleTokens::new(TTL, LogId { term: 1, index: 5 });
        let (old, new) = (issue(&tokens, 5), issue(&tokens, 6));
        assert_eq!(tokens.use_token(&old, Instant::now()), None);
        assert!(tokens.use_token(&new, Instant::now()).is_some());
    }

    #[test]
    fn an_entry_that_replaces_the_end_of_the_log_issues_its_token() {
        let tokens = SimpleTokens::new(TTL, LogId { term: 1, index: 300 });
        let op = Op::IssueToken(IssueToken { user: "u".into(), letters: "abc".into() });
        tokens.applied(LogId { term: 2, index: 105 }, &op);
        assert!(tokens.use_token("abc.105", Instant::now()).is_some());
    }
}
