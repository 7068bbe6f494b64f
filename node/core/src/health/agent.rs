//! Answers HAProxy's agent checks (doc/configuration.txt, `agent-check`) with one line per connection: the same
//! readiness that fronts get, for HAProxy instead.

use std::sync::Arc;
use std::time::Duration;

use posthouse_runtime::shutdown::Scope;
use posthouse_runtime::system::TcpListener;
use tokio::io::AsyncWriteExt;

use crate::accept::{ConnectionLimit, HasManyClients};

/// Checks at once; only a few load balancers ask.
const CONNECTIONS_MAX: usize = 32;
/// Time limit for sending the line.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// Pause after a failed accept.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The state for an agent check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AgentState {
    /// The node wants no new connections; open ones continue.
    pub draining: bool,
    /// Why the node is not ready, if so.
    pub trouble: Option<String>,
    /// Whether it can serve even though it is not ready. HAProxy uses no server that is down, even if all are, so such
    /// a node is reported as up with a weight of 1 %.
    pub serves: bool,
    /// Percentage of the weight in HAProxy's configuration.
    pub weight_percent: u32,
}

impl AgentState {
    /// The answer. HAProxy keeps a state set by the agent until the agent changes it, so every answer sets both the
    /// administrative state (`ready`, `drain`) and the operational one (`up`, `down`).
    #[must_use]
    pub fn line(&self) -> String {
        match (&self.trouble, self.draining) {
            (_, true) => "drain up\n".to_owned(),
            (Some(_), false) if self.serves => "ready up 1%\n".to_owned(),
            (Some(trouble), false) => {
                let plain: String = trouble.chars().filter(|c| !c.is_control() && *c != '#').collect();
                format!("ready down#{plain}\n")
            }
            (None, false) => format!("ready up {}%\n", self.weight_percent.clamp(1, 100)),
        }
    }
}

/// Answers on `listener` until `scope` ends.
pub fn serve(
    listener: TcpListener,
    state: Arc<dyn Fn() -> AgentState + Send + Sync>,
    has_many_clients: HasManyClients,
    scope: &Scope,
) {
    let tasks = scope.clone();
    scope.spawn_until_ended(async move {
        let connections = ConnectionLimit::new(CONNECTIONS_MAX, has_many_clients);
        loop {
            let Ok((mut stream, peer)) = listener.accept().await else {
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            };
            let mut place = connections.admit(peer.ip());
            let line = state().line();
            tasks.spawn_until_ended(async move {
                let said = async {
                    stream.write_all(line.as_bytes()).await?;
                    stream.shutdown().await
                };
                // On an error the balancer asks again.
                let _ = place.run(tokio::time::timeout(ANSWER_TIMEOUT, said)).await;
            });
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_answer_takes_back_the_one_before() {
        let well = AgentState { draining: false, trouble: None, serves: false, weight_percent: 50 };
        assert_eq!(well.line(), "ready up 50%\n");
        assert_eq!(AgentState { draining: true, ..well.clone() }.line(), "drain up\n");
        let sick = AgentState { trouble: Some("disk: full #1\nup".to_owned()), ..well };
        assert_eq!(sick.line(), "ready down#disk: full 1up\n", "one line, whatever the trouble is called");
        assert_eq!(AgentState { serves: true, ..sick }.line(), "ready up 1%\n", "all may have the same at once");
    }
}
