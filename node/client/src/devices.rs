//! Devices and their refusals in words that need no knowledge of SMTP.

use posthouse_proto::v1::{Device, ExplainIpRequest, Refusal};
use posthouse_proto::words::Need;
use posthouse_smtp::mail::{Reply, reply};

use crate::replies;
use crate::words::Tone;

/// The gravest state of a device.
pub fn state(device: &Device) -> (Tone, &'static str) {
    match device {
        Device { is_refused: true, .. } => (Tone::Bad, "refused"),
        _ if !device.held_by_quota.is_empty() => (Tone::Warning, "held"),
        Device { is_allowed_now: true, .. } => (Tone::Good, "allowed"),
        Device { is_silent: true, .. } => (Tone::Warning, "silent"),
        Device { is_new: true, .. } => (Tone::Good, "new"),
        _ if device.last_sent.is_empty() => (Tone::Warning, "never sent"),
        _ => (Tone::Good, "known"),
    }
}

/// `May not send to outside addresses`.
pub fn refusal_in_words(refusal: &Refusal) -> String {
    let Refusal { kind, reply, cause, user, .. } = refusal;
    let is = |beginning: &str| reply.starts_with(beginning);
    match kind.as_str() {
        "login" => format!("Login failed for {user}"),
        "tls" => format!("Encryption failed: {cause}"),
        "command" if reply.is_empty() => format!("Unfinished: {cause}"),
        _ if is("550 5.7.54") => "May not send to outside addresses".to_owned(),
        _ if is("530 5.7.57") => "May not send without a login".to_owned(),
        _ if is("550 5.7.60") => "May not use this sender address".to_owned(),
        _ if is("451 5.7.3") => "Must use encryption (TLS)".to_owned(),
        _ if is("552 5.3.4") => "The message is too large".to_owned(),
        _ => match replies::reply(reply) {
            Some(known) if cause.is_empty() || kind != "connection" || is_about_limit(refusal) => {
                known.what.trim_end_matches('.').to_owned()
            }
            _ if cause.is_empty() => reply.clone(),
            _ => format!("Refused: {cause}"),
        },
    }
}

/// Whether the address of the device may be the cause, and not its password, its TLS or its message.
pub fn is_about_address(refusal: &Refusal) -> bool {
    let lacks_right = ["550 5.7.54", "530 5.7.57"].iter().any(|codes| refusal.reply.starts_with(codes));
    refusal.user.is_empty() && (lacks_right || has_reply(refusal, &reply::service_not_available()))
}

/// Whether the device has met a limit of its connector, while its other messages pass.
pub fn is_about_limit(refusal: &Refusal) -> bool {
    let codes = ["421 4.3.2 The maximum number", "421 4.4.2", "452 4.5.3", "552 5.3.4"];
    codes.iter().any(|codes| refusal.reply.starts_with(codes))
}

/// Whether the client got this reply, where several replies have the same codes. Sessions add to its text.
pub fn has_reply(refusal: &Refusal, reply: &Reply) -> bool {
    refusal.reply.starts_with(&reply.to_string())
}

/// The attempt that ended in `refusal`, to be tried again.
pub fn attempt(address: &str, refusal: Option<&Refusal>) -> ExplainIpRequest {
    let needs = refusal.map_or(Need::Other, Refusal::needs);
    let Refusal { port, sender, recipient, user, kind, is_tls, .. } = refusal.cloned().unwrap_or_default();
    let recipients = Some(recipient).into_iter().filter(|recipient| !recipient.is_empty()).collect();
    let user = if kind == "login" { String::new() } else { user };
    ExplainIpRequest {
        ip: address.to_owned(),
        port,
        sender,
        recipients,
        user,
        tls: is_tls,
        old_tls: needs == Need::OldTls,
        unchecked_login: needs == Need::UncheckedLogin,
        ..Default::default()
    }
}
