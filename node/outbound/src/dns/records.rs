//! Look-ups in DNS that do not lead to a next hop.

use std::net::SocketAddr;

use hickory_resolver::proto::rr::{RData, RecordType};
use posthouse_smtp::mail::Domain;

use super::{Dns, DnsFailure, MailServers, absolute};

/// TXT records of one name that are read at most.
const TEXTS_MAX: usize = 100;

impl Dns {
    /// The name servers in the order of asking, and at the end those that did not answer lately.
    pub(crate) fn server_addresses(&self) -> Vec<SocketAddr> {
        let servers = self.servers();
        let (silent, answering): (Vec<_>, Vec<_>) = servers.iter().partition(|server| server.was_silent());
        answering.into_iter().chain(silent).map(|server| server.addr).collect()
    }

    /// The addresses of the name servers, for administrators.
    #[must_use]
    pub fn server_list(&self) -> String {
        self.servers().iter().map(|server| server.addr.to_string()).collect::<Vec<_>>().join(", ")
    }

    /// The TXT records of a name, each with its strings joined.
    ///
    /// # Errors
    /// When there is none, or no name server answered.
    pub async fn texts(&self, name: &str) -> Result<Vec<String>, DnsFailure> {
        let answer = self.query(absolute(name)?, RecordType::TXT).await?;
        let texts = answer.answers().iter().filter_map(|record| match &record.data {
            RData::TXT(text) => Some(String::from_utf8_lossy(&text.txt_data.concat()).into_owned()),
            _ => None,
        });
        let texts: Vec<String> = texts.take(TEXTS_MAX).collect();
        if texts.is_empty() { Err(DnsFailure::NoData) } else { Ok(texts) }
    }

    /// Whether mail can reach `domain`. True if its name servers do not answer now.
    pub async fn takes_mail(&self, domain: &Domain) -> bool {
        let failure = match self.mail_servers(domain).await {
            Ok(MailServers::Hosts(_)) => return true,
            Ok(MailServers::Null) => return false,
            Ok(MailServers::Implicit) => self.addresses(domain.as_str()).await.err(),
            Err(failure) => Some(failure),
        };
        failure.is_none_or(|failure| matches!(failure, DnsFailure::Passing(_)))
    }
}
