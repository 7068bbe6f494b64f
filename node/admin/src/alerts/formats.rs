//! The request that each kind of receiver needs for an event. Pure.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use posthouse_policy::route::{AlertFormat, HttpsUrl};
use serde_json::{Value, json};

use super::events::{Event, EventState};

/// The ends of host names that tell the format.
const HOSTS: [(&str, AlertFormat); 6] = [
    (".logic.azure.com", AlertFormat::Teams),
    (".api.powerplatform.com", AlertFormat::Teams),
    (".hooks.slack.com", AlertFormat::Slack),
    (".chat.googleapis.com", AlertFormat::GoogleChat),
    (".discord.com", AlertFormat::Discord),
    (".pagerduty.com", AlertFormat::Pagerduty),
];
/// Discord takes 2,000 characters with the text.
const FIX_BYTES_MAX: usize = 600;

/// The secret of a receiver: its URL, and behind it PagerDuty's key or a header.
pub(super) struct Target {
    pub(super) url: HttpsUrl,
    pub(super) format: AlertFormat,
    pub(super) more: String,
}

impl Target {
    /// The error never repeats the secret.
    pub(super) fn parse(secret: &str, format: AlertFormat) -> Result<Self, &'static str> {
        let (url, more) = secret.split_once(char::is_whitespace).unwrap_or((secret, ""));
        let login = url
            .strip_prefix("https://")
            .and_then(|rest| rest.split_once('@'))
            .filter(|(login, _)| more.is_empty() && !login.contains(['/', '?', '%']));
        let (url, more) = match login {
            Some((login, rest)) => {
                (format!("https://{rest}"), format!("Authorization: Basic {}", STANDARD.encode(login)))
            }
            None => (url.to_owned(), more.trim().to_owned()),
        };
        let url: HttpsUrl =
            url.parse().map_err(|_| "it must begin with https://; give a login with % or @ as a header behind it")?;
        let known = HOSTS.into_iter().find(|(end, _)| format!(".{}", url.host).ends_with(end));
        let format = match (format, known.map(|(_, format)| format)) {
            // Addresses of these services that take the plain JSON.
            (AlertFormat::Auto, Some(AlertFormat::Discord)) if url.path.ends_with("/slack") => AlertFormat::Slack,
            (AlertFormat::Auto, Some(AlertFormat::Pagerduty)) if url.path != "/v2/enqueue" => AlertFormat::Json,
            (AlertFormat::Auto, None) if url.path.ends_with("/api/v2/alerts") => AlertFormat::Alertmanager,
            (AlertFormat::Auto, known) => known.unwrap_or(AlertFormat::Json),
            _ => format,
        };
        let target = Self { url, format, more };
        match format {
            AlertFormat::Pagerduty if is_word(&target.more) => Ok(target),
            AlertFormat::Pagerduty => Err("PagerDuty needs its integration key behind the URL, after a space"),
            _ if target.more.is_empty() || target.header().is_some() => Ok(target),
            _ => Err("only one header may follow the URL, such as Authorization: Bearer TOKEN"),
        }
    }

    pub(super) fn header(&self) -> Option<(&str, &str)> {
        let (name, value) = self.more.split_once(':')?;
        (is_word(name) && value.bytes().all(|byte| matches!(byte, b' '..=b'~'))).then(|| (name, value.trim()))
    }

    /// The start of an answer. Error pages repeat the path of a request, also decoded.
    pub(super) fn quote(&self, answer: &[u8]) -> String {
        let between_escapes =
            self.url.path.split('%').enumerate().flat_map(|(at, part)| part.get(if at == 0 { 0 } else { 2 }..));
        let secrets = between_escapes
            .chain([self.more.as_str()])
            .flat_map(|part| part.split(|c: char| !c.is_alphanumeric()))
            .filter(|run| run.len() > 3);
        let text =
            secrets.fold(String::from_utf8_lossy(answer).into_owned(), |text, secret| text.replace(secret, "***"));
        format!("{:.200}", text.replace(char::is_control, " ").trim())
    }

    /// Only Alertmanager takes several events.
    pub(super) fn body(&self, events: &[Event], cluster: &str, now: &str) -> Value {
        let mut each = events.iter().map(|event| self.object(event, cluster, now));
        if self.format == AlertFormat::Alertmanager { each.collect() } else { each.next().unwrap_or_default() }
    }

    fn object(&self, event: &Event, cluster: &str, now: &str) -> Value {
        let (Event { key, state, fix, .. }, severity) = (event, event.severity());
        let has_ended = *state == EventState::Ended;
        let summary = inert(&format!("Posthouse {cluster}: {}{}", if has_ended { "ended: " } else { "" }, event.text));
        // A command must not be changed.
        let next = if inert(fix) == *fix && fix.len() <= FIX_BYTES_MAX { fix } else { "posthousectl status" };
        let text = if fix.is_empty() { summary.clone() } else { format!("{summary}. Next: {next}") };
        let level = match state {
            EventState::Test | EventState::Notice => "info",
            _ if severity.is_mail_risk() => "critical",
            _ => "warning",
        };
        let mut plain = json!({"text": text, "cluster": cluster, "key": key, "state": state, "fix": fix, "severity": severity.word()});
        match self.format {
            AlertFormat::Auto | AlertFormat::Json | AlertFormat::Slack | AlertFormat::Mattermost => plain,
            AlertFormat::GoogleChat => json!({"text": text}),
            AlertFormat::Discord => json!({"content": text, "allowed_mentions": {"parse": []}}),
            // Other workflows at the same hosts read the plain fields. A `TextRun` has no Markdown.
            AlertFormat::Teams => {
                let block = json!({"type": "RichTextBlock", "inlines": [{"type": "TextRun", "text": text}]});
                let card = json!({"type": "AdaptiveCard", "version": "1.2", "body": [block]});
                plain["type"] = "message".into();
                plain["attachments"] =
                    json!([{"contentType": "application/vnd.microsoft.card.adaptive", "content": card}]);
                plain
            }
            AlertFormat::Pagerduty => json!({
                "routing_key": self.more,
                "event_action": if has_ended { "resolve" } else { "trigger" },
                "dedup_key": format!("{cluster:.64}/{key:.190}"),
                "payload": {"summary": format!("{text:.1024}"), "source": cluster, "severity": level},
            }),
            AlertFormat::Alertmanager => json!({
                "labels": {"alertname": "Posthouse", "cluster": cluster, "key": key, "severity": level},
                "annotations": {"summary": summary, "description": next},
                "endsAt": has_ended.then_some(now),
            }),
        }
    }
}

fn is_word(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
}

/// Text without mentions and links. A next hop's reply may have `@all`, `<!channel>` or `[name](URL)`.
fn inert(text: &str) -> String {
    let before = std::iter::once(' ').chain(text.chars());
    let harmless = |(c, before): (char, char)| match c {
        '<' => '‹',
        '>' => '›',
        '@' if !before.is_ascii_alphanumeric() => '＠',
        '(' if before == ']' => '（',
        '/' if before == ':' => '∕',
        c => c,
    };
    text.chars().zip(before).map(harmless).collect()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn body(secret: &str, event: &Event) -> Value {
        Target::parse(secret, AlertFormat::Auto).unwrap().body(std::slice::from_ref(event), "mail", "")
    }

    #[test]
    fn each_service_gets_its_form_without_mentions() {
        let event = Event::began("no_node:".into(), "@all <!here> [a](https://b) c@d", "posthousectl node list".into());
        for (secret, place) in [
            ("https://a.westeurope.logic.azure.com:443/w?sig=1", "/attachments/0/content/body/0/inlines/0/text"),
            ("https://hooks.slack.com/services/a", "/text"),
            ("https://discord.com/api/webhooks/a", "/content"),
            ("https://discord.com/api/webhooks/a/slack", "/text"),
            ("https://events.eu.pagerduty.com/v2/enqueue KEY", "/payload/summary"),
        ] {
            assert_eq!(
                body(secret, &event).pointer(place).unwrap(),
                "Posthouse mail: ＠all ‹!here› [a]（https:∕/b) c@d. Next: posthousectl node list"
            );
        }
        let ended = Event::plain("no_node:", EventState::Ended, "x");
        assert_eq!(body("https://chat.googleapis.com/v1/a", &ended), json!({"text": "Posthouse mail: ended: x"}));
        let page = body("https://events.pagerduty.com/v2/enqueue KEY", &ended);
        assert_eq!(
            [&page["routing_key"], &page["event_action"], &page["payload"]["severity"]],
            ["KEY", "resolve", "critical"]
        );
    }

    #[test]
    fn a_secret_is_checked_and_never_quoted() {
        let parse = |secret| Target::parse(secret, AlertFormat::Auto);
        for wrong in [
            "http://a.example/",
            "https://a.example/a b",
            "https://events.pagerduty.com/v2/enqueue",
            "https://a.example/ A: b\nC: d",
        ] {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
        assert_eq!(
            parse("https://a.example/%3Ds3cret X-Key: t0ken-1").unwrap().quote(b"no /s3cret\nfor t0ken-1"),
            "no /*** for ***-1"
        );
    }
}
