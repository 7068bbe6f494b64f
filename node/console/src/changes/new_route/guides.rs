//! What to do at each provider. Each field stands beside the step that yields its value.

use maud::{Html, html};
use posthouse_policy::route::{PRESETS, PresetLogin};
use posthouse_proto::v1;

use super::wanted::chosen;
use crate::params::SecretField;
use crate::ui::forms::{Field, authorities_field, radio, tick};
use crate::ui::next_hop::{HOSTS_HINT, TLS};
use crate::ui::parts::script;
use crate::ui::text::text;
use crate::visit::Visit;

/// Provider, way, title, for whom it is, where it sends to, its volume, and what it needs.
#[rustfmt::skip]
const WAYS: [[&str; 7]; 5] = [
    ["microsoft", "mailbox", "Mailbox with OAuth2", "For most sites", "anyone", "10,000 recipients a day", "a licensed mailbox"],
    ["microsoft", "connector", "Connector", "For more mail, or many senders", "anyone", "as your tenant allows", "a public certificate or a fixed address"],
    ["microsoft", "hve", "High Volume Email", "For much mail to colleagues", "your own mailboxes only", "high, 10 MB a message, and billed by Microsoft", "an account with a billing policy"],
    ["google", "connector", "SMTP relay service", "The simplest", "anyone", "as your Workspace allows", "fixed public addresses"],
    ["google", "mailbox", "Gmail with OAuth2", "Without a fixed address", "anyone", "2,000 messages and 10,000 recipients a day", "a mailbox and a service account"],
];

/// The title of a step, what to do, and its fields.
type Step = (&'static str, &'static str, Html);

pub(super) struct Guide<'a> {
    pub(super) visit: &'a Visit,
    /// The first accepted domain.
    pub(super) domain: &'a str,
    pub(super) certificates: &'a [v1::Certificate],
    /// The number of the step that the test asks to repeat.
    pub(super) failed: Option<usize>,
}

impl Guide<'_> {
    /// The choice between the ways to a provider. The style sheet shows only the steps of the chosen way.
    pub(super) fn ways(&self) -> Html {
        let (provider, chosen) = chosen(self.visit);
        html! { @if !chosen.is_empty() { fieldset.options.ways {
            legend.unseen { "The way to the provider" }
            @for [_, way, title, whom, to, volume, needs] in WAYS.into_iter().filter(|[own, ..]| *own == provider) { label.option {
                span.choice { input type="radio" name="way" id=(way) value=(way) checked[way == chosen]; strong { (title) } }
                span.muted { (whom) }
                @for (name, value) in [("Sends to", to), ("Volume", volume), ("Needs", needs)] { span.pair { span.muted { (name) } span { (value) } } }
            } }
        } } }
    }

    pub(super) fn card(&self) -> Html {
        let (provider, chosen) = chosen(self.visit);
        let (title, role, ways) = match provider {
            "microsoft" => (
                "On Microsoft’s side",
                "You need the role Exchange Administrator",
                vec![("mailbox", self.mailbox()), ("connector", self.connector()), ("hve", self.high_volume())],
            ),
            "google" => (
                "On Google’s side",
                "You need the role of a super administrator",
                vec![("connector", self.google_relay()), ("mailbox", self.gmail())],
            ),
            "direct" => ("Delivery by MX records", "", vec![("", self.direct())]),
            _ => ("The smart host", "", vec![("", self.other())]),
        };
        html! { section.card {
            header { h2 { (title) } span.muted.small { (role) } }
            @for (way, steps) in ways { ol class={ "todos for-" (way) } { @for (number, (title, words, fields)) in (1..).zip(steps) { li {
                span.mark.bad[way == chosen && self.failed == Some(number)] { (number) }
                div { div { h3 { (title) } p.muted.small { (words) } } (fields) }
            } } } }
            footer { (self.endpoints(!chosen.is_empty())) }
        } }
    }

    /// For national clouds, and for firewalls that inspect TLS.
    fn endpoints(&self, has_preset: bool) -> Html {
        let is_set = |name| !self.visit.params.text(name).is_empty();
        html! { details open[is_set("tls_ca") || has_preset && ["hosts", "token_url", "scope"].into_iter().any(is_set)] {
            summary { @if has_preset { "Other endpoints" } @else { "Your own CA" } }
            div.form {
                @if has_preset {
                    (self.field("hosts", "Smart host", "HOST:PORT, such as smtp.office365.us:587 in a national cloud"))
                    (self.field("token_url", "Token endpoint", "empty: the provider’s usual address"))
                    (self.field("scope", "Scope of the token", ""))
                }
                (authorities_field(self.visit, ""))
            }
        } }
    }

    fn mailbox(&self) -> Vec<Step> {
        let [client, object, user] =
            [("client_id", "CLIENT_ID"), ("object_id", "OBJECT_ID"), ("user", "MAILBOX")].map(|(name, placeholder)| {
                Some(self.visit.params.text(&format!("mailbox.{name}")))
                    .filter(|value| is_inert(value))
                    .unwrap_or(placeholder)
            });
        let commands = format!(
            "Connect-ExchangeOnline\n\
             New-ServicePrincipal -AppId {client} `\n  -ObjectId {object} -DisplayName posthouse\n\
             New-ManagementScope -Name posthouse `\n  -RecipientRestrictionFilter \"EmailAddresses -eq '{user}'\"\n\
             New-ManagementRoleAssignment -Role 'Application SMTP.SendAsApp' `\n  -App {object} -CustomResourceScope posthouse\n\
             Set-CASMailbox -Identity {user} -SmtpClientAuthenticationDisabled $false"
        );
        vec![
            (
                "Choose the mailbox that sends",
                "It needs a licence with Exchange Online. Microsoft takes 30 messages a minute from it; more wait in the queue.",
                html! { div.fields { (self.tenant("mailbox")) (self.field("mailbox.user", "Mailbox", "")) } (self.rewrites("mailbox")) },
            ),
            self.application("mailbox"),
            (
                "Let it send as this mailbox, and nothing else",
                "Add no API permission in Entra. Test fills your values into these commands.",
                script("Exchange Online PowerShell", &commands),
            ),
        ]
    }

    fn application(&self, way: &str) -> Step {
        let ends = format!("{way}.ends");
        let fields = html! { div.fields {
            (self.field(&format!("{way}.client_id"), "Application (client) ID", ""))
            @if way == "mailbox" { (self.field("mailbox.object_id", "Object ID", "from Enterprise applications, not from App registrations")) }
            (self.secret(super::wanted::secret_of(way), "Client secret", "Its Value, not its Secret ID"))
            label { "The secret ends on" input type="date" name=(ends) value=(self.visit.params.text(&ends)); span.hint { "You are warned 30 days before" } }
        } };
        (
            "Register an application",
            "Entra admin centre › App registrations › New registration: name it posthouse. Then Certificates & secrets › New client secret.",
            fields,
        )
    }

    fn connector(&self) -> Vec<Step> {
        let imported = self.certificates.iter().filter(|certificate| !certificate.own_ca);
        let choices = html! { fieldset {
            legend.unseen { "How Microsoft recognises this cluster" }
            @for one in imported {
                (radio(self.visit, ["connector.certificate", &one.name, ""], text(&format!("By the certificate for {}", one.names.join(", "))), "It must be from a public authority."))
            }
            (radio(self.visit, ["connector.certificate", "", ""], "By the public IPv4 addresses of the nodes", ""))
        } };
        vec![
            (
                "Name your domain",
                "Microsoft’s host is taken from its MX record. If that names a spam filter, enter the host under Other endpoints.",
                html! { div.fields { (self.tenant("connector")) } },
            ),
            (
                "Choose how Microsoft recognises this cluster",
                "An imported certificate also lets non-delivery reports through.",
                choices,
            ),
            (
                "Add the connector",
                "Exchange admin centre › Mail flow › Connectors › Add a connector, from your organisation’s server to Microsoft 365.",
                Html::default(),
            ),
        ]
    }

    fn high_volume(&self) -> Vec<Step> {
        vec![
            (
                "Create the account",
                "In the Exchange admin centre, create a High Volume Email account and its billing policy.",
                html! { div.fields { (self.tenant("hve")) (self.field("hve.user", "Account", "")) } (self.rewrites("hve")) },
            ),
            self.application("hve"),
            (
                "Let it send",
                "API permissions › Office 365 Exchange Online › application permission Mail.Send, with admin consent.",
                Html::default(),
            ),
        ]
    }

    fn google_relay(&self) -> Vec<Step> {
        vec![
            (
                "Switch the service on",
                "Admin console › Apps › Google Workspace › Gmail › Routing › SMTP relay service. Allow the public IPv4 addresses of the nodes, and require TLS. Google may need a day.",
                Html::default(),
            ),
            (
                "Greet with a name in your domain",
                "Otherwise Google refuses non-delivery reports, or the connection.",
                self.greeting("connector.fqdn"),
            ),
        ]
    }

    fn gmail(&self) -> Vec<Step> {
        let key = Field {
            has_lines: true,
            ..Field::secret(SecretField::OfMailbox, "The key", "the whole text of the JSON file")
        };
        vec![
            (
                "Choose the mailbox that sends",
                "Gmail must be switched on for it.",
                html! { div.fields { (self.field("mailbox.user", "Mailbox", "")) } (self.rewrites("mailbox")) },
            ),
            (
                "Create a service account",
                "Cloud console › IAM & Admin › Service Accounts: create it without a role. Then Keys › Add key › JSON.",
                key.show(self.visit),
            ),
            (
                "Let it send",
                "Admin console › Security › API controls › Manage domain-wide delegation: add its Unique ID with this scope. It may then use every mailbox of the domain.",
                script("Scope", "https://mail.google.com/"),
            ),
        ]
    }

    fn other(&self) -> Vec<Step> {
        let services = PRESETS.iter().filter(|preset| preset.login == PresetLogin::Required && preset.oauth.is_none());
        let choices: Vec<_> =
            [("", "None")].into_iter().chain(services.map(|preset| (preset.name, preset.name))).collect();
        let server = html! { div.fields {
            (self.field("hosts", "Smart host", HOSTS_HINT))
            (self.encryption("verified"))
            (Field { choices: &choices, ..Field::new("preset", "Or a sending service", "it sets the host and the limits") }.show(self.visit))
            (self.field("region", "Region", "only for amazon-ses, such as eu-west-1"))
        } };
        vec![
            ("Name the server", "Each node must reach it.", server),
            (
                "Log in, if it asks for that",
                "Without a login, it must allow the addresses of the nodes.",
                html! { div.fields { (self.field("user", "User name", "")) (self.secret(SecretField::Password, "Password", "")) } },
            ),
        ]
    }

    fn direct(&self) -> Vec<Step> {
        vec![
            (
                "Open port 25 to the internet",
                "Each node connects to the mail servers of the recipients.",
                html! { div.fields { (self.encryption("opportunistic")) (self.field("try", "Domain for the test", "the test connects to its mail servers")) } },
            ),
            (
                "Publish who you are",
                "The public address of each node needs a PTR record with this name, and a place in the SPF record of your domain.",
                self.greeting("fqdn"),
            ),
        ]
    }

    fn field(&self, name: &str, label: &str, hint: &str) -> Html {
        Field::new(name, label, hint).show(self.visit)
    }

    fn secret(&self, field: SecretField, label: &str, hint: &str) -> Html {
        Field::secret(field, label, hint).show(self.visit)
    }

    fn tenant(&self, way: &str) -> Html {
        Field { value: self.domain, ..Field::new(&format!("{way}.tenant"), "Your domain at Microsoft", "") }
            .show(self.visit)
    }

    fn rewrites(&self, way: &str) -> Html {
        let hint = "The provider takes no other senders. Answers still go to the device’s own sender.";
        tick(self.visit, &format!("{way}.rewrites"), "Send all messages as this mailbox", hint, true)
    }

    fn encryption(&self, value: &str) -> Html {
        Field { value, choices: &TLS, ..Field::new("tls", "Encryption (TLS)", "") }.show(self.visit)
    }

    fn greeting(&self, name: &str) -> Html {
        html! { div.fields { (self.field(name, "Name in EHLO", "such as smtp.corp.example; not needed if the nodes have such names")) } }
    }
}

/// Whether PowerShell reads it as one plain word, with or without quotes.
fn is_inert(value: &str) -> bool {
    value.starts_with(|c: char| c.is_ascii_alphanumeric())
        && value.chars().all(|c| c.is_ascii_alphanumeric() || "@._-".contains(c))
}
