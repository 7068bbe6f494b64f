//! Files and cluster have the same objects; plans have the right changes in the right order.
#![allow(clippy::unwrap_used)]

use std::path::Path;

use posthouse_import::configuration::Object;
use posthouse_import::configuration::cluster::Cluster;
use posthouse_import::configuration::kinds::{Id, Kind, Objects, SECRETS};
use posthouse_import::configuration::plan::{Options, Plan};
use posthouse_policy::state::ObjectKind;
use posthouse_proto::v1::WriteOptions;
use posthouse_proto::v1::configuration_change::Change;

use super::read::Files;
use super::*;
use crate::output::Format;

fn files(text: &str) -> Files {
    let mut files = Files::default();
    files.add("relay.toml", Path::new("relay.d"), text).unwrap();
    files
}

#[track_caller]
fn refusal(text: &str) -> String {
    Files::default().add("relay.toml", Path::new(""), text).unwrap_err().render(Format::Table)
}

/// A value that is not the default, for every key.
const EVERY_KEY: &str = r#"
[settings]
postmaster = "admin@corp.example"
relay_addresses_max = 1024
dhcp_ranges = ["10.0.0.100-10.0.0.199", "10.1.0.0/24"]

[domain]
"corp.example" = "authoritative"
"*.Lab.example" = "InternalRelay"

[connector.every]
enabled = false
bindings = [587, "10.0.0.1:25"]
comment = "it's the \"3rd\" floor, #7"
fqdn = "relay.corp.example"
default_domain = "corp.example"
auth_mechanism = ["basic_auth", "Tls", "scram_sha_256"]
permission_groups = ["AnonymousUsers"]
rights = ["anonymous:accept_any_recipient"]
require_tls = true
tls_certificate_name = "<I>CN=CA<S>CN=relay"
max_logon_failures = 5
auth_tarpit_interval = "1500ms"
max_message_size = "50MB"
max_header_size = "65537"
max_recipients_per_message = 100
max_hop_count = 30
max_local_hop_count = 0
max_inbound_connection = "unlimited"
max_inbound_connection_per_source = 40
max_inbound_connection_percentage_per_source = 50
message_rate_limit = "600/min"
message_rate_source = "user"
tarpit_interval = 0
connection_timeout = "00:20:00"
connection_inactivity_timeout = "90s"
max_protocol_errors = "unlimited"
protocol_logging_level = "verbose"
banner = "220 relay"
size_enabled = "enabled-without-value"
pipelining_enabled = false
chunking_enabled = false
eight_bit_mime_enabled = false
binary_mime_enabled = true
delivery_status_notification_enabled = false
enhanced_status_codes_enabled = false
smtp_utf8_enabled = false
limits_enabled = false
bare_linefeed_rejection_enabled = true
require_ehlo_domain = true
reject_reserved_top_level_recipient_domains = true
reject_reserved_second_level_recipient_domains = true
reject_single_label_recipient_domains = true
leniencies = ["space_after_colon", "helo_without_domain", "repair_line_endings", "address_without_brackets"]
allowed_recipient_domains = ["*.corp.example"]
denied_recipient_domains = ["a.corp.example"]
rewrite_sender = "scanner@Corp.example"
remote_ip_ranges = [
    "10.20.31.0/26",
    { range = "10.20.32.7", note = "printer, 3rd floor", owner = "anna", ticket = "CHG-7", expires = 2027-12-31 },
]

[route."partner.example"]
enabled = false
comment = "4711"
address_spaces = ["partner.example", "*.Partner.example"]
to = ["mx1.partner.example=3", "mx2.partner.example:587"]
tls = "verified"
tls_names = ["mail.partner.example"]
tls_ca = """
-----BEGIN CERTIFICATE-----
AAAA
-----END CERTIFICATE-----
"""
tls_certificate_name = "relay"
tls_on_connect = "yes"
auth_user = "relay"
oauth_client_id = "app"
oauth_token_url = "https://login.example/token"
oauth_scope = "https://mail.example/.default"
oauth_proxy = "proxy.corp.example:3128"
oauth_secret_expires = 2027-12-31
senders = ["@Corp.example"]
connectors = ["every"]
cost = 5
max_connections = 10
max_messages_per_connection = 50
rate_per_minute = 60
max_connections_total = 3
rate_per_minute_total = 30
rate_per_hour_total = 100
max_recipients_per_message = 500
source_addresses = ["10.0.0.1"]
fqdn = "out.corp.example"
rewrite_from = "relay@Corp.example"
archive_to = "archive@Corp.example"
glitch_retry_interval = "30s"
transient_failure_retry_interval = "5m"
message_retry_interval = "1h"
outbound_connection_failure_retry_interval = "10m"
message_expiration_timeout = "2d"
delay_notification_timeout = "4h"

[credential."Scanner@corp.example"]
enabled = false
note = "all scanners"
owner = "anna"
own_domain = true
source_ranges = ["10.20.0.0/16"]
connectors = ["every"]
certificates = ["subject:CN=mfp-3,O=Corp", "dns:mfp-3.corp.example"]
expires = 2027-12-31T08:00:00Z
scram = true
password = true
recipients_per_day = 500
over_quota = "defer"

[credential.printers]
directory = "corp"
group = "SMTP-Relay"
own_addresses = true

[directory.corp]
servers = ["ldaps://dc1.corp.example", "ldap://dc2.corp.example"]
user = "svc@corp.example"
offline_for = "72h"
failures_max = 2

[alert.ops]
proxy = "proxy.corp.example:3128"

[alias]
"Root" = ["ops@corp.example", "oncall@corp.example"]
"* on every" = "qa@corp.example"
"@old.example" = { to = "@partner.example", open_relay = true }

[rewrite]
"* on every" = { to = "scan@corp.example", from_line = true }
"#;

/// Without what only files have.
fn content(objects: &Objects) -> Vec<String> {
    let text = |(id, object): (&Id, &Object)| {
        format!("{id:?} {:?} {:?} {}", object.fields, object.ranges, object.has_password)
    };
    objects.iter().map(text).collect()
}

#[test]
fn every_key_is_written_as_it_is_read() {
    let first = files(EVERY_KEY);
    for (kind, name, count) in [(Kind::Connector, "every", 46), (Kind::Route, "partner.example", 35)] {
        let fields = &first.objects[&(kind, name.to_owned())].fields;
        assert_eq!(fields.len(), count, "{fields:#?}");
    }
    let document = write::document(&first.objects);
    let second = files(&document);
    assert_eq!(content(&second.objects), content(&first.objects), "{document}");
    assert_eq!(write::document(&second.objects), document);

    let mut apart = Files::default();
    for (path, text) in write::files(&first.objects) {
        apart.add(path.to_str().unwrap(), Path::new(""), &text).unwrap();
    }
    assert_eq!(content(&apart.objects), content(&first.objects));
    assert_eq!(apart.kinds, Kind::all().collect());
}

#[test]
fn an_export_reads_well() {
    let text = write::document(&files(EVERY_KEY).objects);
    for line in [
        "relay_addresses_max = 1024",
        "\"*.lab.example\" = \"internal_relay\"",
        "bindings = [\"0.0.0.0:587\", \"[::]:587\", \"10.0.0.1:25\"]",
        "max_message_size = \"50MB\"",
        "connection_timeout = \"20m\"",
        "message_expiration_timeout = \"2d\"",
        "    \"10.20.31.0/26\",",
        "    { range = \"10.20.32.7\", note = \"printer, 3rd floor\", owner = \"anna\", ticket = \"CHG-7\", expires = \
         \"2027-12-31\" },",
        "[credential.\"scanner@corp.example\"]",
        "senders = [\"@corp.example\"]",
        "-----BEGIN CERTIFICATE-----",
    ] {
        assert!(text.lines().any(|found| found == line), "{line}\n{text}");
    }
}

#[test]
fn shortcuts_mean_the_same_as_on_the_command_line() {
    let short =
        files("[connector.p]\ntemplate = \"anonymous-relay\"\nfrom = \"10.0.0.1, 10.0.0.2\"\nmax-size = \"36MB\"");
    let long = files(
        "[connector.p]\npermission_groups = [\"anonymous_users\"]\nrights = [\"anonymous:accept_any_recipient\"]\n\
         remote_ip_ranges = [\"10.0.0.1\", \"10.0.0.2\"]",
    );
    assert_eq!(content(&short.objects), content(&long.objects));
}

#[test]
fn each_name_of_the_ranges_sets_them() {
    for key in ["remote_ip_ranges", "from", "client_ip"] {
        let read = files(&format!("[connector.p]\n{key} = \"10.0.0.0/24\""));
        let ranges = read.objects[&(Kind::Connector, "p".to_owned())].ranges.keys();
        assert_eq!(ranges.map(ToString::to_string).collect::<Vec<_>>(), ["10.0.0.0/24"], "{key}");
    }
}

#[test]
fn errors_name_file_line_and_fix() {
    for (text, words) in [
        ("[connector.a]\n\nmax_mesage_size = 1", ["relay.toml:3: unknown key max_mesage_size", "max_message_size"]),
        ("[connectors.a]", ["relay.toml:1: unknown key connectors", "did you mean \"connector\""]),
        ("[connector.a]\nenabled = true\nmax_size = \"12XB\"", ["relay.toml:3: '12XB' is not valid", "KB, MB or GB"]),
        ("[credential.erp@corp.example]", ["relay.toml:1: this is not TOML", "put the name in quotes"]),
        ("[domain]\nnew.example = \"authoritative\"", ["relay.toml:2: new is not a domain", "put the name in quotes"]),
        ("[connector.a]\nrelay = \"all\"", ["relay.toml:2: 'all' is not valid", "external, internal, none"]),
        (
            "[connector.a]\nfrom = [\n  \"10.0.0.1\",\n  \"10.0.0.300\",\n]",
            ["relay.toml:4: this is not a range", "300"],
        ),
        ("[connector.a]\nfrom = [\"10.0.0.1\", \"10.0.0.1/32\"]", ["10.0.0.1 is there twice", "delete one"]),
        ("[connector.a]\nauth = \"required\"\nrelay = \"internal\"", ["relay.toml:1: ", "contradict each other"]),
        ("[connector.a]\nfrom = { range = \"10.0.0.1\", expires = \"90d\" }", ["not a date", "begin again each time"]),
        ("[connector]\nname = \"a\"", ["relay.toml:2: connector.name is not a table", "[connector.name]"]),
        ("[settings]\npostmaster = \"admin\"", ["relay.toml:2: postmaster is not valid", "mailbox"]),
        ("[settings]\npostmater = \"admin\"", ["relay.toml:2: unknown key postmater", "postmaster"]),
        ("[domain]\n\"corp.example\" = \"mine\"", ["relay.toml:2: the type of corp.example", "authoritative"]),
        ("[connector.a]\ncomment = 3rd floor", ["relay.toml:2: this is not TOML", "in quotes"]),
        ("[connector.a]\nprotocol_logging_for = \"1h\"", ["unknown key protocol_logging_for", ""]),
        ("[connector.a]\nprotocol_logging_until = 2027-01-01", ["unknown key protocol_logging_until", ""]),
        ("[connector.a]\nmax_size = 70000\nmax_message_size = 80000", ["max_message_size is given more than once", ""]),
        ("[connector.a]\ntls = \"off\"\nrequire_tls = true", ["tls cannot be used with require_tls", ""]),
        ("[credential.\"a@b.example\"]\nown_domain = true\nsender = \"*\"", ["own_domain cannot be used with", ""]),
        ("[route.a]\ntls = \"always\"", ["relay.toml:2: 'always' is not valid for tls", "required, verified"]),
        ("[certificate.a]\ncert = \"a.pem\"", ["a certificate needs its key", ""]),
        ("[route.a]\noauth_secret_file = \"key.json\"", ["oauth_secret_file needs oauth_client_id", "client_email"]),
    ] {
        let refusal = refusal(text);
        assert!(words.iter().all(|word| refusal.contains(word)), "{text}\n{refusal}");
    }
    let mut two = files("[connector.a]\nfrom = \"10.0.0.1\"");
    let again = two.add("b.toml", Path::new(""), "\n[connector.a]").unwrap_err().render(Format::Table);
    assert!(again.contains("b.toml:2: connector a is there twice") && again.contains("relay.toml:1"), "{again}");
}

#[test]
fn a_password_in_a_file_is_refused_and_not_shown() {
    for text in [
        "[credential.erp]\npassword = \"s3cret\"",
        "[route.default]\nauth_password = \"s3cret\"",
        "[credential.erp]\npassword = s3cret",
        "[credential.erp]\npassword = \"s3cret",
    ] {
        let refusal = refusal(text);
        assert!(refusal.contains("relay.toml:2") && !refusal.contains("s3cret"), "{refusal}");
    }
}

fn cluster(text: &str) -> Cluster {
    let mut objects = files(text).objects;
    objects.values_mut().for_each(|object| object.revision = 7);
    objects.entry((Kind::Settings, String::new())).or_default();
    Cluster { objects, certificates: Vec::new(), revision: 41, applied: 44 }
}

fn planned(text: &str, cluster: &Cluster, prune: bool) -> Plan {
    files(text).plan(cluster, &Options { prune, write: WriteOptions::default() }).unwrap()
}

/// The kinds of the requests, in their order.
fn steps(plan: &Plan) -> Vec<String> {
    let name = |change: &Change| format!("{change:?}").split('(').next().unwrap().to_owned();
    plan.steps.iter().map(|step| format!("{} {}", name(&step.change), step.id.1)).collect()
}

#[test]
fn the_same_files_change_nothing() {
    let same = planned(&write::document(&files(EVERY_KEY).objects), &cluster(EVERY_KEY), true);
    assert!(same.steps.is_empty() && same.objects.is_empty() && same.left.is_empty(), "{same:?}");
}

#[test]
fn only_what_differs_is_changed() {
    let cluster = cluster("[connector.a]\nmax_size = \"50MB\"\ncomment = \"x\"\nfrom = [\"10.0.0.1\", \"10.0.0.2\"]");
    let plan = planned(
        "[connector.a]\ncomment = \"y\"\nfrom = [\"10.0.0.2\", { range = \"10.0.0.3\", note = \"new\" }]",
        &cluster,
        false,
    );
    assert_eq!(steps(&plan), ["PutConnector a", "AddAllowlistEntries a", "RemoveAllowlistEntries a"]);
    let Change::PutConnector(request) = &plan.steps[0].change else { panic!("{plan:?}") };
    let connector = request.connector.as_ref().unwrap();
    assert_eq!((connector.comment.as_deref(), connector.max_message_size), (Some("y"), Some(36 << 20)));
    assert_eq!((connector.enabled, request.options.as_ref().unwrap().if_revision), (None, Some(7)));
    assert_eq!(
        show::text(&plan),
        "~ connector a\n    comment            x -> y\n    max_message_size   50MB -> 36MB\n    remote_ip_ranges   - 10.0.0.1\n\
         \x20                      + 10.0.0.3 (new)\n"
    );
}

#[test]
fn a_range_that_ends_never_begins_without_its_end() {
    let empty = cluster("");
    let plan = planned("[connector.a]\nfrom = { range = \"10.0.0.1\", expires = \"2027-01-01\" }", &empty, false);
    assert_eq!(steps(&plan), ["PutConnector a", "AddAllowlistEntries a", "PutConnector a"]);
    let enabled = |at: usize| match &plan.steps[at].change {
        Change::PutConnector(request) => request.connector.as_ref().unwrap().enabled,
        other => panic!("{other:?}"),
    };
    assert_eq!((enabled(0), enabled(2)), (Some(false), Some(true)));
    assert_eq!(steps(&planned("[connector.a]\nfrom = \"10.0.0.1\"", &empty, false)), ["PutConnector a"]);
}

#[test]
fn a_range_that_grows_partly_is_replaced_at_once() {
    let cluster = cluster("[connector.a]\nfrom = \"10.0.0.10-10.0.0.20\"");
    let plan = planned("[connector.a]\nfrom = \"10.0.0.15-10.0.0.30\"", &cluster, false);
    assert_eq!(steps(&plan), ["PutConnector a", "AddAllowlistEntries a"]);
}

#[test]
fn prune_deletes_only_kinds_that_the_files_have() {
    let cluster = cluster(EVERY_KEY);
    let text = "[route]\n[settings]\npostmaster = \"admin@corp.example\"";
    let kept = planned(text, &cluster, false);
    assert_eq!(kept.left, ["setting dhcp_ranges", "setting relay_addresses_max", "route partner.example"]);
    assert!(kept.steps.is_empty());
    assert_eq!(steps(&planned(text, &cluster, true)), ["SetSettings ", "DeleteRoute partner.example"]);
}

#[test]
fn a_file_without_tls_keeps_the_mode_of_a_login() {
    let route = |keys: &str| format!("[route.default]\naddress_spaces = \"*\"\nto = \"hub\"\n{keys}");
    let with_login = |keys: &str| route(&format!("auth_user = \"relay\"\n{keys}"));
    let [opportunistic, required] = ["tls = \"opportunistic\"", "tls = \"required\""];
    for (stored, file, expected) in [
        (with_login(opportunistic), with_login(""), None),
        (with_login(required), with_login(""), None),
        (with_login(required), with_login(opportunistic), Some("required -> opportunistic")),
        (route(""), with_login(""), Some("opportunistic -> verified")),
        (route(""), with_login(opportunistic), None),
        (route(required), route(""), Some("required -> opportunistic")),
    ] {
        let plan = planned(&file, &cluster(&stored), false);
        let tls = plan.objects.iter().flat_map(|object| &object.differences).find(|one| one.field == "tls");
        assert_eq!(tls.map(|one| format!("{} -> {}", one.before, one.after)).as_deref(), expected, "{stored}\n{file}");
    }
}

#[test]
fn new_objects_without_a_secret_come_with_their_command() {
    let plan = planned(
        "[credential.erp]\nsenders = [\"erp@corp.example\", \"*\"]\n[credential.mfp]\nsenders = \"*\"\n\
         certificates = \"dns:mfp\"\n[route.default]\naddress_spaces = \"*\"\nto = \"hub\"\nauth_user = \"relay\"\n\
         [certificate.smtp]",
        &cluster(""),
        false,
    );
    let refusal = secrets::refuse(&plan.missing).unwrap_err().render(Format::Table);
    for words in [
        "posthousectl credential create erp --sender erp@corp.example --sender '*' --generate",
        "POSTHOUSECTL_PASSWORD_ERP",
        "posthousectl route add '*' --name default --to hub:25 --auth-user relay --auth-password-file FILE",
        "POSTHOUSECTL_ROUTE_PASSWORD_DEFAULT",
        "posthousectl tls import smtp --cert FILE --key FILE",
        "relay.toml:",
    ] {
        assert!(refusal.contains(words), "{words}\n{refusal}");
    }
    assert!(!refusal.contains("mfp"), "a certificate is enough: {refusal}");
}

#[test]
fn files_have_each_kind_with_settings_or_a_history() {
    let is_configuration = |kind: &&ObjectKind| kind.has_history() || kind.title().is_some();
    // Ranges are a part of their connector.
    for stored in ObjectKind::ALL.iter().filter(is_configuration).filter(|kind| **kind != ObjectKind::AllowlistEntry) {
        assert!(Kind::all().any(|kind| kind.row().stored == Some(*stored)), "configuration/kinds.rs lacks {stored:?}");
    }
}

#[test]
fn each_setting_of_a_kind_reaches_its_request() {
    for kind in Kind::all().filter(|kind| *kind != Kind::Settings) {
        for key in kind.settings().map(|setting| setting.key()) {
            let canonical = (kind.row().canonical)("a", &vec![(key.to_owned(), kind.default_of(key))]);
            assert!(canonical.is_ok(), "{kind:?} {key}: {canonical:?}");
        }
    }
}

#[test]
fn exports_say_where_each_secret_comes_from() {
    for (kind, secret) in Kind::all().filter_map(|kind| Some((kind, kind.row().secret?))) {
        let line = SECRETS.lines().find(|line| line.starts_with(&format!("#   {} ", kind.word())));
        let mut words = secret.keys.iter().chain([&secret.variable]);
        assert!(words.all(|word| line.is_some_and(|line| line.contains(word))), "{kind:?}: {line:?}");
    }
}

#[test]
fn a_directory_is_not_tried_without_its_password() {
    let text = "[alert.ops]\n[directory.corp]\nservers = \"ldaps://dc1.corp.example\"\nuser = \"svc@corp.example\"";
    let plan = planned(text, &cluster(""), false);
    assert_eq!((steps(&plan), plan.missing.len()), (vec!["PutAlert ops".to_owned()], 2));
    let pruned = planned("[alert]\n[directory]", &cluster(text), true);
    assert_eq!(steps(&pruned), ["DeleteAlert ops", "DeleteDirectory corp"]);
}
