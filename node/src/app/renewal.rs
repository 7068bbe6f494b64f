//! Renews the certificates for devices that the cluster's own CA signed. The leader does it, with the same names and
//! type of key, long before they end.

use std::sync::Arc;
use std::time::Duration;

use posthouse_admin::Jobs;
use posthouse_core::pki::{
    Authority, DataKey, KeyType, PkiError, certificate_details, certificate_starts_at_ms, is_issued_by,
};
use posthouse_core::raft::{ProposeError, RaftHandle};
use posthouse_core::tls::issue_certificate;
use posthouse_policy::advice::command;
use posthouse_policy::state::{Certificate, Change, ClusterState, Command, Outcome, Refusal};
use posthouse_runtime::clock::now_ms;
use posthouse_runtime::shutdown::run_blocking;
use time::OffsetDateTime;
use tokio::time::Instant;

/// Time left when a certificate is renewed. `status` warns at 30 days, which is then the sign of a failure.
const RENEW_BEFORE_MS: i64 = 60 * 24 * 3600 * 1000;
/// How often the leader looks. Also the wait after a start, in which a machine's clock is set.
const INTERVAL: Duration = Duration::from_secs(60);
/// Pause after a failure, so that a change that is refused is not proposed again and again.
const FAILURE_PAUSE: Duration = Duration::from_secs(24 * 3600);
const JOB: &str = "renewal of certificates";

/// Why a certificate was not renewed.
#[derive(Debug, thiserror::Error)]
enum RenewalError {
    #[error(transparent)]
    Pki(#[from] PkiError),
    #[error(transparent)]
    Propose(#[from] ProposeError),
    #[error("{}: {}", .0.message, .0.cause)]
    Refused(Refusal),
}

/// Renews certificates while this node leads.
pub(super) async fn renew_certificates(raft: RaftHandle, data_key: DataKey, jobs: Jobs) {
    let mut failed_at: Option<Instant> = None;
    loop {
        tokio::time::sleep(INTERVAL).await;
        let status = raft.status();
        let state = raft.view().borrow().state.clone();
        let due = if status.is_leader() { due(&state, now_ms()) } else { Vec::new() };
        if due.is_empty() {
            jobs.forget(JOB);
            failed_at = None;
            continue;
        }
        // A new leader may not have applied the last changes yet.
        if status.last_applied < status.last_log || failed_at.is_some_and(|at| at.elapsed() < FAILURE_PAUSE) {
            continue;
        }
        failed_at = jobs.run(JOB, renew_all(&raft, &data_key, &state, &due)).await.err().map(|_| Instant::now());
    }
}

/// Returns the last error.
async fn renew_all(
    raft: &RaftHandle,
    data_key: &DataKey,
    state: &ClusterState,
    due: &[Arc<Certificate>],
) -> Result<(), String> {
    let mut result = Ok(());
    for certificate in due {
        let name = &certificate.name;
        match renew(raft, data_key, state, certificate).await {
            Ok(()) => tracing::info!(certificate = %name, "certificate renewed"),
            Err(error) => {
                tracing::error!(
                    certificate = %name,
                    %error,
                    next_step = %command!("posthousectl tls issue", name),
                    "a certificate could not be renewed"
                );
                result = Err(format!("{name}: {error}"));
            }
        }
    }
    result
}

/// The certificates to renew: the cluster's CA signed them, and they end soon, or were issued by a clock that was ahead.
/// One that ends together with the CA stays, because a new one would not last longer.
fn due(state: &ClusterState, now_ms: i64) -> Vec<Arc<Certificate>> {
    let Some(facts) = &state.facts else { return Vec::new() };
    let Ok((_, _, _, ca_end_ms)) = certificate_details(&facts.ca_pem) else { return Vec::new() };
    let has_begun = |pem: &str| certificate_starts_at_ms(pem).is_none_or(|start_ms| start_ms <= now_ms);
    let certificates = state.certificates.values().map(|found| &found.value);
    let due = certificates.filter(|certificate| {
        let ends_soon =
            certificate.not_after_ms.saturating_sub(now_ms) <= RENEW_BEFORE_MS && certificate.not_after_ms < ca_end_ms;
        // Before the start of the CA it is this clock that is wrong.
        let is_early = has_begun(&facts.ca_pem) && !has_begun(&certificate.chain_pem);
        (ends_soon || is_early) && now_ms < ca_end_ms && is_issued_by(&certificate.chain_pem, &facts.ca_pem)
    });
    due.cloned().collect()
}

async fn renew(
    raft: &RaftHandle,
    data_key: &DataKey,
    state: &ClusterState,
    old: &Certificate,
) -> Result<(), RenewalError> {
    let Some(facts) = &state.facts else { return Ok(()) };
    let authority = Authority::of_cluster(facts, data_key)?;
    let (data_key, old) = (data_key.clone(), old.clone());
    let certificate = run_blocking(move || {
        let key_type = KeyType::of(&old.chain_pem);
        issue_certificate(&authority, &data_key, &old.name, &old.names, key_type, OffsetDateTime::now_utc())
    })
    .await?;
    let command = Command {
        reason: "renewed before its end".to_owned(),
        ..raft.own_command(Change::PutCertificate { certificate })
    };
    match raft.propose(command).await?.outcome {
        Outcome::Applied { .. } => Ok(()),
        Outcome::Refused(refusal) => Err(RenewalError::Refused(refusal)),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use posthouse_policy::state::{Versioned, apply};

    use posthouse_core::raft::fake::init_cluster;

    use super::*;

    const DAY_MS: i64 = 24 * 3600 * 1000;
    /// The CA's certificate is valid for 20 years.
    const CA_DAYS: i64 = 7300;

    /// A cluster made at 0, with certificates that begin on these days. The one named `imported` is of another CA.
    fn state(certificates: &[(&str, i64)]) -> ClusterState {
        let at = |days: i64| OffsetDateTime::UNIX_EPOCH + time::Duration::days(days);
        let ours = Authority::create("test", "ours", at(0)).unwrap().0;
        let other = Authority::create("test", "other", at(0)).unwrap().0;
        let mut init = init_cluster("n1", "127.0.0.1:1");
        if let Change::InitCluster(new) = &mut init.change {
            new.facts.ca_pem = ours.ca_pem().to_owned();
        }
        let mut state = ClusterState::default();
        apply(&mut state, &init, 1);
        let made = certificates.iter().map(|(name, day)| {
            let authority = if *name == "imported" { &other } else { &ours };
            let names = ["smtp.corp.example".to_owned()];
            let made =
                issue_certificate(authority, &DataKey::generate(), name, &names, KeyType::Ecdsa, at(*day)).unwrap();
            ((*name).to_owned(), Versioned { revision: 2, value: Arc::new(made) })
        });
        state.certificates = Arc::new(made.collect());
        state
    }

    fn due_on(state: &ClusterState, day: i64) -> Vec<String> {
        due(state, day * DAY_MS).iter().map(|certificate| certificate.name.clone()).collect()
    }

    #[test]
    fn own_certificates_are_renewed_60_days_before() {
        let state = state(&[("default", 0), ("imported", 0), ("later", 10)]);
        assert_eq!(due_on(&state, 759), [""; 0]);
        assert_eq!(due_on(&state, 760), ["default"]);
        assert_eq!(due_on(&state, 770), ["default", "later"]);
        assert_eq!(due_on(&state, 900), ["default", "later"], "after its end too");
    }

    #[test]
    fn a_certificate_that_ends_with_the_ca_is_not_renewed() {
        let state = state(&[("default", CA_DAYS - 100)]);
        assert_eq!(state.certificates["default"].value.not_after_ms, CA_DAYS * DAY_MS);
        assert_eq!(due_on(&state, CA_DAYS - 10), [""; 0]);
        assert_eq!(due_on(&state, CA_DAYS + 10), [""; 0]);
    }

    #[test]
    fn a_certificate_from_the_future_is_renewed() {
        let state = state(&[("default", 1100), ("imported", 1100), ("present", 0)]);
        assert_eq!(due_on(&state, 5), ["default"]);
        assert_eq!(due_on(&state, -400), [""; 0], "this clock is behind the CA");
    }

    #[test]
    fn a_node_without_state_renews_nothing() {
        assert_eq!(due_on(&ClusterState::default(), 900), [""; 0]);
    }
}
