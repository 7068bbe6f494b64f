//! Refresh tokens that a provider has given in place of the one in a route's secret (RFC 6749 §6). They are beside the
//! route, because a rollback must not bring back an old one, and the route itself stays the same.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::state::apply::{Done, check_revision, put as put_object};
use crate::state::refusals::not_found;
use crate::state::{ClusterState, Command, ObjectKey, Refusal, SealedSecret};

/// The newest refresh token of a route, and whether a node is using it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RefreshToken {
    /// SHA-256 of the token in the route's secret, in hexadecimal. With another secret the stored token is void.
    pub first_sha256: String,
    /// `None`: the one in the secret. Sealed with the newest data key each time, so a new key needs no other change.
    pub sealed_token: Option<SealedSecret>,
    /// The turn of a node that is exchanging the token for the next one. Some providers end a login if two nodes do so
    /// at the same time.
    pub turn: Option<u64>,
    /// The provider did not replace the token when it was last used, so nodes need no turns.
    pub is_reusable: bool,
    /// When `sealed_token` was stored, in unix milliseconds.
    pub stored_at_ms: i64,
}

pub(in crate::state) fn put(
    state: &mut ClusterState,
    command: &Command,
    revision: u64,
    route: &str,
    token: &RefreshToken,
) -> Result<Done, Refusal> {
    if !state.routes.contains_key(route) {
        return Err(not_found("PH-ROUTE-001", "route", route, "route list"));
    }
    let found = state.refresh_tokens.get(route);
    check_revision(found, command, "refresh token of route", route)?;
    if found.is_some_and(|found| found.value == *token) {
        return Ok(Done::default());
    }
    let stored = state.refresh_tokens.keys();
    let gone: Vec<String> = stored.filter(|route| !state.routes.contains_key(*route)).cloned().collect();
    let tokens = Arc::make_mut(&mut state.refresh_tokens);
    gone.iter().for_each(|route| drop(tokens.remove(route)));
    put_object(&mut state.refresh_tokens, revision, route.to_owned(), token.clone());
    let touched = gone.into_iter().chain([route.to_owned()]).map(ObjectKey::RefreshToken).collect();
    Ok(Done { touched, ..Done::default() })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::route::{AddressSpace, SendConnector};
    use crate::state::tests::{command, init, refusal, run, through_a_snapshot};
    use crate::state::{Change, Outcome, apply};

    fn route(name: &str) -> Change {
        let mut route = SendConnector::new(name);
        route.address_spaces = vec![AddressSpace::All];
        route.smart_hosts = vec!["hub.corp.example".parse().unwrap()];
        Change::PutRoute { create: true, route: Box::new(route) }
    }

    fn token(route: &str, turn: Option<u64>) -> Change {
        let token = RefreshToken {
            first_sha256: "00".to_owned(),
            sealed_token: None,
            turn,
            is_reusable: false,
            stored_at_ms: 0,
        };
        Change::PutRefreshToken { route: route.to_owned(), token }
    }

    #[test]
    fn only_one_node_gets_the_turn() {
        let mut state = ClusterState::default();
        run(&mut state, 1, init());
        assert_eq!(refusal(run(&mut state, 2, token("a", None))).code, "PH-ROUTE-001");
        run(&mut state, 2, route("a"));
        let audited = state.audit.len();
        let mut take = |revision, turn| {
            let command = Command { if_revision: Some(0), ..command(token("a", Some(turn))) };
            apply(&mut state, &command, revision).outcome
        };
        assert!(matches!(take(3, 7), Outcome::Applied { changed: true, .. }));
        assert_eq!(refusal(take(4, 8)).code, "PH-REV-001");
        assert_eq!((state.refresh_tokens["a"].revision, state.refresh_tokens["a"].value.turn), (3, Some(7)));
        assert_eq!(state.audit.len(), audited, "it would push out the changes of administrators");
        assert_eq!(through_a_snapshot(&state), state);
    }

    #[test]
    fn tokens_of_deleted_routes_are_deleted() {
        let mut state = ClusterState::default();
        for (revision, change) in (1..).zip([init(), route("a"), route("b"), token("a", None)]) {
            run(&mut state, revision, change);
        }
        run(&mut state, 5, Change::DeleteRoute { name: "a".to_owned() });
        let applied = apply(&mut state, &command(token("b", None)), 6);
        assert_eq!(state.refresh_tokens.keys().collect::<Vec<_>>(), ["b"]);
        assert_eq!(applied.touched, ["a", "b"].map(|route| ObjectKey::RefreshToken(route.to_owned())));
        assert_eq!(through_a_snapshot(&state).digest, state.digest);
    }
}
