//! The one search field. The form of its text decides where it leads.

use std::net::IpAddr;

use posthouse_policy::connector::RemoteIpRange;
use posthouse_proto::v1;

use crate::failure::Failure;
use crate::params::url;
use crate::visit::{Answer, Visit, call};

#[derive(Debug, PartialEq, Eq)]
enum Wanted<'a> {
    Device(IpAddr),
    /// An SMTP session, whose id ends each refusal.
    Session(&'a str),
    /// A field of the page of messages, with its value.
    Messages(&'static str, String),
}

fn wanted(text: &str) -> Wanted<'_> {
    let is_id = |text: &str, length: usize| {
        text.len() == length
            && text.bytes().all(|byte| byte.is_ascii_alphanumeric())
            && text.starts_with(|c: char| c.is_ascii_digit())
    };
    // A whole reply may be pasted: `550 5.7.54 Unable to relay [08DE2C41F0A31B77]`.
    let bracketed = text.rsplit('[').next().unwrap_or(text).trim_end_matches(']');
    let word = text.trim_start_matches("mailto:").trim_matches(['<', '>']);
    let is_word = !word.contains(' ');
    let is_domain =
        word.rsplit_once('.').is_some_and(|(_, last)| last.len() > 1 && last.chars().all(char::is_alphabetic));
    match bracketed.parse() {
        Ok(address) => Wanted::Device(IpAddr::to_canonical(&address)),
        _ if bracketed.len() == 16 && bracketed.bytes().all(|byte| byte.is_ascii_hexdigit()) => {
            Wanted::Session(bracketed)
        }
        _ if is_id(text, 13) => Wanted::Messages("id", text.to_uppercase()),
        _ if text.parse::<RemoteIpRange>().is_ok() => Wanted::Messages("client-ip", text.to_owned()),
        _ if is_word && word.contains('@') => Wanted::Messages("address", word.to_owned()),
        _ if is_word && is_domain => Wanted::Messages("address", format!("@{word}")),
        _ => Wanted::Messages("subject", text.to_owned()),
    }
}

pub(crate) async fn redirect(visit: &Visit) -> Result<Answer, Failure> {
    let to = match wanted(visit.params.text("q")) {
        Wanted::Device(address) => url("/devices", &[("address", &address.to_string())]),
        Wanted::Messages(field, value) => url("/messages", &[(field, &value)]),
        Wanted::Session(id) => {
            let request = v1::ListRefusalsRequest {
                session_id: id.to_owned(),
                since_ms: Some(0),
                limit: 1,
                ..Default::default()
            };
            match visit.scan(call!(visit, list_refusals, request)).await?.refusals.first() {
                Some(refusal) => url("/devices", &[("address", &refusal.client_ip), ("session", id)]),
                None => url("/messages", &[("session", id), ("since", "30d")]),
            }
        }
    };
    Ok(Answer::Redirect(to, None))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_form_of_a_text_says_what_it_is() {
        let messages = |field, value: &str| Wanted::Messages(field, value.to_owned());
        for (text, expected) in [
            ("::ffff:10.20.44.18", Wanted::Device([10, 20, 44, 18].into())),
            ("550 5.7.54 Unable to relay [08DE2C41F0A31B77]", Wanted::Session("08DE2C41F0A31B77")),
            ("0ayvh4cmm0800", messages("id", "0AYVH4CMM0800")),
            ("10.20.44.0/24", messages("client-ip", "10.20.44.0/24")),
            ("<Orders@partner.example>", messages("address", "Orders@partner.example")),
            ("partner.example", messages("address", "@partner.example")),
            ("Confirmations", messages("subject", "Confirmations")),
            ("Order 4.2 for a@b.example", messages("subject", "Order 4.2 for a@b.example")),
        ] {
            assert_eq!(wanted(text), expected, "{text}");
        }
    }
}
