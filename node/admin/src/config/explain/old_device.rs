//! `explain ip` for a device that insists on old TLS, or on a login that cannot be checked. The commands give the
//! exception to that device alone, with the rights that it has.

use std::net::{IpAddr, SocketAddr};

use posthouse_policy::address::RuleKey;
use posthouse_policy::advice::{CommandLine, Remedy, command};
use posthouse_policy::connector::{
    AuthMechanism, Exception, Explanation, Match, Principal, ReceiveConnector, RemoteIpRange, Right, SMTP_PORT, Step,
    StepKind, effective_rights,
};
use posthouse_policy::state::{ClusterState, StateView};
use posthouse_proto::v1;
use posthouse_runtime::clock::{now_ms, rfc3339};
use posthouse_smtp::mail::reply;

/// What stands for the reply, which the device never gets.
const NO_HANDSHAKE: &str = "the TLS handshake fails";
/// Characters of a connector's name that the name of its copy keeps.
const NAME_CHARS_KEPT: usize = 32;

/// The device of a request.
pub(super) struct OldDevice<'a> {
    pub(super) view: &'a StateView,
    pub(super) request: &'a v1::ExplainIpRequest,
    pub(super) local: SocketAddr,
    pub(super) source: IpAddr,
}

impl OldDevice<'_> {
    /// Refuses the session at the first exception that its connector lacks. Returns the words for a refusal that has no
    /// reply.
    pub(super) fn refuse(&self, answer: &mut Explanation) -> Option<String> {
        let winner = answer.winner.clone()?;
        let at = answer.steps.iter().position(|step| step.kind == StepKind::StartTls && step.accepted)?;
        let lacks_old_tls = self.request.old_tls && (winner.expired || !winner.connector.old_tls);
        let lacks_login = self.request.unchecked_login && !winner.connector.grants(Exception::UncheckedLogin);
        let (kind, kept, why) = match (lacks_old_tls, lacks_login) {
            (true, _) => (StepKind::StartTls, at, "the client has only old TLS, which its connector does not accept"),
            (false, true) => (StepKind::Auth, at + 1, "the client insists on a login that cannot be checked"),
            (false, false) => {
                if self.request.unchecked_login {
                    let detail = "not checked; the client has the rights of its address".to_owned();
                    answer.steps.insert(at + 1, Step { kind: StepKind::Auth, accepted: true, detail });
                }
                return None;
            }
        };

        answer.steps.truncate(kept);
        answer.steps.push(Step { kind, accepted: false, detail: why.to_owned() });
        answer.accepted = false;
        answer.reply = reply::unrecognized_authentication_type();
        why.clone_into(&mut answer.why);
        answer.fixes = self.remedies(&winner);
        lacks_old_tls.then(|| NO_HANDSHAKE.to_owned())
    }

    fn needs(&self) -> impl Iterator<Item = Exception> {
        Exception::ALL.into_iter().filter(|exception| match exception {
            Exception::OldTls => self.request.old_tls,
            Exception::UncheckedLogin => self.request.unchecked_login,
        })
    }

    /// The commands, in the order in which they are run.
    fn remedies(&self, winner: &Match) -> Vec<Remedy> {
        let source = self.source;
        if winner.expired {
            let renew = command!("posthousectl allowlist add", winner.connector.name, winner.range, "--expires 90d");
            return vec![Remedy::run(format!("its range has expired; if {source} should still be allowed"), renew)];
        }
        if !self.request.unchecked_login || may_submit(winner) {
            return self.on_its_port(winner);
        }
        let on_port_25 = self.view.table.find(SocketAddr::new(self.local.ip(), SMTP_PORT), source, now_ms());
        match on_port_25.filter(|found| may_submit(found) && !found.range.is_all()) {
            Some(model) => self.in_copy(&model, Some(self.local.port())),
            None => vec![Remedy::words(format!(
                "an unchecked login gives no right: first list {source} in a connector for clients without a login"
            ))],
        }
    }

    /// For a device whose connector lacks only the exception.
    fn on_its_port(&self, winner: &Match) -> Vec<Remedy> {
        let name = &winner.connector.name;
        if winner.range != RemoteIpRange::single(self.source) {
            return self.in_copy(winner, None);
        }
        if self.view.state.ranges_of(name).count() == 1 {
            let set = self.with_flags(command!("posthousectl connector set", name), &winner.connector);
            return vec![Remedy::run(self.purpose(&winner.connector), set)];
        }
        let remove = command!("posthousectl allowlist remove", name, self.source);
        let first = Remedy::run("first, because two connectors on a port cannot have the same range", remove);
        [vec![first], self.in_copy(winner, None)].concat()
    }

    /// Lists the device in a copy of the connector of `model`, on its ports or on another `port`.
    fn in_copy(&self, model: &Match, port: Option<u16>) -> Vec<Remedy> {
        let (source, state, connector) = (self.source, &self.view.state, &*model.connector);
        let name = self.name_of_copy(connector, port);
        let add = command!("posthousectl allowlist add", name, source);
        let entry = state.allowlist.get(&connector.name).and_then(|entries| entries.get(&model.range));
        let expires = entry.and_then(|entry| entry.value.expires_at_ms).map(rfc3339);
        if state.connectors.contains_key(&name) {
            return vec![Remedy::run(self.purpose(connector), add.option("--expires", expires))];
        }

        let create = command!("posthousectl connector create", name, "--like", connector.name, "--from", source);
        let mut remedies =
            vec![Remedy::run(self.purpose(connector), self.with_flags(create.option("--bind", port), connector))];
        if expires.is_some() {
            remedies.push(Remedy::run("then, so that its rights end as before", add.option("--expires", expires)));
        }
        if is_named_by_others(state, &connector.name) {
            remedies.push(Remedy::words(format!(
                "routes, logins, aliases or rewrites name connector {}: add {name} where they are for this device too",
                connector.name
            )));
        }
        remedies
    }

    /// The name of a copy that exists and gives what `model` gives, or else a free name.
    fn name_of_copy(&self, model: &ReceiveConnector, port: Option<u16>) -> String {
        let mut name: String = model.name.chars().take(NAME_CHARS_KEPT).collect();
        for exception in self.needs().filter(|exception| !model.grants(*exception)) {
            name.push_str(if exception == Exception::OldTls { "-old-tls" } else { "-unchecked" });
        }
        name.extend(port.map(|port| format!("-{port}")));

        let is_alike = |copy: &ReceiveConnector| {
            copy.enabled
                && self.needs().all(|exception| copy.grants(exception))
                && self.view.table.ranges_apply(copy, self.local, self.source)
                && effective_rights(copy, Principal::Anonymous) == effective_rights(model, Principal::Anonymous)
                && copy.senders == model.senders
                && copy.allowed_recipient_domains == model.allowed_recipient_domains
                && copy.denied_recipient_domains == model.denied_recipient_domains
        };
        let mut names = std::iter::once(name.clone()).chain((2..).map(|number| format!("{name}-{number}")));
        let fits = |name: &String| self.view.state.connectors.get(name).is_none_or(|found| is_alike(&found.value));
        names.find(fits).unwrap_or_default()
    }

    /// `command` with the flags that turn `connector` into what the device needs.
    fn with_flags(&self, command: CommandLine, connector: &ReceiveConnector) -> CommandLine {
        let missing = self.needs().filter(|exception| !connector.grants(*exception));
        let mut command = missing.fold(command, |command, exception| command.words(exception.flags()));
        if (self.request.tls || self.request.old_tls) && !connector.offers_tls() {
            command = command.words("--tls opportunistic");
        }
        // `--auth unchecked` removes them too.
        if !self.request.unchecked_login && connector.offers_client_certificate(true) {
            let rest = connector.auth_mechanism.iter().filter(|known| **known != AuthMechanism::ClientCertificate);
            command = command.option("--auth-mechanism", [Vec::from_iter(rest.map(|known| known.as_str())).join(",")]);
        }
        command
    }

    fn purpose(&self, connector: &ReceiveConnector) -> String {
        let what = match (self.request.old_tls, self.request.unchecked_login) {
            (true, true) => "old TLS and any login",
            (true, false) => "old TLS",
            (false, _) => "any login",
        };
        let source = self.source;
        if self.request.unchecked_login && !connector.relays_anonymously() {
            return format!("to accept {what} from {source}, which then cannot relay, whatever its login");
        }
        format!("to accept {what} from {source}, with the rights that it has")
    }
}

/// Whether the address may send without a login.
fn may_submit(found: &Match) -> bool {
    !found.expired && effective_rights(&found.connector, Principal::Anonymous).contains(Right::Submit)
}

/// Whether other objects are limited to this connector. They do not apply to a copy of it.
fn is_named_by_others(state: &ClusterState, connector: &str) -> bool {
    let names = |list: &[String]| list.iter().any(|name| name == connector);
    let mut rules = state.aliases.keys().chain(state.rewrites.keys());
    state.routes.values().any(|found| names(&found.value.connectors))
        || state.credentials.values().any(|found| names(&found.value.connectors))
        || rules.any(|key| RuleKey::connector_of(key) == Some(connector))
}
