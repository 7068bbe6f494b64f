//! The form of a receive connector: five sections in plain words, all settings, and the connector's last days.

use maud::{Html, html};
use posthouse_client::words::Tone;
use posthouse_policy::connector::{ReceiveConnector, RemoteIpRange, Right};
use posthouse_policy::setting::Setting;
use posthouse_proto::rpc;
use posthouse_proto::v1;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use super::connector_choices::Choices;
use super::connector_use::Use;
use super::plan::Form;
use crate::failure::Failure;
use crate::pages::history::latest;
use crate::pages::receiving::connectors::who_may;
use crate::params::url;
use crate::ui::command::Command;
use crate::ui::forms::{
    Field, control_name, editable, grouped, hidden, json, list_field, radio, setting_field, shown_revision, text_of,
    tick, ticks,
};
use crate::ui::parts::{check, icon};
use crate::ui::text::{count, cut, local, short, text};
use crate::visit::Visit;

/// Ranges and changes that the form shows.
const FEW: u32 = 5;
const OVER_QUOTA: [(&str, &str); 4] = [
    ("hold", "Hold its messages until released"),
    ("report", "Deliver them, and only warn"),
    ("defer", "Tell the device to try later"),
    ("reject", "Refuse them"),
];

/// What the sections show.
struct Facts<'a> {
    visit: &'a Visit,
    connector: &'a v1::Connector,
    object: Value,
    choices: Choices<'a>,
    used: Use,
    certificates: v1::ListCertificatesReply,
}

pub(super) async fn form(visit: &Visit) -> Result<Form, Failure> {
    let connector = &visit.connector(&visit.params.needed("name")?).await?;
    let name = &connector.name;
    let ranges = v1::ListAllowlistEntriesRequest { connector: name.clone(), limit: FEW, ..Default::default() };
    let history = v1::ListAuditRequest { object: format!("connector/{name}"), limit: FEW, ..Default::default() };
    let (used, ranges, history, domains, certificates) = tokio::try_join!(
        Use::of(visit, connector),
        visit.ask(rpc::ListAllowlistEntries, &ranges),
        visit.ask(rpc::ListAudit, &history),
        visit.ask(rpc::ListDomains, &v1::ListRequest::default()),
        visit.ask(rpc::ListCertificates, &v1::ListRequest::default()),
    )?;
    let facts =
        Facts { visit, connector, object: json(connector), choices: Choices::of(connector), used, certificates };
    let sections = [
        ("Who may send", "If an address is in several connectors, the narrowest range decides.", facts.who(&ranges)),
        ("To whom", "For devices without a login.", facts.to_whom(&domains.domains)),
        ("TLS", "Encryption between the device and Posthouse.", facts.tls()),
        ("Logins", "A device with a login sends as its login allows.", facts.logins()),
        ("Limits", "For each device. An empty quota means no limit.", facts.limits()),
    ];
    let page = html! {
        div.beside {
            form.card.parts method="post" action=(visit.path) {
                @for (title, hint, controls) in sections { section { div { h2 { (title) } p.hint { (hint) } } div { (controls) } } }
                (facts.all_settings())
                div.row {
                    (hidden(visit, "name", "")) (shown_revision(connector.revision))
                    button.primary name="step" value="review" { "Review…" }
                    a.button href=(url("/connector", &[("name", name)])) { "Cancel" }
                    span.end.muted.small { "A review follows, and you can undo it." }
                }
            }
            aside.stack aria-label="Use" {
                (facts.last_days())
                (latest(&history.records, &url("/history", &[("object", &format!("connector/{name}"))])))
            }
        }
        (Command::new("connector show").argument(name))
    };
    Ok(Form { is_whole: true, lead: who_may(connector), ..Form::new(format!("Edit connector {name}"), page) })
}

impl Facts<'_> {
    fn who(&self, ranges: &v1::ListAllowlistEntriesReply) -> Html {
        let addresses: Vec<IpAddr> =
            self.used.devices.iter().filter_map(|device| device.address.parse().ok()).collect();
        let within = |range: RemoteIpRange| addresses.iter().filter(|address| range.contains(**address)).count();
        let served = self.certificates.endpoints.iter().map(|endpoint| (endpoint.port, endpoint.implicit_tls));
        let bound = self.choices.ports.iter().filter_map(|port| Some((port.parse().ok()?, false)));
        let ports: BTreeMap<u32, bool> = bound.chain(served).collect();
        let ports: Vec<_> = ports
            .into_iter()
            .map(|(port, has_tls)| (port.to_string(), if has_tls { ", always with TLS" } else { "" }))
            .collect();
        let ports: Vec<_> = ports.iter().map(|(port, note)| (port.as_str(), format!("{port}{note}"))).collect();
        html! {
            div.card {
                table.rank {
                    thead { tr { th { "Addresses" } th { "What they are" } th.number { "Devices" } } }
                    tbody { @for entry in &ranges.entries { tr { th scope="row" { (text(&entry.range)) } td.muted { (short(&entry.note)) } td.number { (entry.range.parse().map_or(0, within)) } } } }
                }
                footer { a href=(url("/connector", &[("name", &self.connector.name)])) {
                    @if ranges.more { "See all " (count(self.connector.range_count, "range")) ", add or remove some" } @else { "Add or remove addresses" }
                } }
            }
            fieldset { legend { "On these ports" } div.row.ports { (ticks(self.visit, "port", &ports, &self.choices.ports)) } }
        }
    }

    /// The plain field of the setting with the field's name.
    fn direct(&self, field: Field<'_>) -> Html {
        let setting = editable::<ReceiveConnector>().find(|setting| setting.name == field.name);
        let value = setting.filter(|_| self.object[field.name] != 0).map(|setting| text_of(setting, &self.object));
        Field { value: &value.unwrap_or_default(), ..field }.show(self.visit)
    }

    fn to_whom(&self, domains: &[v1::Domain]) -> Html {
        let names = domains.iter().map(|domain| domain.name.as_str()).collect::<Vec<_>>().join(", ");
        let choice = |word| ["relay", word, self.choices.relay];
        html! {
            fieldset {
                legend.unseen { "To whom" }
                (radio(self.visit, choice("external"), "Anyone", "Exchange calls this anonymous relay."))
                (radio(self.visit, choice("internal"), stopping("Only your domains", self.used.stopped_by_own_domains), &cut(&names, 120)))
                (radio(self.visit, choice("none"), stopping("Nobody without a login", self.used.stopped_by_login), ""))
            }
            div.fields {
                (self.direct(Field::new("allowed_recipient_domains", "Only these domains", "empty: all")))
                (self.direct(Field::new("denied_recipient_domains", "Never these domains", "empty: none")))
                (self.direct(Field::new("senders", "Only from these senders", "such as @corp.example; empty: any")))
            }
        }
    }

    fn tls(&self) -> Html {
        let named = self.certificates.certificates.iter().find(|found| found.connectors.contains(&self.connector.name));
        let hint = named.map(|found| {
            format!("With the certificate {}, valid until {}", found.name, local(&found.not_after, "%-d %B %Y"))
        });
        let Choices { offers_tls, requires_tls, has_old_tls, .. } = self.choices;
        html! { fieldset {
            legend.unseen { "TLS" }
            (tick(self.visit, "offers_tls", "Offer TLS", &hint.unwrap_or_default(), offers_tls))
            div.under { (tick(self.visit, "requires_tls", stopping("Refuse messages without TLS", self.used.stopped_by_tls), "", requires_tls)) }
            div.under { (tick(self.visit, "has_old_tls", "Accept old TLS", "TLS 1.0 to 1.2 with old ciphers, for devices that have nothing newer", has_old_tls)) }
        } }
    }

    fn logins(&self) -> Html {
        let Choices { has_passwords, has_clear_passwords, has_certificates, has_unchecked_logins, .. } = self.choices;
        html! { fieldset {
            legend.unseen { "Logins" }
            (tick(self.visit, "passwords", "User name and password", "Device logins and accounts of Active Directory", has_passwords))
            div.under { (tick(self.visit, "clear_passwords", "Also without TLS", "The password then crosses the network unprotected", has_clear_passwords)) }
            (tick(self.visit, "certificates", "Client certificate", "", has_certificates))
            (tick(self.visit, "unchecked_logins", "Or any login, unchecked", "For devices that insist on a login. It proves nothing, and gives no right", has_unchecked_logins))
        } }
    }

    fn limits(&self) -> Html {
        html! {
            div.fields {
                (self.direct(Field::new("max_message_size", "Largest message", "")))
                (self.direct(Field::new("recipients_per_hour", "Recipients an hour", "")))
                (self.direct(Field::new("recipients_per_day", "Recipients a day", "")))
            }
            (self.direct(Field { choices: &OVER_QUOTA, ..Field::new("over_quota", "When a device is over its quota", "") }))
        }
    }

    fn all_settings(&self) -> Html {
        let rights =
            ["anonymous", "authenticated"].map(|who| Right::ALL.map(|right| format!("{who}:{right}"))).concat();
        let field = |setting: &Setting| {
            let value = &text_of(setting, &self.object);
            match setting.name {
                "rights" => {
                    list_field(self.visit, setting, value, &rights.iter().map(String::as_str).collect::<Vec<_>>())
                }
                "tls_certificate_name" => {
                    let names = self.certificates.certificates.iter().map(|found| found.name.as_str());
                    let names: BTreeSet<&str> = names.chain(["", value]).collect();
                    let choices: Vec<_> = names
                        .into_iter()
                        .map(|name| (name, if name.is_empty() { "The certificate for the host name" } else { name }))
                        .collect();
                    Field { value, choices: &choices, ..Field::new(&control_name(setting), "Certificate", "") }
                        .show(self.visit)
                }
                _ => setting_field(self.visit, setting, value),
            }
        };
        let all = editable::<ReceiveConnector>;
        let changed = all().filter(|setting| !setting.is_default(&self.object[setting.name])).count();
        html! { details {
            summary { "All settings " span.muted.plain { (all().count()) ", with " (changed) " changed from the default" } }
            div.stack { (grouped(all(), field)) }
        } }
    }

    fn last_days(&self) -> Html {
        let devices = |number: u64, did: &str| format!("{} {did}.", count(number, "device"));
        let Use { stopped_by_tls, stopped_by_own_domains, .. } = self.used;
        let held = self.used.devices.iter().filter(|device| !device.held_by_quota.is_empty()).count() as u64;
        html! { section.card {
            header { h2 { "Its last 30 days" } a href=(url("/messages", &[("connector", &self.connector.name), ("since", "30d")])) { "Messages" } }
            div.pad {
                (self.used.gaps)
                ul.checks {
                    li { (icon("dash")) span { (devices(self.used.devices.len() as u64, "sent through it")) } }
                    @if stopped_by_own_domains > 0 { li { (icon("dash")) span { (devices(stopped_by_own_domains, "sent to outside addresses")) } } }
                    @if stopped_by_tls > 0 { (check(Tone::Warning, &devices(stopped_by_tls, "sent without TLS"))) }
                    @if held > 0 { (check(Tone::Warning, &devices(held, "reached the quota"))) }
                }
            }
            footer { "“Would stop” counts the devices of these 30 days. The review lists them by name." }
        } }
    }
}

/// The label of a choice, with the number of devices that it would stop.
fn stopping(label: &str, stopped: u64) -> Html {
    html! { (label) @if stopped > 0 { " " span.badge.warn { "would stop " (count(stopped, "device")) } } }
}
