//! The reports that domains ask for (RFC 8460): who gets them, and their content.

use std::io::Write;

use flate2::Compression;
use flate2::write::GzEncoder;
use posthouse_runtime::clock::rfc3339;
use posthouse_smtp::mail::Mailbox;
use serde_json::{Value, json};

use super::super::{DnsFailure, Outbound};
use super::tally::{DAY_MS, PolicyCounts};

/// Addresses that get the report about one domain.
const RECIPIENTS_MAX: usize = 5;

/// A domain and a day about which a report is due.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DueReport {
    pub domain: String,
    /// Days since 1970.
    day: i64,
}

impl DueReport {
    /// The first and the last second, in unix seconds.
    #[must_use]
    pub fn span_secs(&self) -> (i64, i64) {
        let begin = self.day.saturating_mul(DAY_MS / 1000);
        (begin, begin.saturating_add(DAY_MS / 1000 - 1))
    }
}

/// Who reports.
#[derive(Clone, Copy, Debug)]
pub struct ReportAuthor<'a> {
    pub organization: &'a str,
    pub contact: &'a str,
    /// Unique; the same if the report is sent again.
    pub report_id: &'a str,
}

impl Outbound {
    /// The reports about days that have ended.
    #[must_use]
    pub fn due_reports(&self, now_ms: i64) -> Vec<DueReport> {
        self.policies.tally.ended(now_ms).into_iter().map(|(day, domain)| DueReport { domain, day }).collect()
    }

    /// Drops the counts for a report that was sent, or that is not wanted.
    pub fn finish_report(&self, due: &DueReport) {
        self.policies.tally.remove(due.day, &due.domain);
    }

    /// Stores the counts, so that a restart loses few.
    pub async fn save_report_counts(&self) {
        self.policies.tally.save().await;
    }

    /// The addresses that a domain names for reports; none if it wants none by mail.
    ///
    /// # Errors
    /// When no name server answered.
    pub async fn report_recipients(&self, domain: &str) -> Result<Vec<Mailbox>, DnsFailure> {
        match self.dns.texts(&format!("_smtp._tls.{domain}")).await {
            Ok(texts) => Ok(recipients(&texts)),
            Err(DnsFailure::NoSuchName | DnsFailure::NoData) => Ok(Vec::new()),
            Err(passing @ DnsFailure::Passing(_)) => Err(passing),
        }
    }

    /// The content of a report, compressed.
    #[must_use]
    pub fn compressed_report(&self, due: &DueReport, author: ReportAuthor<'_>) -> Vec<u8> {
        let text = content(due, author, &self.policies.tally.of(due.day, &due.domain)).to_string();
        let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
        encoder.write_all(text.as_bytes()).and_then(|()| encoder.finish()).expect("writing to memory cannot fail")
    }
}

/// The `mailto` addresses in the TXT records of `_smtp._tls.DOMAIN`. RFC 8460 §3: there must be exactly one record.
fn recipients(texts: &[String]) -> Vec<Mailbox> {
    let mut records = texts.iter().filter(|text| text.starts_with("v=TLSRPTv1;"));
    let (Some(record), None) = (records.next(), records.next()) else { return Vec::new() };
    let fields = record.split(';').filter_map(|field| field.split_once('='));
    let uris = fields.filter(|(key, _)| key.trim() == "rua").flat_map(|(_, uris)| uris.split(','));
    let addresses = uris.filter_map(|uri| {
        let (scheme, address) = uri.trim().split_once(':')?;
        let address = address.split('?').next().filter(|_| scheme.eq_ignore_ascii_case("mailto"))?;
        decoded(address)?.parse().ok()
    });
    addresses.take(RECIPIENTS_MAX).collect()
}

/// Decodes `%40` and the like (RFC 3986 §2.1).
fn decoded(text: &str) -> Option<String> {
    let (mut bytes, mut rest) = (Vec::with_capacity(text.len()), text.as_bytes());
    while let Some((first, tail)) = rest.split_first() {
        rest = tail;
        if *first != b'%' {
            bytes.push(*first);
            continue;
        }
        let digits = std::str::from_utf8(rest.get(..2)?).ok()?;
        bytes.push(u8::from_str_radix(digits, 16).ok()?);
        rest = &rest[2..];
    }
    String::from_utf8(bytes).ok()
}

/// RFC 8460 §4.4.
fn content(due: &DueReport, author: ReportAuthor<'_>, counts: &[PolicyCounts]) -> Value {
    let (begin, end) = due.span_secs();
    let time = |secs: i64| rfc3339(secs.saturating_mul(1000)).replace(".000Z", "Z");
    let policies: Vec<Value> = counts.iter().map(|counts| policy(&due.domain, counts)).collect();
    json!({
        "organization-name": author.organization,
        "date-range": { "start-datetime": time(begin), "end-datetime": time(end) },
        "contact-info": author.contact,
        "report-id": author.report_id,
        "policies": policies,
    })
}

fn policy(domain: &str, counts: &PolicyCounts) -> Value {
    let mut policy = json!({ "policy-type": counts.policy.kind, "policy-domain": domain });
    if !counts.policy.lines.is_empty() {
        policy["policy-string"] = json!(counts.policy.lines);
    }
    if !counts.policy.mx.is_empty() {
        policy["mx-host"] = json!(counts.policy.mx);
    }
    let details = counts.failures.iter().map(|(failed, count)| {
        let mut detail = json!({
            "result-type": failed.failure,
            "receiving-mx-hostname": failed.host,
            "receiving-ip": failed.ip,
            "failed-session-count": count,
        });
        if let Some(own_ip) = failed.own_ip {
            detail["sending-mta-ip"] = json!(own_ip);
        }
        if !failed.reason.is_empty() {
            detail["failure-reason-code"] = json!(failed.reason);
        }
        detail
    });
    json!({
        "policy": policy,
        "summary": {
            "total-successful-session-count": counts.succeeded,
            "total-failure-session-count": counts.failed,
        },
        "failure-details": details.collect::<Vec<_>>(),
    })
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::super::tally::{CountedPolicy, FailedSession, Failure, PolicyKind};
    use super::*;

    #[test]
    fn only_mail_addresses_of_one_record_get_reports() {
        for (texts, expected) in [
            (&["v=TLSRPTv1; rua=mailto:tls@x.example"][..], "tls@x.example"),
            (
                &["v=TLSRPTv1;rua=https://x.example/r,mailto:a%2Bb@x.example?subject=x , mailto:c@x.example;"],
                "a+b@x.example c@x.example",
            ),
            (&["v=spf1 -all", "v=TLSRPTv1; rua=mailto:tls@x.example"], "tls@x.example"),
            (&["v=TLSRPTv1; rua=mailto:tls@x.example", "v=TLSRPTv1; rua=mailto:b@x.example"], ""),
            (&["v=TLSRPTv1; rua=https://x.example/r"], ""),
            (&["v=TLSRPTv1; rua=mailto:%4"], ""),
            (&["v=tlsrptv1; rua=mailto:tls@x.example"], ""),
        ] {
            let texts: Vec<String> = texts.iter().map(|&text| text.to_owned()).collect();
            let found: Vec<String> = recipients(&texts).iter().map(ToString::to_string).collect();
            assert_eq!(found.join(" "), expected, "{texts:?}");
        }
    }

    #[test]
    fn report_has_the_fields_of_the_standard() {
        let failed = FailedSession {
            failure: Failure::CertificateExpired,
            host: "mx.x.example".to_owned(),
            ip: "192.0.2.1".parse().unwrap(),
            own_ip: Some("192.0.2.2".parse().unwrap()),
            reason: "expired".to_owned(),
        };
        let lines = vec!["version: STSv1".to_owned(), "mode: testing".to_owned()];
        let policy = CountedPolicy { kind: PolicyKind::Sts, lines: lines.clone(), mx: vec!["*.x.example".to_owned()] };
        let counts = PolicyCounts { policy, succeeded: 5, failed: 2, failures: vec![(failed, 2)] };
        let author = ReportAuthor { organization: "corp.example", contact: "tls@corp.example", report_id: "1@n1" };
        let due = DueReport { domain: "x.example".to_owned(), day: 16_892 };
        assert_eq!(
            content(&due, author, &[counts]),
            json!({
                "organization-name": "corp.example",
                "date-range": { "start-datetime": "2016-04-01T00:00:00Z", "end-datetime": "2016-04-01T23:59:59Z" },
                "contact-info": "tls@corp.example",
                "report-id": "1@n1",
                "policies": [{
                    "policy": {
                        "policy-type": "sts",
                        "policy-string": lines,
                        "policy-domain": "x.example",
                        "mx-host": ["*.x.example"],
                    },
                    "summary": { "total-successful-session-count": 5, "total-failure-session-count": 2 },
                    "failure-details": [{
                        "result-type": "certificate-expired",
                        "sending-mta-ip": "192.0.2.2",
                        "receiving-mx-hostname": "mx.x.example",
                        "receiving-ip": "192.0.2.1",
                        "failed-session-count": 2,
                        "failure-reason-code": "expired",
                    }],
                }],
            })
        );
    }
}
