//! Stores the refresh tokens of routes in the cluster state, encrypted, so that all nodes have the newest one.

use std::time::Duration;

use futures_util::future::BoxFuture;
use posthouse_core::pki::{DataKey, refresh_token_context, sha256_hex};
use posthouse_core::raft::RaftHandle;
use posthouse_outbound::{KeptToken, RefreshTokens};
use posthouse_policy::state::{Change, Command, Outcome, RefreshToken, RefusalKind};
use posthouse_runtime::shutdown::Scope;

/// Time until this node has its own change.
const PUBLISHED_WITHIN: Duration = Duration::from_secs(5);

pub(super) struct ClusterRefreshTokens {
    pub(super) raft: RaftHandle,
    pub(super) data_key: DataKey,
    /// Has no other tasks.
    pub(super) scope: Scope,
}

impl ClusterRefreshTokens {
    fn command(&self, route: &str, first: &str, token: &KeptToken) -> Result<Command, String> {
        let seal = |text: &String| self.data_key.seal(&refresh_token_context(route), text.as_bytes());
        let sealed_token = token.token.as_ref().map(seal).transpose().map_err(|error| error.to_string())?;
        let first_sha256 = sha256_hex(first.as_bytes());
        let KeptToken { turn, is_reusable, stored_at_ms, .. } = *token;
        let stored = RefreshToken { first_sha256, sealed_token, turn, is_reusable, stored_at_ms };
        let change = Change::PutRefreshToken { route: route.to_owned(), token: stored };
        Ok(Command { if_revision: Some(token.revision), ..self.raft.own_command(change) })
    }
}

impl RefreshTokens for ClusterRefreshTokens {
    fn read(&self, route: &str, first: &str) -> Result<KeptToken, String> {
        let view = self.raft.current_view();
        let Some(found) = view.state.refresh_tokens.get(route) else { return Ok(KeptToken::default()) };
        let (revision, RefreshToken { first_sha256, sealed_token, .. }) = (found.revision, &found.value);
        if *first_sha256 != sha256_hex(first.as_bytes()) {
            return Ok(KeptToken { revision, ..KeptToken::default() });
        }
        let open = |sealed| {
            let opened = self.data_key.open(&refresh_token_context(route), sealed);
            let opened = opened.map_err(|error| format!("the refresh token of route {route}: {error}"))?;
            String::from_utf8(opened).map_err(|_| format!("the refresh token of route {route} is not text"))
        };
        let token = sealed_token.as_ref().map(open).transpose()?;
        let RefreshToken { turn, is_reusable, stored_at_ms, .. } = found.value;
        Ok(KeptToken { revision, token, turn, is_reusable, stored_at_ms })
    }

    fn write<'a>(
        &'a self,
        route: &'a str,
        first: &'a str,
        token: &'a KeptToken,
    ) -> BoxFuture<'a, Result<Option<u64>, String>> {
        Box::pin(async move {
            let committed = self.raft.propose(self.command(route, first, token)?).await;
            let committed = committed.map_err(|error| error.to_string())?;
            // Also after a refusal: the next one to read must see why.
            self.raft.await_published(committed.revision, PUBLISHED_WITHIN).await;
            match committed.outcome {
                Outcome::Applied { changed: true, .. } => Ok(Some(committed.revision)),
                Outcome::Applied { .. } => Ok(Some(token.revision)),
                Outcome::Refused(refusal) if refusal.kind == RefusalKind::Conflict => Ok(None),
                Outcome::Refused(refusal) => Err(refusal.message),
            }
        })
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) {
        self.scope.spawn_until_ended(task);
    }

    fn finish(&self, deadline: Duration) -> BoxFuture<'_, bool> {
        Box::pin(self.scope.join(deadline))
    }
}
