//! The texts of the audit log that code reads again. Only [`AuditEvent`] writes and parses them.
//!
//! The audit log is part of the state and its digest, and nodes of all versions must write the same bytes. So no
//! wording here can change. A better wording belongs in [`AuditRecord::shown`].

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;

use serde_json::{Map, Value};

use super::{AuditRecord, ObjectKey, ObjectKind};
use crate::credential::Credential;
use crate::route::QueueRule;

const OF_LOGIN: &str = " of credential ";

/// What a change did.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AuditEvent {
    /// `cluster init`.
    CreatedCluster { cluster: String, node: String },
    /// The end of a rotation of the CA.
    DroppedCa,
    /// The authorities of client certificates were cleared or replaced.
    ClientAuthorities { is_cleared: bool },
    /// The daily backup has got a passphrase, or was ended.
    DailyBackup { is_on: bool },
    /// Virtual IPs were taken up or down. With neither, the cluster has only taken over the list of its machines.
    VirtualIps { added: Vec<IpAddr>, removed: Vec<IpAddr> },
    /// A change of one object.
    Object { verb: AuditVerb, kind: ObjectKind, name: String },
    /// Changes of several connectors in one revision.
    Connectors { counts: BTreeMap<AuditVerb, usize>, first: String },
    /// `user invite`.
    Invited { user: String },
    /// A person has used an invitation.
    SetPassword { user: String },
    /// `credential create --from-file`.
    CreatedCredentials { count: usize, first: String },
    /// A change of an administrator, such as a new certificate.
    ChangedUser { name: String, role: String },
    /// `node remove`.
    RemovedNode { name: String, id: u64 },
    /// The label with which a drained node moves its queue was set or removed.
    MovesQueue { node: String, is_on: bool },
    /// A queue rule was made or ended. `rule` has the words of version 0.1.0.
    QueueRule { is_made: bool, id: u64, rule: String },
}

/// What was done to an object. In the order in which [`AuditEvent::Connectors`] counts them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum AuditVerb {
    AddedRanges,
    Changed,
    Created,
    Deleted,
    RemovedRanges,
    /// Created or changed.
    Stored,
}

impl AuditEvent {
    pub(super) fn object(verb: AuditVerb, key: &ObjectKey) -> Self {
        Self::Object { verb, kind: key.kind(), name: key.name() }
    }

    pub(super) fn queue_rule(is_made: bool, rule: &QueueRule) -> Self {
        Self::QueueRule { is_made, id: rule.id, rule: rule.to_string().replacen(" message", " letter", 1) }
    }

    /// The text for a change of a login, whose past the history does not keep. It is read back as [`Self::Object`].
    pub(super) fn of_changed_login(before: &Credential, after: &Credential) -> String {
        let beyond = |one: &Credential, other: &Credential| {
            one.verifiers.iter().filter(|own| other.verifiers.iter().all(|known| known.id != own.id)).count()
        };
        let [old, new] = [before, after].map(|login| serde_json::to_value(login).unwrap_or_default());
        let stored = [&old, &new].into_iter().filter_map(Value::as_object).flat_map(Map::keys);
        let changed: BTreeSet<&String> = stored.filter(|name| old[name] != new[name]).collect();
        let words = changed.into_iter().map(|name| match name.as_str() {
            "verifiers" => format!("passwords ({} new, {} ended)", beyond(after, before), beyond(before, after)),
            "expires_at_ms" => "end".to_owned(),
            "enabled" => format!("state ({})", if after.enabled { "enabled" } else { "disabled" }),
            name => name.replace('_', " "),
        });
        format!("changed the {}{OF_LOGIN}{}", Vec::from_iter(words).join(", "), after.user)
    }

    /// Reads a stored text. `None` for the texts of other changes, which only people read.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let switched =
            [true, false].map(|is_on| [Self::ClientAuthorities { is_cleared: is_on }, Self::DailyBackup { is_on }]);
        let mut fixed = [Self::DroppedCa].into_iter().chain(switched.into_iter().flatten());
        if let Some(event) = fixed.find(|event| event.to_string() == text) {
            return Some(event);
        }
        if let Some(rest) = text.strip_prefix("changed the virtual IPs") {
            let signed = |sign| rest.split(' ').filter_map(|word| word.strip_prefix(sign)?.parse().ok()).collect();
            return Some(Self::VirtualIps { added: signed('+'), removed: signed('-') });
        }
        if let Some((_, user)) = text.strip_prefix("changed the ").and_then(|rest| rest.split_once(OF_LOGIN)) {
            return Some(Self::Object {
                verb: AuditVerb::Changed,
                kind: ObjectKind::Credential,
                name: user.to_owned(),
            });
        }
        if let Some(rest) = text.strip_prefix("created cluster ") {
            let (cluster, node) = rest.rsplit_once(" on ")?;
            return Some(Self::CreatedCluster { cluster: cluster.to_owned(), node: node.to_owned() });
        }
        if let Some((node, _)) = text.strip_prefix("node ").and_then(|rest| rest.split_once(' ')) {
            let both = [true, false].map(|is_on| Self::MovesQueue { node: node.to_owned(), is_on });
            return both.into_iter().find(|event| event.to_string() == text);
        }
        if let Some(user) = text.strip_prefix("invited user ") {
            return Some(Self::Invited { user: user.to_owned() });
        }
        if let Some(user) = text.strip_prefix("set the password of user ") {
            return Some(Self::SetPassword { user: user.to_owned() });
        }
        if let Some((count, rest)) = text.strip_prefix("created ").and_then(|rest| rest.split_once(" credentials, "))
            && let Ok(count) = count.parse()
        {
            return Some(Self::CreatedCredentials { count, first: rest.strip_suffix(" first")?.to_owned() });
        }
        if let Some(rest) = text.strip_prefix("changed user ") {
            let (name, role) = rest.split_once(')')?.0.split_once(" (")?;
            return Some(Self::ChangedUser { name: name.to_owned(), role: role.to_owned() });
        }
        if let Some(rest) = text.strip_prefix("removed node ") {
            let rest = rest.split_once("; ended the context of ").map_or(rest, |(node, _)| node);
            let (name, id) = rest.strip_suffix(')')?.rsplit_once(" (")?;
            return Some(Self::RemovedNode { name: name.to_owned(), id: id.parse().ok()? });
        }
        if let Some((verb @ ("made" | "ended"), rest)) = text.split_once(" queue rule ") {
            let (id, rule) = rest.split_once(": ")?;
            return Some(Self::QueueRule { is_made: verb == "made", id: id.parse().ok()?, rule: rule.to_owned() });
        }
        let (verb, rest) = AuditVerb::split(text)?;
        let object = ObjectKind::ALL.iter().find_map(|kind| {
            let name = rest.strip_prefix(noun(*kind))?.strip_prefix(' ')?;
            Some(Self::Object { verb, kind: *kind, name: name.to_owned() })
        });
        object.or_else(|| {
            let (counts, first) = text.strip_suffix(" first")?.split_once(" connectors, ")?;
            let count = |part| AuditVerb::split(part).and_then(|(verb, count)| Some((verb, count.parse().ok()?)));
            Some(Self::Connectors {
                counts: counts.split(" and ").map(count).collect::<Option<_>>()?,
                first: first.to_owned(),
            })
        })
    }

    /// Whether the change touches objects of the history, and its essence is not in them. Undoing a rotation of the CA
    /// would only put secrets back under the old data key.
    pub(super) fn is_final(&self) -> bool {
        matches!(
            self,
            Self::CreatedCluster { .. }
                | Self::DroppedCa
                | Self::ClientAuthorities { .. }
                | Self::VirtualIps { .. }
                | Self::DailyBackup { .. }
        )
    }

    /// Whether settings of an existing object were set.
    #[must_use]
    pub fn sets_settings(&self) -> bool {
        match self {
            Self::Object { verb, .. } => *verb == AuditVerb::Changed,
            Self::Connectors { counts, .. } => counts.contains_key(&AuditVerb::Changed),
            _ => false,
        }
    }
}

/// The stored text.
impl fmt::Display for AuditEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::CreatedCluster { cluster, node } => write!(f, "created cluster {cluster} on {node}"),
            Self::DroppedCa => f.write_str("dropped the old CA, and sealed all secrets with a new data key"),
            Self::ClientAuthorities { is_cleared } => {
                write!(f, "{} the authorities of client certificates", if *is_cleared { "cleared" } else { "replaced" })
            }
            Self::DailyBackup { is_on: true } => f.write_str("gave the daily backup a passphrase"),
            Self::DailyBackup { is_on: false } => f.write_str("ended the daily backup"),
            Self::VirtualIps { added, removed } => {
                f.write_str("changed the virtual IPs")?;
                added.iter().try_for_each(|address| write!(f, " +{address}"))?;
                removed.iter().try_for_each(|address| write!(f, " -{address}"))
            }
            Self::Object { verb, kind, name } => write!(f, "{} {} {name}", verb.words(), noun(*kind)),
            Self::Connectors { counts, first } => {
                let counts: Vec<String> =
                    counts.iter().map(|(verb, count)| format!("{} {count}", verb.words())).collect();
                write!(f, "{} connectors, {first} first", counts.join(" and "))
            }
            Self::MovesQueue { node, is_on: true } => write!(f, "node {node} has label move-queue=yes"),
            Self::MovesQueue { node, is_on: false } => write!(f, "node {node} has no label move-queue"),
            Self::Invited { user } => write!(f, "invited user {user}"),
            Self::SetPassword { user } => write!(f, "set the password of user {user}"),
            Self::CreatedCredentials { count, first } => write!(f, "created {count} credentials, {first} first"),
            Self::ChangedUser { name, role } => write!(f, "changed user {name} ({role})"),
            Self::RemovedNode { name, id } => write!(f, "removed node {name} ({id})"),
            Self::QueueRule { is_made, id, rule } => {
                write!(f, "{} queue rule {id}: {rule}", if *is_made { "made" } else { "ended" })
            }
        }
    }
}

fn noun(kind: ObjectKind) -> &'static str {
    if kind == ObjectKind::Domain { "accepted domain" } else { kind.word() }
}

impl AuditVerb {
    const ALL: [Self; 6] =
        [Self::AddedRanges, Self::Changed, Self::Created, Self::Deleted, Self::RemovedRanges, Self::Stored];

    pub(super) fn of_put(create: bool) -> Self {
        if create { Self::Created } else { Self::Changed }
    }

    fn words(self) -> &'static str {
        match self {
            Self::AddedRanges => "added ranges to",
            Self::Changed => "changed",
            Self::Created => "created",
            Self::Deleted => "deleted",
            Self::RemovedRanges => "removed ranges from",
            Self::Stored => "stored",
        }
    }

    /// The verb with which `text` begins, and the rest.
    fn split(text: &str) -> Option<(Self, &str)> {
        Self::ALL.into_iter().find_map(|verb| Some((verb, text.strip_prefix(verb.words())?.strip_prefix(' ')?)))
    }
}

impl AuditRecord {
    /// What the change did, if code may need to know that.
    #[must_use]
    pub fn event(&self) -> Option<AuditEvent> {
        AuditEvent::parse(&self.what)
    }

    /// The person or token that it has changed.
    #[must_use]
    pub fn user(&self) -> Option<&str> {
        let verbs = ["added", "changed", "disabled", "enabled", "removed", "invited", "set the password of"];
        let rest = verbs.iter().find_map(|verb| self.what.strip_prefix(verb)?.strip_prefix(" user "))?;
        rest.split([' ', ',']).next()
    }

    /// Whether it is the first of the two changes of a drain or a resume.
    #[must_use]
    pub fn is_part_of_drain(&self) -> bool {
        matches!(self.event(), Some(AuditEvent::MovesQueue { .. }))
    }

    /// The text in today's words.
    #[must_use]
    pub fn shown(&self) -> String {
        match self.event() {
            Some(AuditEvent::QueueRule { .. }) => self.what.replacen(" letter", " message", 1),
            _ => self.what.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::Change;
    use crate::state::tests::{cluster, put, run};

    fn object(verb: AuditVerb, kind: ObjectKind, name: &str) -> AuditEvent {
        AuditEvent::Object { verb, kind, name: name.to_owned() }
    }

    fn connectors(counts: &[(AuditVerb, usize)], first: &str) -> AuditEvent {
        AuditEvent::Connectors { counts: counts.iter().copied().collect(), first: first.to_owned() }
    }

    #[test]
    fn released_wordings_are_written_and_read() {
        use AuditVerb::{AddedRanges, Changed, Created, Deleted, RemovedRanges, Stored};
        let rule = |is_made, rule: &str| AuditEvent::QueueRule { is_made, id: 36, rule: rule.to_owned() };
        for (text, event) in [
            ("created cluster a on n1", AuditEvent::CreatedCluster { cluster: "a".to_owned(), node: "n1".to_owned() }),
            ("dropped the old CA, and sealed all secrets with a new data key", AuditEvent::DroppedCa),
            ("cleared the authorities of client certificates", AuditEvent::ClientAuthorities { is_cleared: true }),
            ("replaced the authorities of client certificates", AuditEvent::ClientAuthorities { is_cleared: false }),
            ("changed connector erp", object(Changed, ObjectKind::Connector, "erp")),
            ("deleted accepted domain a.example", object(Deleted, ObjectKind::Domain, "a.example")),
            ("deleted route default", object(Deleted, ObjectKind::Route, "default")),
            ("created credential erp", object(Created, ObjectKind::Credential, "erp")),
            ("stored certificate corp", object(Stored, ObjectKind::Certificate, "corp")),
            ("deleted alert ops", object(Deleted, ObjectKind::Alert, "ops")),
            ("changed directory corp", object(Changed, ObjectKind::Directory, "corp")),
            (
                "added ranges to 1 and changed 2 and created 3 and deleted 4 and removed ranges from 5 connectors, erp first",
                connectors(&[(RemovedRanges, 5), (Deleted, 4), (Created, 3), (Changed, 2), (AddedRanges, 1)], "erp"),
            ),
            ("created 3 credentials, erp first", AuditEvent::CreatedCredentials { count: 3, first: "erp".to_owned() }),
            ("set the password of user anna", AuditEvent::SetPassword { user: "anna".to_owned() }),
            ("removed node n2 (2)", AuditEvent::RemovedNode { name: "n2".to_owned(), id: 2 }),
            (
                "changed user anna (operator)",
                AuditEvent::ChangedUser { name: "anna".to_owned(), role: "operator".to_owned() },
            ),
            ("made queue rule 36: hold letters from a@b.example", rule(true, "hold letters from a@b.example")),
            ("ended queue rule 36: hold every letter", rule(false, "hold every letter")),
        ] {
            assert_eq!(event.to_string(), text);
            assert_eq!(AuditEvent::parse(text), Some(event));
        }
    }

    #[test]
    fn texts_of_other_changes_are_no_event() {
        for text in [
            "",
            "undid revision 7: deleted credential erp",
            "removed 10.0.0.1 from connector erp",
            "created join token 434312f1ce0e for a voter",
            "changed the DKIM keys of corp.example: ph20261226 signs",
            "added user anna (operator)",
        ] {
            assert_eq!(AuditEvent::parse(text), None, "{text}");
        }
    }

    #[test]
    fn names_never_change_the_event() {
        for name in ["a b", "x connectors, y first", "a on b", "n (2)", " queue rule 1: x", "created cluster a on b"] {
            let objects = AuditVerb::ALL
                .into_iter()
                .flat_map(|verb| ObjectKind::ALL.iter().map(move |kind| object(verb, *kind, name)));
            for event in objects.chain([
                connectors(&[(AuditVerb::Changed, 2), (AuditVerb::Deleted, 1)], name),
                AuditEvent::CreatedCluster { cluster: name.to_owned(), node: "n1".to_owned() },
                AuditEvent::RemovedNode { name: name.to_owned(), id: 7 },
                AuditEvent::QueueRule { is_made: true, id: 7, rule: name.to_owned() },
            ]) {
                assert_eq!(AuditEvent::parse(&event.to_string()), Some(event));
            }
        }
    }

    #[test]
    fn decisions_follow_from_what_apply_writes() {
        let mut state = cluster(2);
        run(&mut state, 10, put("a", true, &["10.0.0.1"]));
        run(&mut state, 11, put("a", false, &["10.0.0.2"]));
        run(&mut state, 12, Change::PutClientAuthorities { pem: "pem".to_owned() });
        run(&mut state, 13, Change::RemoveMember { name: "n2".to_owned() });
        let event = |revision: u64| state.audit[&revision].event().unwrap();
        assert_eq!([10, 11].map(|revision| event(revision).sets_settings()), [false, true]);
        assert_eq!([1, 11, 12].map(|revision| state.undoable(revision).is_some()), [false, true, false]);
        assert_eq!(event(13), AuditEvent::RemovedNode { name: "n2".to_owned(), id: 2 });
    }
}
