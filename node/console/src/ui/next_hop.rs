//! The next hop of a route in words: its provider, and the stages of a connection to it.

use posthouse_client::connector::values;
use posthouse_policy::route::SmartHost;
use posthouse_proto::v1::Route;

/// The kinds of next hops: the value of the field `provider`, its name, and what it includes.
pub(crate) const PROVIDERS: [[&str; 3]; 4] = [
    ["microsoft", "Microsoft 365", "Mailbox, connector or High Volume Email"],
    ["google", "Google Workspace", "SMTP relay service or Gmail"],
    ["other", "Other smart host", "Your Exchange server or gateway, or a sending service"],
    ["direct", "Direct", "To each recipient’s mail server"],
];

/// The values of the setting `tls`, with their labels.
pub(crate) const TLS: [(&str, &str); 4] = [
    ("verified", "Required, with a valid certificate"),
    ("required", "Required, with any certificate"),
    ("opportunistic", "If the next hop offers it"),
    ("off", "Off"),
];

pub(crate) const HOSTS_HINT: &str = "HOST:PORT; several are separated by commas, and tried in their order";

/// By the name of the first smart host, because a route does not store its preset.
pub(crate) fn provider(route: &Route) -> &'static str {
    match values(&route.smart_hosts).first().and_then(|host| host.parse::<SmartHost>().ok()) {
        None => "direct",
        Some(host) if host.is_microsoft_connector() || host.host.ends_with(".office365.com") => "microsoft",
        Some(host) if host.host.ends_with(".gmail.com") => "google",
        Some(_) => "other",
    }
}

pub(crate) fn destination(route: &Route) -> String {
    if route.mx() { "the recipient’s mail servers (MX)".to_owned() } else { values(&route.smart_hosts).join(", ") }
}

/// A stage that every connection of a route must pass.
pub(crate) struct Stage {
    /// In lower case, it is `failed_at` of a test's result.
    pub(crate) title: &'static str,
    /// What it shows if it is passed.
    pub(crate) passed: String,
}

/// The stages in their order. Optional TLS is none, because a connection succeeds without it.
pub(crate) fn stages(route: &Route) -> Vec<Stage> {
    let tls = match route.tls() {
        "verified" => Some("with a valid certificate".to_owned()),
        "required" => Some("the certificate is not checked".to_owned()),
        _ => None,
    };
    let all = [
        ("Token", route.oauth_token_url().split('/').nth(2).map(|host| format!("from {host}"))),
        ("Connection", Some(destination(route))),
        ("TLS", tls),
        ("Login", Some(route.auth_user()).filter(|user| !user.is_empty()).map(|user| format!("accepted as {user}"))),
    ];
    all.into_iter().filter_map(|(title, passed)| Some(Stage { title, passed: passed? })).collect()
}
