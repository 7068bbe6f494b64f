//! The ways in which a device has submitted messages: the facts that decided about its rights. A dry run decides about
//! them again.

use std::cmp::Reverse;
use std::net::SocketAddr;

use posthouse_policy::connector::Exception;
use serde::{Deserialize, Serialize};

/// Submissions that the record of one device keeps.
pub const SUBMISSIONS_MAX: usize = 8;

/// Messages of one device that differ only in time, size and the local parts of their recipients.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Submission {
    pub last_ms: i64,
    pub connector: String,
    /// The address that the device connected to, and the service port.
    pub local: SocketAddr,
    pub is_tls: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub login: Option<UsedLogin>,
    /// The exceptions that the session has needed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub needs: Vec<Exception>,
    /// Empty for the null reverse-path.
    pub sender: String,
    /// The domain of a recipient, before aliases; empty for `postmaster`.
    pub domain: String,
    /// Whether `domain` was not an accepted domain.
    pub is_outside: bool,
    /// Of the largest message.
    pub bytes: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsedLogin {
    /// For an account of a directory, the credential of its group.
    pub credential: String,
    pub is_by_certificate: bool,
    /// The sender was an address of the account in its directory, and none of the credential's senders.
    pub is_own_address: bool,
}

impl Submission {
    /// Whether both needed the same rights, apart from those for one sender or domain.
    fn is_like(&self, other: &Self) -> bool {
        (&self.connector, self.local, self.is_tls, &self.login, &self.needs, self.is_outside)
            == (&other.connector, other.local, other.is_tls, &other.login, &other.needs, other.is_outside)
    }
}

/// Adds a submission to `known`, which has the newest first. Many senders or domains displace only their like.
pub(super) fn add(known: &mut Vec<Submission>, new: Submission) {
    let is_same = |old: &&mut Submission| old.is_like(&new) && old.sender == new.sender && old.domain == new.domain;
    if let Some(same) = known.iter_mut().find(is_same) {
        same.last_ms = same.last_ms.max(new.last_ms);
        same.bytes = same.bytes.max(new.bytes);
    } else {
        known.push(new);
    }
    known.sort_by_key(|submission| Reverse(submission.last_ms));

    if known.len() > SUBMISSIONS_MAX {
        let has_newer_like = |at: &usize| known[..*at].iter().any(|newer| newer.is_like(&known[*at]));
        let dispensable = (0..known.len()).rfind(has_newer_like);
        known.remove(dispensable.unwrap_or(SUBMISSIONS_MAX));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn submission(last_ms: i64, domain: &str, is_tls: bool) -> Submission {
        Submission {
            last_ms,
            connector: "printers".to_owned(),
            local: SocketAddr::from(([10, 0, 0, 1], 25)),
            is_tls,
            login: None,
            needs: Vec::new(),
            sender: String::new(),
            domain: domain.to_owned(),
            is_outside: true,
            bytes: 100 - last_ms.unsigned_abs(),
        }
    }

    #[test]
    fn many_domains_do_not_displace_a_rare_way() {
        let mut known = Vec::new();
        add(&mut known, submission(1, "rare.example", false));
        add(&mut known, submission(2, "rare.example", false));
        for number in 3..50 {
            add(&mut known, submission(number, &format!("{number}.example"), true));
        }
        let times: Vec<i64> = known.iter().map(|submission| submission.last_ms).collect();
        assert_eq!(times, [49, 48, 47, 46, 45, 44, 43, 2]);
        assert_eq!(known[7].bytes, 99);
    }
}
