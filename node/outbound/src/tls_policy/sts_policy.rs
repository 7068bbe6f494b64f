//! MTA-STS records and policies (RFC 8461 §3).

use posthouse_smtp::mail::Domain;
use serde::{Deserialize, Serialize};

/// RFC 8461 §3.2: about a year.
const MAX_AGE_SECS_MAX: u64 = 31_557_600;
/// RFC 8461 §3.1.
const ID_MAX: usize = 32;
/// Names of mail servers in one policy, because policies are kept in memory.
const MX_MAX: usize = 100;

/// What happens to messages that a policy forbids.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum StsMode {
    /// They wait.
    Enforce,
    /// They are delivered, and the domain gets a report if it asks for one.
    Testing,
    /// The domain no longer has a policy.
    None,
}

/// The policy of a domain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StsPolicy {
    pub(super) mode: StsMode,
    pub(super) max_age_secs: u64,
    /// Names of mail servers; `*.` stands for one label.
    pub(super) mx: Vec<String>,
}

impl StsPolicy {
    /// Reads the file of a domain.
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let (mut version, mut mode, mut max_age, mut mx) = (None, None, None, Vec::new());
        // RFC 8461 §3.2: unknown fields are ignored, and of equal ones the first counts.
        for line in text.lines() {
            let Some((key, value)) = line.split_once(':') else { continue };
            let value = value.trim();
            match key.trim() {
                "version" => version = version.or(Some(value)),
                "mode" => mode = mode.or(Some(value)),
                "max_age" => max_age = max_age.or(Some(value)),
                "mx" => mx.push(pattern(value).ok_or_else(|| format!("mx: {value} is not a host name"))?),
                _ => {}
            }
        }
        if version != Some("STSv1") {
            return Err("it has no version: STSv1".to_owned());
        }
        let mode = match mode {
            Some("enforce") => StsMode::Enforce,
            Some("testing") => StsMode::Testing,
            Some("none") => StsMode::None,
            _ => return Err("its mode is not enforce, testing or none".to_owned()),
        };
        let max_age_secs = max_age.and_then(|text| text.parse::<u64>().ok()).ok_or("it has no max_age in seconds")?;
        if mx.is_empty() && mode != StsMode::None {
            return Err("it lists no mx".to_owned());
        }
        if mx.len() > MX_MAX {
            return Err(format!("it lists more than {MX_MAX} mx"));
        }
        Ok(Self { mode, max_age_secs: max_age_secs.min(MAX_AGE_SECS_MAX), mx })
    }

    /// Whether mail may go to this server (RFC 8461 §4.1).
    pub(super) fn lists(&self, host: &str) -> bool {
        self.mx.iter().any(|pattern| match pattern.strip_prefix("*.") {
            Some(parent) => host.split_once('.').is_some_and(|(_, rest)| rest.eq_ignore_ascii_case(parent)),
            None => host.eq_ignore_ascii_case(pattern),
        })
    }

    /// The policy as in its file.
    pub(super) fn lines(&self) -> Vec<String> {
        let mode = match self.mode {
            StsMode::Enforce => "enforce",
            StsMode::Testing => "testing",
            StsMode::None => "none",
        };
        let first = ["version: STSv1".to_owned(), format!("mode: {mode}")];
        let mx = self.mx.iter().map(|pattern| format!("mx: {pattern}"));
        first.into_iter().chain(mx).chain([format!("max_age: {}", self.max_age_secs)]).collect()
    }
}

fn pattern(text: &str) -> Option<String> {
    let name = text.strip_prefix("*.").unwrap_or(text);
    let is_name = Domain::parse(name).is_ok_and(|name| !name.is_literal());
    is_name.then(|| text.to_ascii_lowercase())
}

/// The id of the current policy in the TXT records of `_mta-sts.DOMAIN`. RFC 8461 §3.1: there must be exactly one.
pub(super) fn policy_id(texts: &[String]) -> Option<String> {
    let mut records = texts.iter().filter(|text| text.starts_with("v=STSv1;"));
    let record = records.next()?;
    if records.next().is_some() {
        return None;
    }
    let fields = record.split(';').filter_map(|field| field.split_once('='));
    let id = fields.map(|(key, value)| (key.trim(), value.trim())).find(|(key, _)| *key == "id")?.1;
    let is_id = (1..=ID_MAX).contains(&id.len()) && id.bytes().all(|byte| byte.is_ascii_alphanumeric());
    is_id.then(|| id.to_owned())
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn policies_are_read_or_refused() {
        let text = "version: STSv1\r\nmode: enforce\r\nmx: mx1.corp.example\r\nmx:*.Hosted.example\r\n\
                    future: x\r\nmode: none\r\nmax_age: 99999999999\r\n\r\n";
        let policy = StsPolicy::parse(text).unwrap();
        assert_eq!((policy.mode, policy.max_age_secs), (StsMode::Enforce, MAX_AGE_SECS_MAX));
        assert_eq!(StsPolicy::parse(&policy.lines().join("\n")).unwrap(), policy);
        for (host, is_listed) in [
            ("mx1.corp.example", true),
            ("MX1.Corp.Example", true),
            ("a.hosted.example", true),
            ("hosted.example", false),
            ("a.b.hosted.example", false),
            ("mx2.corp.example", false),
        ] {
            assert_eq!(policy.lists(host), is_listed, "{host}");
        }
        for (text, why) in [
            ("", "version"),
            ("<html>", "version"),
            ("version: STSv2\nmode: none\nmax_age: 1", "version"),
            ("version: STSv1\nmode: always\nmx: a.example\nmax_age: 1", "mode"),
            ("version: STSv1\nmode: testing\nmx: a.example", "max_age"),
            ("version: STSv1\nmode: testing\nmx: a.example\nmax_age: -1", "max_age"),
            ("version: STSv1\nmode: testing\nmax_age: 1", "mx"),
            ("version: STSv1\nmode: testing\nmx: *.*.example\nmax_age: 1", "mx"),
        ] {
            assert!(StsPolicy::parse(text).unwrap_err().contains(why), "{text:?}");
        }
        let long = format!("version: STSv1\nmode: testing\nmax_age: 1\n{}", "mx: a.example\n".repeat(MX_MAX + 1));
        assert!(StsPolicy::parse(&long).unwrap_err().contains("more than"));
        assert_eq!(StsPolicy::parse("version: STSv1\nmode: none\nmax_age: 1").unwrap().mode, StsMode::None);
    }

    #[test]
    fn exactly_one_record_has_the_id() {
        let id = |texts: &[&str]| policy_id(&texts.iter().map(|&text| text.to_owned()).collect::<Vec<_>>());
        assert_eq!(id(&["v=spf1 -all", "v=STSv1; id=20260831T1;"]).unwrap(), "20260831T1");
        assert_eq!(id(&["v=STSv1;x=y; id=1"]).unwrap(), "1");
        for texts in [
            &["v=STSv1; id=1;", "v=STSv1; id=2;"][..],
            &["v=STSv1; id=;"],
            &["v=STSv1; id=a-b;"],
            &["v=STSv1;"],
            &["v=stsv1; id=1;"],
            &[],
        ] {
            assert_eq!(id(texts), None, "{texts:?}");
        }
    }
}
