//! The MTA-STS policies that this node knows (RFC 8461 §3.3, §5.1). A known policy applies until it ends, whatever the
//! DNS or the policy host say meanwhile.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use posthouse_policy::route::{HttpsUrl, SendConnector};
use posthouse_runtime::clock::now_ms;
use posthouse_runtime::shutdown::run_blocking;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout};

use super::super::Outbound;
use super::super::connections::handshake::handshake_fault;
use super::super::dns::DnsFailure;
use super::super::forbidden::forbidden;
use super::super::https::{self, HttpsError, Method};
use super::sts_file::{KnownPolicy, StsFile};
use super::sts_policy::{StsMode, StsPolicy, policy_id};
use super::tally::Failure;

/// The file in the data directory.
const FILE: &str = "mta-sts-policies.jsonl";
/// RFC 8461 §3.3 suggests a minute for the policy file.
const FETCH_TIMEOUT: Duration = Duration::from_secs(60);
/// The time for its record in the DNS.
const RECORD_TIMEOUT: Duration = Duration::from_secs(5);
/// How often the record of a domain is looked up. RFC 8461 §3.3: at least five minutes after a failure.
const CHECK_INTERVAL: Duration = Duration::from_secs(300);
/// How often policies that are due are read again.
const REFRESH_INTERVAL: Duration = Duration::from_secs(3600);
/// The age at which a policy in use is read again.
const REFRESH_AFTER_MS: i64 = 24 * 3600 * 1000;
/// A policy counts as in use for this long after the last delivery.
const USED_FOR_MS: i64 = 30 * 24 * 3600 * 1000;
/// How long administrators are warned of a request without an answer, unless a later one gets an answer.
const UNREAD_SHOWN_FOR: Duration = Duration::from_secs(24 * 3600);
/// Domains that are remembered, with a policy or without one.
const POLICY_DOMAINS_MAX: usize = 10_000;

/// The policy of a domain, or why it cannot be read.
#[derive(Clone, Debug, Default)]
pub(super) struct FoundSts {
    pub(super) policy: Option<Arc<StsPolicy>>,
    pub(super) fault: Option<(Failure, String)>,
    /// The name servers did not answer whether the domain has a policy.
    pub(super) is_unanswered: bool,
}

/// All known policies.
pub(crate) struct StsPolicies {
    slots: Mutex<HashMap<String, Arc<Slot>>>,
    file: Option<Arc<Mutex<StsFile>>>,
    /// The port of policy hosts: 443. Tests use another one.
    pub(crate) port: u16,
    /// The time for a policy file.
    pub(crate) fetch_timeout: Duration,
    /// When and why the last request got no answer; `None` if it got one.
    unanswered: Mutex<Option<(Instant, String)>>,
}

struct Slot {
    state: Mutex<SlotState>,
    /// Held while the domain is asked.
    request: Semaphore,
}

#[derive(Default)]
struct SlotState {
    known: Option<KnownPolicy>,
    checked_at: Option<Instant>,
    fault: Option<(Failure, String)>,
    is_unanswered: bool,
}

impl Slot {
    fn new(known: Option<KnownPolicy>) -> Self {
        Self { state: Mutex::new(SlotState { known, ..SlotState::default() }), request: Semaphore::new(1) }
    }

    fn state(&self) -> MutexGuard<'_, SlotState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn found(&self) -> FoundSts {
        let (mut state, now_ms) = (self.state(), now_ms());
        let policy = state.known.as_mut().filter(|known| known.is_valid(now_ms)).map(|known| {
            known.used_at_ms = now_ms;
            Arc::clone(&known.policy)
        });
        let policy = policy.filter(|policy| policy.mode != StsMode::None);
        FoundSts {
            policy,
            fault: state.fault.clone(),
            is_unanswered: state.is_unanswered || state.checked_at.is_none(),
        }
    }

    /// What is known, if the domain was asked lately.
    fn fresh(&self) -> Option<FoundSts> {
        let is_fresh = self.state().checked_at.is_some_and(|at| at.elapsed() < CHECK_INTERVAL);
        is_fresh.then(|| self.found())
    }

    fn has_policy(&self, now_ms: i64) -> bool {
        self.state().known.as_ref().is_some_and(|known| known.is_valid(now_ms))
    }

    fn is_due(&self, now_ms: i64) -> bool {
        self.state().known.as_ref().is_some_and(|known| {
            let half_ms = i64::try_from(known.policy.max_age_secs).unwrap_or(i64::MAX).saturating_mul(500);
            known.is_valid(now_ms)
                && now_ms >= known.fetched_at_ms.saturating_add(half_ms.min(REFRESH_AFTER_MS))
                && now_ms < known.used_at_ms.saturating_add(USED_FOR_MS)
        })
    }
}

impl StsPolicies {
    /// Reads the policies in `directory`. Without one, they are only in memory.
    pub(super) fn open(directory: Option<&Path>) -> Self {
        let (file, known) = match directory {
            Some(directory) => {
                let (file, known) = StsFile::open(directory.join(FILE), now_ms());
                (Some(Arc::new(Mutex::new(file))), known)
            }
            None => (None, Vec::new()),
        };
        let slots = known.into_iter().map(|known| (known.domain.clone(), Arc::new(Slot::new(Some(known)))));
        let slots = Mutex::new(slots.take(POLICY_DOMAINS_MAX).collect());
        Self { slots, file, port: 443, fetch_timeout: FETCH_TIMEOUT, unanswered: Mutex::default() }
    }

    fn slots(&self) -> MutexGuard<'_, HashMap<String, Arc<Slot>>> {
        self.slots.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn slot(&self, domain: &str) -> Arc<Slot> {
        let mut slots = self.slots();
        if let Some(slot) = slots.get(domain) {
            return Arc::clone(slot);
        }
        if slots.len() >= POLICY_DOMAINS_MAX {
            let now_ms = now_ms();
            slots.retain(|_, slot| slot.has_policy(now_ms));
        }
        if slots.len() >= POLICY_DOMAINS_MAX {
            let used_at_ms = |slot: &Slot| slot.state().known.as_ref().map_or(0, |known| known.used_at_ms);
            let oldest = slots.iter().min_by_key(|(_, slot)| used_at_ms(slot)).map(|(domain, _)| domain.clone());
            if let Some(oldest) = oldest {
                slots.remove(&oldest);
            }
        }
        let slot = Arc::new(Slot::new(None));
        slots.insert(domain.to_owned(), Arc::clone(&slot));
        slot
    }

    /// Has the next delivery to `domain` look for a newer policy. RFC 8461 §5.1: before a message fails for good.
    pub(super) fn check_again(&self, domain: &str) {
        if let Some(slot) = self.slots().get(domain) {
            slot.state().checked_at = None;
        }
    }

    /// Has the next delivery to each domain whose policy could not be read try that again.
    pub(crate) fn forget_faults(&self) {
        self.note_request(None);
        for mut state in self.slots().values().map(|slot| slot.state()).filter(|state| state.fault.is_some()) {
            state.checked_at = None;
        }
    }

    /// Why the last request for a policy got no answer, if that was lately.
    pub(super) fn unread(&self) -> Option<String> {
        let unanswered = self.unanswered.lock().unwrap_or_else(PoisonError::into_inner).clone();
        unanswered.filter(|(at, _)| at.elapsed() < UNREAD_SHOWN_FOR).map(|(_, why)| why)
    }

    fn note_request(&self, unanswered: Option<&str>) {
        let unanswered = unanswered.map(|why| (Instant::now(), why.to_owned()));
        *self.unanswered.lock().unwrap_or_else(PoisonError::into_inner) = unanswered;
    }

    async fn keep(&self, known: KnownPolicy) {
        let Some(file) = self.file.clone() else { return };
        let kept =
            run_blocking(move || file.lock().unwrap_or_else(PoisonError::into_inner).add(&known, now_ms())).await;
        if let Err(error) = kept {
            tracing::warn!(%error, "an MTA-STS policy cannot be stored: a restart would forget it");
        }
    }
}

impl Outbound {
    /// The policy of `domain`. Only the first delivery waits for its policy host.
    pub(super) async fn sts_policy(&self, domain: &str) -> FoundSts {
        let slot = self.policies.sts.slot(domain);
        if let Some(found) = slot.fresh() {
            return found;
        }
        let permit = match slot.request.try_acquire() {
            Ok(permit) => permit,
            Err(_) => {
                let found = slot.found();
                if found.policy.is_some() {
                    return found;
                }
                match timeout(self.policies.sts.fetch_timeout, slot.request.acquire()).await {
                    Ok(Ok(permit)) => permit,
                    _ => return slot.found(),
                }
            }
        };
        if let Some(found) = slot.fresh() {
            return found;
        }
        self.check_sts(domain, &slot, false).await;
        drop(permit);
        slot.found()
    }

    /// Reads the policies in use again, each once a day. So none ends while an attacker hides its successor.
    pub async fn refresh_policies(self: Arc<Self>) {
        loop {
            sleep(REFRESH_INTERVAL).await;
            let now_ms = now_ms();
            let mut due: Vec<(String, Arc<Slot>)> =
                self.policies.sts.slots().iter().map(|(domain, slot)| (domain.clone(), Arc::clone(slot))).collect();
            due.retain(|(_, slot)| slot.is_due(now_ms));
            for (domain, slot) in due {
                if let Ok(_permit) = slot.request.try_acquire() {
                    self.check_sts(&domain, &slot, true).await;
                }
            }
        }
    }

    /// Looks for the current policy of a domain. Reads it if it has a new id, or to refresh it.
    async fn check_sts(&self, domain: &str, slot: &Slot, refreshes: bool) {
        let texts = timeout(RECORD_TIMEOUT, self.dns.texts(&format!("_mta-sts.{domain}"))).await;
        let is_unanswered = matches!(texts, Err(_) | Ok(Err(DnsFailure::Passing(_))));
        let published = texts.ok().and_then(Result::ok).and_then(|texts| policy_id(&texts));
        let now_ms = now_ms();
        let known = slot.state().known.clone().filter(|known| known.is_valid(now_ms));
        let used_at_ms = if refreshes { known.as_ref().map_or(now_ms, |known| known.used_at_ms) } else { now_ms };
        let known_id = known.map(|known| known.id);
        let id = match published {
            Some(id) if refreshes || known_id.as_ref() != Some(&id) => Some(id),
            None if refreshes => known_id,
            _ => None,
        };
        let mut fault = None;
        if let Some(id) = id {
            match timeout(self.policies.sts.fetch_timeout, self.fetch_policy(domain)).await {
                Ok(Ok(policy)) => {
                    tracing::debug!(domain, id, mode = ?policy.mode, "MTA-STS policy read");
                    let (domain, policy) = (domain.to_owned(), Arc::new(policy));
                    let known = KnownPolicy { domain, id, fetched_at_ms: now_ms, used_at_ms, policy };
                    slot.state().known = Some(known.clone());
                    self.policies.sts.keep(known).await;
                }
                Ok(Err(why)) => fault = Some(why),
                Err(_) => {
                    self.policies.sts.note_request(Some(&format!("mta-sts.{domain} did not answer in time")));
                    fault = Some((Failure::StsPolicyFetchError, "its host did not answer in time".to_owned()));
                }
            }
        }
        if let Some((_, why)) = &fault {
            tracing::info!(domain, why, "the domain's MTA-STS policy cannot be read");
        }
        let mut state = slot.state();
        (state.checked_at, state.fault, state.is_unanswered) = (Some(Instant::now()), fault, is_unanswered);
    }

    /// Reads the policy file of a domain (RFC 8461 §3.3).
    async fn fetch_policy(&self, domain: &str) -> Result<StsPolicy, (Failure, String)> {
        let failed = |why: String| (Failure::StsPolicyFetchError, why);
        let (host, port) = (format!("mta-sts.{domain}"), self.policies.sts.port);
        let url = HttpsUrl { host: host.clone(), port, path: "/.well-known/mta-sts.txt".to_owned() };
        let found = self.dns.addresses(&host).await.map_err(|error| failed(format!("{host}: {error}")))?;
        // The owner of the domain chooses the address.
        let is_allowed = |ip: &IpAddr| forbidden(*ip).is_none() || (self.mx.loopback_allowed && ip.is_loopback());
        let addresses: Vec<SocketAddr> =
            found.into_iter().filter(is_allowed).map(|ip| SocketAddr::new(ip, port)).collect();
        if addresses.is_empty() {
            return Err(failed(format!("the DNS names an address for {host} where no request of ours goes")));
        }
        let tls = self.tls.https(&SendConnector::default()).map_err(failed)?;
        // The proxy looks the host up again. The check above is all that this node can do about its answer.
        let proxy = self.proxy(&url, None).map_err(failed)?;
        let addresses = match &proxy {
            Some(proxy) => proxy.addresses(&self.dns).await.map_err(failed)?,
            None => addresses,
        };
        let answer =
            https::request(&url, &addresses, proxy.as_ref(), tls, Method::GetText, None).await.map_err(|error| {
                match error {
                    HttpsError::Connect(why) | HttpsError::ProxyLogin(why) => failed(format!("{host}: {why}")),
                    HttpsError::Handshake(error)
                        if error.get_ref().is_some_and(|cause| cause.is::<rustls::Error>()) =>
                    {
                        (Failure::StsWebpkiInvalid, format!("{host}: {}", handshake_fault(&error)))
                    }
                    HttpsError::Handshake(error) => failed(format!("{host}: {error}")),
                    HttpsError::Answer(why) => failed(format!("{host} gave no valid answer: {why}")),
                }
            });
        self.policies.sts.note_request(answer.as_ref().err().map(|(_, why)| why.as_str()));
        let answer = answer?;
        if answer.status != 200 {
            return Err(failed(format!("{host} answered {}", answer.status)));
        }
        // Some servers let every user store other files.
        if answer.media_type.is_some_and(|media_type| !media_type.starts_with("text/plain")) {
            return Err(failed(format!("the file of {host} is not text/plain")));
        }
        let policy = StsPolicy::parse(&String::from_utf8_lossy(&answer.body));
        policy.map_err(|why| (Failure::StsPolicyInvalid, format!("the policy of {host} is not valid: {why}")))
    }
}
