//! One name server, and whether it has answered lately.

use std::net::SocketAddr;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use hickory_resolver::TokioResolver;
use hickory_resolver::config::{ConnectionConfig, NameServerConfig, ResolverConfig, ResolverOpts};
use hickory_resolver::lookup::Lookup;
use hickory_resolver::net::runtime::TokioRuntimeProvider;
use hickory_resolver::net::{DnsError, NetError};
use hickory_resolver::proto::op::ResponseCode;
use hickory_resolver::proto::rr::{Name, RecordType};
use tokio::time::{Instant, timeout};

use super::DnsFailure;

/// How long a name server that did not answer gets [`SHORT_TIMEOUT`] if there is another one. It is still asked in its
/// order: it may be the only one that knows internal names.
const SILENT_FOR: Duration = Duration::from_secs(60);
const SHORT_TIMEOUT: Duration = Duration::from_secs(1);
/// A name server without any answer for so long is gone. Before that it may be restarting, and be the only one that
/// knows a name.
const GONE_AFTER: Duration = Duration::from_secs(3600);

pub(crate) struct NameServer {
    pub(crate) addr: SocketAddr,
    resolver: TokioResolver,
    silence: Mutex<Silence>,
}

/// When a name server did not answer.
#[derive(Default)]
pub(crate) struct Silence {
    last: Option<Instant>,
    /// The first time since its last answer.
    since: Option<Instant>,
}

impl Silence {
    /// Records the end of a query. Returns true if the server `was_silent` and may come back.
    pub(crate) fn note(&mut self, was_silent: bool, now: Instant) -> bool {
        if !was_silent {
            self.since = None;
            return false;
        }
        self.last = Some(now);
        now.duration_since(*self.since.get_or_insert(now)) < GONE_AFTER
    }
}

impl NameServer {
    pub(crate) fn new(addr: &SocketAddr, options: &ResolverOpts) -> Result<Self, String> {
        let mut server = NameServerConfig::udp_and_tcp(addr.ip());
        server.connections.iter_mut().for_each(|connection: &mut ConnectionConfig| connection.port = addr.port());
        let config = ResolverConfig::from_parts(None, Vec::new(), vec![server]);
        let builder = TokioResolver::builder_with_config(config, TokioRuntimeProvider::default());
        let resolver = builder.with_options(options.clone()).build();
        let resolver = resolver.map_err(|error| format!("the resolver cannot be created: {error}"))?;
        Ok(Self { addr: *addr, resolver, silence: Mutex::default() })
    }

    /// Whether it failed to answer within the last [`SILENT_FOR`].
    pub(super) fn was_silent(&self) -> bool {
        let last = self.silence.lock().unwrap_or_else(PoisonError::into_inner).last;
        last.is_some_and(|at| at.elapsed() < SILENT_FOR)
    }

    /// Sends one query. Returns also whether the server did not answer and may come back.
    pub(crate) async fn query(
        &self,
        name: &Name,
        kind: RecordType,
        is_short: bool,
    ) -> (Result<Lookup, DnsFailure>, bool) {
        let lookup = self.resolver.lookup(name.clone(), kind);
        let answer = match is_short {
            true => timeout(SHORT_TIMEOUT, lookup).await.unwrap_or(Err(NetError::Timeout)),
            false => lookup.await,
        };
        // An I/O error means that it cannot be reached.
        let was_silent = matches!(answer, Err(NetError::Timeout | NetError::Io(_)));
        let may_return = self.silence.lock().unwrap_or_else(PoisonError::into_inner).note(was_silent, Instant::now());
        (answer.map_err(|error| failure(&error)), may_return)
    }
}

fn failure(error: &NetError) -> DnsFailure {
    match error {
        NetError::Dns(DnsError::NoRecordsFound(none)) => match none.response_code {
            ResponseCode::NXDomain => DnsFailure::NoSuchName,
            // RFC 2308 §2.2: a referral does not tell whether the name exists.
            ResponseCode::NoError if none.soa.is_none() && none.ns.is_some() => {
                DnsFailure::Passing("it only names other servers".to_owned())
            }
            ResponseCode::NoError => DnsFailure::NoData,
            other => DnsFailure::Passing(other.to_str().to_owned()),
        },
        other => DnsFailure::Passing(other.to_string()),
    }
}
