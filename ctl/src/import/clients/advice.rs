//! Turns the fixes that `explain` gives for one message into commands for many clients, which work one after another:
//! none has a placeholder, creates what another has created, or takes back what another has allowed.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use posthouse_client::advice::command_of;
use posthouse_policy::advice::{CommandLine, command};
use posthouse_policy::connector::{SenderPattern, StepKind};
use posthouse_proto::v1::{Connector, ExplainIpReply, ExplainIpRequest};
use posthouse_proto::words::{Decision, RelayScope};
use serde::{Serialize, Serializer};

use super::inventory::Scope;
use crate::error::Failure;

const SENDER: &str = "--sender";
const SIZE: &str = "--max-message-size";
/// The connector that is proposed if the cluster has no relay connector, or several.
const NEW_CONNECTOR: &str = "old-clients";

/// A step that helps a refused client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Advice {
    pub(super) text: String,
    /// `None` if the step is not one of `posthousectl`.
    #[serde(serialize_with = "printed")]
    pub(super) command: Option<CommandLine>,
}

impl Advice {
    pub(super) fn words(text: impl Into<String>) -> Self {
        Self { text: text.into(), command: None }
    }

    fn command(text: impl Into<String>, command: CommandLine) -> Self {
        Self { text: text.into(), command: Some(command) }
    }

    /// The arguments after the program's name.
    fn arguments(&self) -> Vec<&str> {
        self.command.iter().flat_map(|command| command.arguments().into_iter().skip(1)).collect()
    }
}

#[allow(clippy::ref_option, reason = "serde passes a reference to the field")]
fn printed<S: Serializer>(command: &Option<CommandLine>, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(&command.clone().unwrap_or_default())
}

pub(super) struct Adviser {
    connectors: Vec<Connector>,
    /// The connector for clients that are to relay.
    relay: String,
    /// The administrator has named it.
    is_chosen: bool,
    /// The address with which a command creates it; `None` if it exists, or until then.
    first_address: Option<IpAddr>,
}

/// A message that the cluster would refuse.
pub(super) struct Refused<'a> {
    pub(super) address: IpAddr,
    pub(super) is_shared: bool,
    pub(super) request: &'a ExplainIpRequest,
    pub(super) reply: &'a ExplainIpReply,
}

impl Adviser {
    pub(super) fn try_new(connectors: Vec<Connector>, chosen: Option<String>) -> Result<Self, Failure> {
        let is_unfit = |name: &str| {
            connectors.iter().any(|found| {
                found.name == name && (found.relay() != RelayScope::External || found.enabled == Some(false))
            })
        };
        if let Some(name) = chosen.as_deref().filter(|name| is_unfit(name)) {
            let fix = "name a connector with RELAY external in posthousectl connector list, or a new name";
            return Err(Failure::usage(
                format!("connector \"{name}\" does not relay"),
                "clients would still be refused there",
                fix,
            ));
        }
        let mut names =
            std::iter::once(NEW_CONNECTOR.to_owned()).chain((2..).map(|number| format!("{NEW_CONNECTOR}-{number}")));
        let (is_chosen, relay) =
            (chosen.is_some(), chosen.or_else(|| names.find(|name| !is_unfit(name))).unwrap_or_default());
        Ok(Self { connectors, relay, is_chosen, first_address: None })
    }

    pub(super) fn advise(&mut self, refused: &Refused<'_>, scope: &Scope) -> Vec<Advice> {
        if let Some(advice) = self.offer_logins(refused) {
            return vec![advice];
        }
        let remedies = refused.reply.remedies.iter();
        let fixes = remedies.map(|remedy| Advice { text: remedy.condition.clone(), command: command_of(remedy) });
        let (domains, others): (Vec<Advice>, Vec<Advice>) = fixes.partition(|fix| added_domain(fix).is_some());
        // `explain` names both ways, because it cannot know whose domain it is.
        if let Some(own) =
            domains.into_iter().find(|fix| added_domain(fix).is_some_and(|domain| scope.domains.contains(domain)))
        {
            return vec![Advice { text: "accept mail for your domain".to_owned(), ..own }];
        }
        let concrete = |fix: Advice| match fix.arguments()[..] {
            ["connector", "create", ..] | ["allowlist", "add", _, _] => self.let_relay(fix, refused, scope),
            ["credential", "set", ..] if !can_be_allowed(&refused.request.sender) => not_allowed(1),
            [.., "--tls-certificate-name", "NAME"] => {
                Advice::words(format!("give connector {} a certificate that the cluster has", refused.reply.connector))
            }
            _ => fix,
        };
        others.into_iter().map(concrete).collect()
    }

    /// For a login that the connector does not offer, `explain` only advises to change the device.
    fn offer_logins(&self, Refused { request, reply, .. }: &Refused<'_>) -> Option<Advice> {
        reply.steps.last().filter(|step| {
            StepKind::parse(&step.step) == Some(StepKind::Auth) && step.decision() == Decision::Reject
        })?;
        let connector = self.connectors.iter().find(|found| found.name == reply.connector)?;
        let mut mechanisms = connector.auth_mechanism.clone().unwrap_or_default().values;
        let set = command!("posthousectl connector set", connector.name);
        if !mechanisms.iter().any(|mechanism| mechanism == "basic_auth") {
            return Some(Advice::command(
                "offer logins to all clients of that connector",
                set.words("--auth optional"),
            ));
        }
        mechanisms.remove(mechanisms.iter().position(|name| name == "basic_auth_require_tls" && !request.tls)?);
        let text = "switch TLS on in the device, or let all clients of that connector send passwords in clear text";
        Some(Advice::command(text, set.option("--auth-mechanism", [mechanisms.join(",")])))
    }

    fn let_relay(&mut self, fix: Advice, refused: &Refused<'_>, scope: &Scope) -> Advice {
        let Refused { address, request, reply, .. } = refused;
        if refused.is_shared {
            return Advice::words(
                "do not list this address: every device behind it could relay. Let the balancer send PROXY headers, or the devices log in",
            );
        } else if !request.user.is_empty() {
            return Advice::words(format!("it needs a connector on port {} on which logins may relay", request.port));
        } else if scope.ranges.is_empty() && !is_private(*address) {
            return Advice::words(
                "this is a public address. If it delivers to a domain of yours, name that with --domain; if it is your device, name its network with --client-ip",
            );
        } else if reply.range == request.ip {
            return Advice::words(format!(
                "connector {} lists this address by itself: take it out there if it should relay",
                reply.connector
            ));
        }
        let port = if request.port == 25 { "" } else { ", set the device to port 25, and" };
        let text = format!("if {address} should relay{port}");
        if !self.is_chosen && matches!(fix.arguments()[..], ["allowlist", "add", name, _] if name != "CONNECTOR") {
            return Advice { text, ..fix };
        }
        let (name, exists) = (&self.relay, self.connectors.iter().any(|found| found.name == self.relay));
        if exists || self.first_address.get_or_insert(*address) != address {
            return Advice::command(text, command!("posthousectl allowlist add", name, address));
        }
        Advice::command(
            text,
            command!("posthousectl connector create", name, "--template anonymous-relay --from", address),
        )
    }
}

fn added_domain(fix: &Advice) -> Option<&str> {
    match fix.arguments()[..] {
        ["domain", "add", domain] => Some(domain),
        _ => None,
    }
}

fn is_private(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => address.is_private() || address.is_loopback() || address.is_link_local(),
        IpAddr::V6(address) => address.is_unique_local() || address.is_unicast_link_local(),
    }
}

/// For a login that the cluster does not have.
pub(super) fn create_login(login: &str, senders: &BTreeSet<String>) -> Vec<Advice> {
    let mut advice = own_password(login, senders);
    if login.contains(['\\', '@']) {
        advice.push(Advice::words(
            "or, for an account of Active Directory, let the cluster check its password there: directory add",
        ));
    }
    advice
}

/// A credential with the present password of a login.
pub(super) fn own_password(login: &str, senders: &BTreeSet<String>) -> Vec<Advice> {
    let mut advice = Vec::new();
    if login.starts_with('-') || login.chars().any(|c| c.is_whitespace() || c.is_control()) {
        advice.push(Advice::words("a credential cannot have this name: give the device another login"));
    } else {
        let file: String = login.to_lowercase().chars().map(|c| if c.is_alphanumeric() { c } else { '_' }).collect();
        let (allowed, others): (Vec<&str>, Vec<&str>) =
            senders.iter().map(String::as_str).partition(|sender| can_be_allowed(sender));
        advice.extend((!others.is_empty()).then(|| not_allowed(others.len())));
        let (text, senders) = match (allowed.is_empty(), others.is_empty()) {
            (true, true) => (", and replace '*' by its senders, which the logs do not show", vec!["*"]),
            (true, false) => return advice,
            (false, _) => ("", allowed),
        };
        let create = command!("posthousectl credential create", login, "--password-file", format!("{file}.password"));
        let text = format!("write its password into the file {file}.password{text}");
        advice.push(Advice::command(text, create.option(SENDER, senders)));
    }
    advice
}

/// Whether a printed command can allow this sender of a log, and no other sender with it.
fn can_be_allowed(sender: &str) -> bool {
    SenderPattern::is_one_address(sender) && command!("--sender", sender).gap().is_none()
}

fn not_allowed(senders: usize) -> Advice {
    let which = if senders == 1 { "1 sender is".to_owned() } else { format!("{senders} senders are") };
    Advice::words(format!(
        "{which} left out: empty, a pattern, or with characters that a shell could run. Give the client a plain address"
    ))
}

/// Makes one command of those that set the same list of senders or the same size, each of which would replace the
/// other.
pub(super) fn unite<'a>(all: impl Iterator<Item = &'a mut Advice>) {
    let mut groups: BTreeMap<(Vec<String>, &str), Vec<&mut Advice>> = BTreeMap::new();
    for advice in all {
        let split = |flag| Some((advice.command.as_ref()?.without(flag), flag));
        let found = [SENDER, SIZE].into_iter().filter_map(split).find(|((_, values), _)| !values.is_empty());
        if let Some(((rest, _), flag)) = found {
            // User names ignore case.
            let key = |word: &str| if flag == SENDER { word.to_lowercase() } else { word.to_owned() };
            groups.entry((rest.arguments().into_iter().map(key).collect(), flag)).or_default().push(advice);
        }
    }
    for ((_, flag), group) in groups {
        let parts: Vec<_> =
            group.iter().flat_map(|advice| &advice.command).map(|command| command.without(flag)).collect();
        let mut values: BTreeSet<&String> = parts.iter().flat_map(|(_, values)| values).collect();
        if flag == SIZE {
            values = values.into_iter().max_by_key(|size| size.parse::<u64>().ok()).into_iter().collect();
        } else if values.len() > 1 && group.iter().any(|advice| advice.arguments().get(1) == Some(&"create")) {
            // Another client has shown senders of this login.
            values.retain(|sender| *sender != "*");
        }
        let command = parts.first().map(|(rest, _)| rest.clone().option(flag, values));
        group.into_iter().for_each(|advice| advice.command.clone_from(&command));
    }
}
