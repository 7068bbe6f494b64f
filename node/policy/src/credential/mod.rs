//! Credentials of devices: passwords and client certificates, allowed senders, source ranges, connectors and expiry.
//! Pure; salts, keys and time are arguments. Hashing takes tens of milliseconds and must not run on an async worker.

mod cache;
mod certificate;
mod directory;
mod generate;
mod scram;
mod secret;
mod verifier;
mod x500;

use std::net::IpAddr;

use posthouse_smtp::mail::ReversePath;
use serde_json::Value;

pub use cache::{CacheKey, Cached, VERIFY_CACHE_ENTRIES, VerifyCache};
pub use certificate::{CertificatePattern, ClientCertificate, PatternError};
pub use directory::{Account, Directory, DirectoryKind, DomainFacts, LdapUrl, LoginName, USER_IN_FILTER};
pub use generate::{Alphabet, GENERATED_LENGTH_MAX, GENERATED_LENGTH_MIN, GENERATED_RANDOM_BYTES, Recipe, RecipeError};
pub use scram::{Binding, ClientFirst, SCRAM_ITERATIONS, ScramError, ScramExchange, ScramKeys};
pub use secret::{NewSecret, RotationUnderWay, SecretId, Verifier};
pub use verifier::{HashError, hash, verify, verify_any, verify_dummy};
pub use x500::X500Name;

use crate::connector::{CredentialFacts, OverQuota, RemoteIpRange, SenderPattern, SenderRule};
use crate::setting::Group::{General, Limits, Security};
use crate::setting::Kind::{Expiry, List, Number, Patterns, Switch, Text, Word};
use crate::setting::{OutOfBounds, Record, SettingValue, parsed, row, settings};

/// Most valid passwords of a credential: the old and the new one during a rotation.
pub const VERIFIERS_MAX: usize = 2;
/// RFC 5321 §4.5.3.1.3: a path has at most 256 octets with its brackets.
const USER_CHARS_MAX: usize = 254;
const TEXT_CHARS_MAX: u64 = 1024;
const LIST_MAX: u64 = 1000;
const QUOTA_MAX: u64 = 2_147_483_647;
/// Credentials of one change. Hashing their passwords takes 20 seconds.
pub const CREATED_MAX: usize = 1000;

settings! {
    /// A user name with its passwords, certificates and restrictions.
    pub struct Credential {
        /// In lower case, 1 to 254 characters.
        user: String = String::new();
        /// At most [`VERIFIERS_MAX`]; may be empty if there are certificates.
        verifiers: Vec<Verifier> = Vec::new();
        /// Client certificate that logs in: sha256:HEX, dns:NAME, email:ADDRESS or 'subject:CN=NAME, O=ORG'; repeat it
        /// for several; empty: none
        certificates: Vec<CertificatePattern> = Vec::new(), sparse
            => row(7, Patterns, General).bounds(0, LIST_MAX).flag("certificate");
        /// Allowed sender addresses: ADDRESS, @DOMAIN or '*' for any; repeat it for several
        senders: SenderRule = SenderRule::default()
            => row(4, List, General).bounds(0, LIST_MAX).value_name("PATTERN").flag("sender");
        /// Client addresses, ranges or networks that may use the login; empty: any
        source_ranges: Vec<RemoteIpRange> = Vec::new()
            => row(5, List, General).bounds(0, LIST_MAX).value_name("RANGE").aliases(&["from", "source-range"]);
        /// Receive connectors where the login works; empty: all
        connectors: Vec<String> = Vec::new()
            => row(6, List, General).bounds(0, LIST_MAX).value_name("NAME").flag("connector");
        /// Whether the login works
        enabled: bool = true => row(1, Switch, General);
        /// What the login is for
        note: String = String::new() => row(2, Text, General).bounds(0, TEXT_CHARS_MAX).aliases(&["comment"]);
        /// Who is responsible for the login
        owner: String = String::new() => row(3, Text, General).bounds(0, TEXT_CHARS_MAX);
        /// When it expires, in unix milliseconds.
        expires_at_ms: Option<i64> = None;
        /// Quota in place of the connector's: recipients in an hour in the whole cluster, or unlimited; 0: not set
        recipients_per_hour: Option<u32> = None => row(12, Number, Limits).bounds(1, QUOTA_MAX).level(3);
        /// Quota in place of the connector's: recipients in a day in the whole cluster, or unlimited; 0: not set
        recipients_per_day: Option<u32> = None => row(13, Number, Limits).bounds(1, QUOTA_MAX).level(3);
        /// What happens to messages over the login's own quota
        over_quota: OverQuota = OverQuota::Hold => row(14, Word, Limits).level(3);
        /// Directory whose accounts log in with their own passwords; needs --group
        directory: String = String::new() => row(9, Text, Security).bounds(0, 64).value_name("NAME").level(3);
        /// Group of that directory whose members may send
        group: String = String::new() => row(10, Text, Security).bounds(0, TEXT_CHARS_MAX).value_name("NAME").level(3);
        /// Its SID or `entryUUID`, so that a new group of the same name gets no right.
        group_id: String = String::new(), sparse;
        /// Each account may also send as its own addresses in the directory
        own_addresses: bool = false => row(11, Switch, Security).level(3).alone();
    }
    parts {
        /// End: a time from now such as 90d, a date, or never
        expires_at: expires_at_ms => row(8, Expiry, General);
    }
}

parsed!(CertificatePattern);

impl SettingValue for SenderRule {
    fn to_value(&self) -> Value {
        self.0.to_value()
    }

    fn from_value(value: &Value) -> Result<Self, String> {
        Vec::from_value(value).map(Self)
    }
}

/// Why a credential is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CredentialError {
    /// An invalid user name.
    #[error("user must have 1 to {USER_CHARS_MAX} characters in lower case, without control characters or spaces")]
    User,
    #[error("the user name has the invisible character U+{0:04X}, which no device can type")]
    Invisible(u32),
    /// No password and no certificate, too many passwords, or two with the same id.
    #[error("it must have 1 to {VERIFIERS_MAX} passwords, or a client certificate")]
    Verifiers,
    #[error("--directory and --group belong together, and --own-addresses needs them")]
    Group,
    #[error("the accounts of a group have passwords of their own, so it has no password and no certificate")]
    GroupSecret,
    /// An invalid password hash.
    #[error("its password hash is not argon2id in PHC format")]
    Phc,
    /// Invalid SCRAM keys.
    #[error("its SCRAM-SHA-256 keys are not valid")]
    Scram,
    #[error(transparent)]
    OutOfBounds(#[from] OutOfBounds),
    /// A text with control characters.
    #[error("{0} has control characters")]
    Control(&'static str),
}

/// Why a credential is refused although the password is right. The device only learns that the login failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CredentialRefusal {
    /// An administrator disabled it.
    #[error("credential is disabled")]
    Disabled,
    #[error("credential has expired")]
    Expired,
    /// The device's address is not in `source_ranges`.
    #[error("credential may not be used from this address")]
    Source,
    /// The connector is not in `connectors`.
    #[error("credential may not be used on this connector")]
    Connector,
    /// The password of this session was replaced or has expired.
    #[error("the password of this login was replaced")]
    Secret,
    /// The certificate of this session was removed, or its authority is no longer trusted.
    #[error("the client certificate of this login is no longer valid for the credential")]
    Certificate,
}

/// How a session logged in.
#[derive(Clone, Copy, Debug)]
pub enum Proof<'a> {
    /// With this password.
    Password(SecretId),
    /// With this client certificate, as evaluated now.
    Certificate(&'a ClientCertificate),
    /// Assumed to be valid, for `explain`.
    Assumed,
}

impl Credential {
    /// A credential without password and senders. The user name is converted to lower case.
    #[must_use]
    pub fn new(user: impl AsRef<str>) -> Self {
        Self { user: Self::canonical_user(user.as_ref()), ..Self::default() }
    }

    /// The form in which user names are stored and looked up.
    #[must_use]
    pub fn canonical_user(user: &str) -> String {
        user.trim().to_lowercase()
    }

    /// Checks the name of a new login. Stored names are not checked, so this is no rule of `apply`.
    ///
    /// # Errors
    /// When it has a character that copying leaves behind, and that cannot be seen or typed.
    pub fn check_new_user(user: &str) -> Result<(), CredentialError> {
        let is_invisible = |c: &char| {
            matches!(
                u32::from(*c),
                0xAD | 0x34F | 0x61C | 0x115F | 0x1160 | 0x180E | 0x200B..=0x200F | 0x202A..=0x202E | 0x2060..=0x206F
                    | 0x3164 | 0xFE00..=0xFE0F | 0xFEFF | 0xFFA0 | 0xE_0000..=0xE_0FFF
            )
        };
        user.chars().find(is_invisible).map_or(Ok(()), |c| Err(CredentialError::Invisible(c.into())))
    }

    /// Checks the credential by itself, without the rest of the state.
    ///
    /// # Errors
    /// The first rule that is broken.
    pub fn check(&self) -> Result<(), CredentialError> {
        let user = &self.user;
        let count = user.chars().count();
        if !(1..=USER_CHARS_MAX).contains(&count)
            || *user != user.to_lowercase()
            || user.chars().any(|c| c.is_control() || c.is_whitespace())
        {
            return Err(CredentialError::User);
        }
        let mut ids: Vec<u32> = self.verifiers.iter().map(|verifier| verifier.id).collect();
        ids.sort_unstable();
        ids.dedup();
        let named = [&self.group, &self.group_id].map(|text| !text.is_empty());
        if named != [self.is_group(); 2] || self.own_addresses && !self.is_group() {
            return Err(CredentialError::Group);
        }
        if self.is_group() && !(self.verifiers.is_empty() && self.certificates.is_empty()) {
            return Err(CredentialError::GroupSecret);
        }
        let fewest = usize::from(self.certificates.is_empty() && !self.is_group());
        if !(fewest..=VERIFIERS_MAX).contains(&self.verifiers.len()) || ids.len() != self.verifiers.len() {
            return Err(CredentialError::Verifiers);
        }
        if !self.verifiers.iter().all(|verifier| verifier::is_acceptable(&verifier.phc)) {
            return Err(CredentialError::Phc);
        }
        if !self.verifiers.iter().filter_map(|verifier| verifier.scram.as_ref()).all(ScramKeys::is_acceptable) {
            return Err(CredentialError::Scram);
        }
        self.check_bounds()?;
        for (name, text) in [("note", &self.note), ("owner", &self.owner), ("group", &self.group)] {
            if text.chars().any(char::is_control) {
                return Err(CredentialError::Control(name));
            }
        }
        Ok(())
    }

    /// Whether a device at `source` may use it on `connector` now. Checked at login and again at each `MAIL` and
    /// `RCPT`.
    ///
    /// # Errors
    /// Why not.
    pub fn facts_ok(&self, source: IpAddr, connector: &str, now_ms: i64) -> Result<(), CredentialRefusal> {
        self.allows(Some(source), Some(connector), now_ms)
    }

    /// Like [`Self::facts_ok`]; `None` is not checked.
    ///
    /// # Errors
    /// Why not.
    pub fn allows(
        &self,
        source: Option<IpAddr>,
        connector: Option<&str>,
        now_ms: i64,
    ) -> Result<(), CredentialRefusal> {
        if !self.enabled {
            return Err(CredentialRefusal::Disabled);
        }
        if self.expires_at_ms.is_some_and(|at| at <= now_ms) {
            return Err(CredentialRefusal::Expired);
        }
        if !self.source_ranges.is_empty()
            && source.is_some_and(|source| !self.source_ranges.iter().any(|range| range.contains(source)))
        {
            return Err(CredentialRefusal::Source);
        }
        if !self.connectors.is_empty()
            && connector.is_some_and(|connector| !self.connectors.iter().any(|name| name == connector))
        {
            return Err(CredentialRefusal::Connector);
        }
        Ok(())
    }

    /// Whether it stands for the members of a group, and is no user name itself.
    #[must_use]
    pub fn is_group(&self) -> bool {
        !self.directory.is_empty()
    }

    /// The senders that a member of its group may use.
    #[must_use]
    pub fn senders_of(&self, account: &Account) -> SenderRule {
        let own = account.addresses.iter().filter(|_| self.own_addresses).cloned().map(SenderPattern::Address);
        SenderRule(own.chain(self.senders.0.iter().cloned()).collect())
    }

    /// Whether it may send from `path`.
    #[must_use]
    pub fn may_send_as(&self, path: &ReversePath) -> bool {
        self.senders.allows(path)
    }

    /// Whether this certificate logs in as this user.
    #[must_use]
    pub fn knows(&self, certificate: &ClientCertificate) -> bool {
        self.certificates.iter().any(|pattern| pattern.matches(certificate))
    }

    /// Like [`Self::facts_ok`], and also checks that the password or certificate of the session is still valid.
    ///
    /// # Errors
    /// Why not.
    pub fn session_ok(
        &self,
        proof: Proof<'_>,
        source: IpAddr,
        connector: &str,
        now_ms: i64,
    ) -> Result<(), CredentialRefusal> {
        match proof {
            Proof::Password(secret) if !self.is_secret_live(secret, now_ms) => Err(CredentialRefusal::Secret),
            Proof::Certificate(shown) if !self.knows(shown) => Err(CredentialRefusal::Certificate),
            _ => self.facts_ok(source, connector, now_ms),
        }
    }

    /// The facts for the relay decision, for a session that logged in with `proof`.
    #[must_use]
    pub fn facts(&self, proof: Proof<'_>, source: IpAddr, connector: &str, now_ms: i64) -> CredentialFacts<'_> {
        CredentialFacts {
            user: &self.user,
            senders: &self.senders,
            usable: self.session_ok(proof, source, connector, now_ms).is_ok(),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    fn credential() -> Credential {
        let mut credential = Credential::new(" Scanner@Corp.Example ");
        let phc = hash(b"correct horse", &[7; 16]).unwrap();
        credential.set_secret(NewSecret { phc, scram: None, created_at_ms: 5 });
        credential
    }

    #[test]
    fn a_credential_is_kept_in_lower_case_and_passes() {
        let credential = credential();
        assert_eq!(credential.user, "scanner@corp.example");
        credential.check().unwrap();
        let read: Credential = serde_json::from_str(&serde_json::to_string(&credential).unwrap()).unwrap();
        assert_eq!(read, credential);
    }

    #[test]
    fn what_cannot_be_a_credential_is_refused() {
        let refused = |change: fn(&mut Credential)| {
            let mut changed = credential();
            change(&mut changed);
            changed.check().unwrap_err()
        };
        for user in ["", "A", "a\0b", "a b", &"x".repeat(255)] {
            let changed = Credential { user: user.to_owned(), ..credential() };
            assert_eq!(changed.check(), Err(CredentialError::User), "{user:?}");
        }
        assert_eq!(refused(|c| c.verifiers.clear()), CredentialError::Verifiers);
        assert_eq!(refused(|c| c.verifiers.push(c.verifiers[0].clone())), CredentialError::Verifiers);
        assert_eq!(refused(|c| c.verifiers[0].phc.0 = "secret".into()), CredentialError::Phc);
        let costly = |c: &mut Credential| {
            let mut keys = ScramKeys::derive(b"pw", &[1; 16]).unwrap();
            keys.iterations = u32::MAX;
            c.verifiers[0].scram = Some(keys);
        };
        assert_eq!(refused(costly), CredentialError::Scram);
        assert_eq!(refused(|c| c.note = "a\r\nb".into()), CredentialError::Control("note"));
        assert_eq!(
            refused(|c| c.owner = "x".repeat(1025)).to_string(),
            "owner must have at most 1024 characters, not 1025"
        );
    }

    #[test]
    fn disabled_expired_or_misplaced_is_refused() {
        let mut credential = credential();
        assert_eq!(credential.facts_ok(ip("192.0.2.1"), "submission", 99), Ok(()));
        credential.source_ranges = vec!["10.0.0.0/24".parse().unwrap()];
        credential.connectors = vec!["submission".into()];
        credential.expires_at_ms = Some(100);
        assert_eq!(credential.facts_ok(ip("::ffff:10.0.0.7"), "submission", 99), Ok(()));
        assert_eq!(credential.facts_ok(ip("10.0.1.7"), "submission", 99), Err(CredentialRefusal::Source));
        assert_eq!(credential.facts_ok(ip("10.0.0.7"), "default", 99), Err(CredentialRefusal::Connector));
        assert_eq!(credential.facts_ok(ip("10.0.0.7"), "submission", 100), Err(CredentialRefusal::Expired));
        credential.enabled = false;
        assert_eq!(credential.facts_ok(ip("10.0.0.7"), "submission", 99), Err(CredentialRefusal::Disabled));
        assert!(!credential.facts(Proof::Assumed, ip("10.0.0.7"), "submission", 99).usable);
    }

    #[test]
    fn a_session_whose_password_was_replaced_is_refused() {
        let mut credential = credential();
        let (source, secret) = (ip("10.0.0.7"), credential.verifiers[0].secret_id());
        let with_password = Proof::Password(secret);
        assert_eq!(credential.session_ok(with_password, source, "submission", 99), Ok(()));
        credential.set_secret(NewSecret { phc: hash(b"b", &[7; 16]).unwrap(), scram: None, created_at_ms: 6 });
        let refused = credential.session_ok(with_password, source, "submission", 99);
        assert_eq!(refused, Err(CredentialRefusal::Secret));
        let shown = ClientCertificate { fingerprint: [7; 32], ..ClientCertificate::default() };
        let by_certificate =
            |credential: &Credential| credential.session_ok(Proof::Certificate(&shown), source, "submission", 99);
        assert_eq!(by_certificate(&credential), Err(CredentialRefusal::Certificate));
        credential.certificates = vec![CertificatePattern::Fingerprint([7; 32])];
        assert_eq!(by_certificate(&credential), Ok(()));
    }
}
