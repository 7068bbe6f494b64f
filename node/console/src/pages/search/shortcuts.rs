//! Texts that open their page at once: an IP address, an id, an error or a whole mail address.

use std::net::IpAddr;

use posthouse_client::replies;
use posthouse_policy::connector::RemoteIpRange;
use posthouse_proto::rpc;
use posthouse_proto::v1;

use crate::failure::Failure;
use crate::params::url;
use crate::pasted::{address_in, ip_address};
use crate::visit::Visit;

#[derive(Debug, PartialEq, Eq)]
enum Wanted<'a> {
    Device(IpAddr),
    /// An SMTP session, whose id ends each refusal.
    Session(&'a str),
    /// The devices whose last refusal has this enhanced code.
    Devices(String),
    /// A field of the page of messages, with its value.
    Messages(&'static str, String),
    Anything,
}

fn wanted(text: &str) -> Wanted<'_> {
    // Crockford's base 32. Digits alone are more likely the number of an order.
    let is_id = text.len() == 13
        && text.starts_with('0')
        && !text.bytes().all(|byte| byte.is_ascii_digit())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() && !b"ILOU".contains(&byte.to_ascii_uppercase()));
    // A whole reply may be pasted: `550 5.7.54 Unable to relay [08DE2C41F0A31B77]`.
    let bracketed = text.rsplit('[').next().unwrap_or(text).trim_end_matches(']');
    match (ip_address(bracketed), reply_code(text)) {
        (Some(address), _) => Wanted::Device(address),
        _ if bracketed.len() == 16 && bracketed.bytes().all(|byte| byte.is_ascii_hexdigit()) => {
            Wanted::Session(bracketed)
        }
        (_, Some(code)) => Wanted::Devices(code.to_owned()),
        _ if is_id => Wanted::Messages("id", text.to_uppercase()),
        _ if text.parse::<RemoteIpRange>().is_ok() => Wanted::Messages("client-ip", text.to_owned()),
        _ => address_in(text).map_or(Wanted::Anything, |address| Wanted::Messages("address", address.to_owned())),
    }
}

/// The enhanced code in a text, if Posthouse refuses with it.
fn reply_code(text: &str) -> Option<&str> {
    let mut words = text.split(|c: char| !c.is_ascii_digit() && c != '.').map(|word| word.trim_end_matches('.'));
    let is_error = text.split(|c: char| !c.is_ascii_digit()).any(|number| matches!(number.parse(), Ok(400..600_u16)));
    words.find(|word| (is_error || *word == text) && replies::reply(word).is_some())
}

/// The page for the text in `q`. A mail address is searched for so many `days`.
pub(super) async fn address(visit: &Visit, days: i64) -> Result<Option<String>, Failure> {
    let to = match wanted(visit.params.text("q")) {
        Wanted::Anything => return Ok(None),
        Wanted::Device(address) => url("/devices", &[("address", &address.to_string())]),
        Wanted::Devices(code) => url("/devices", &[("state", "all"), ("find", &code)]),
        Wanted::Messages("address", value) => url("/messages", &[("address", &value), ("since", &format!("{days}d"))]),
        Wanted::Messages(field, value) => url("/messages", &[(field, &value)]),
        Wanted::Session(id) => {
            let request = v1::ListRefusalsRequest {
                session_id: id.to_owned(),
                since_ms: Some(0),
                limit: 1,
                ..Default::default()
            };
            match visit.scan(visit.ask(rpc::ListRefusals, &request)).await?.refusals.first() {
                Some(refusal) => url("/devices", &[("address", &refusal.client_ip), ("session", id)]),
                None => url("/messages", &[("session", id), ("since", "30d")]),
            }
        }
    };
    Ok(Some(to))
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
            ("Office <office@partner.example>", messages("address", "office@partner.example")),
            ("office@partner.example; ", messages("address", "office@partner.example")),
            ("A <a@partner.example>; B <b@partner.example>", Wanted::Anything),
            ("010.020.044.018", Wanted::Device([10, 20, 44, 18].into())),
            ("Error: 550-5.7.54 SMTP; Unable to relay", Wanted::Devices("5.7.54".to_owned())),
            ("5.7.3", Wanted::Devices("5.7.3".to_owned())),
            ("Release 5.7.3", Wanted::Anything),
            ("4006381333931", Wanted::Anything),
            ("accounts@", Wanted::Anything),
            ("partner.example", Wanted::Anything),
            ("Confirmations", Wanted::Anything),
            ("Order 4.2 for a@b.example", Wanted::Anything),
        ] {
            assert_eq!(wanted(text), expected, "{text}");
        }
    }
}
