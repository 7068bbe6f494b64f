//! Random configurations of Postfix.

use std::fmt::Write as _;
use std::path::Path;

use posthouse_tests::dice::Dice;

use super::next_hop::{ADDRESS, PORTS};

/// The second octets of the clients' addresses. The third octet is the number of the configuration.
pub(super) const NETWORKS: [u8; 8] = [20, 20, 20, 20, 21, 22, 23, 24];

/// Writes the tables into `dir`, and returns `main.cf`.
pub(super) fn roll(dice: &mut Dice, number: u8, dir: &Path) -> String {
    let [usual, other] = PORTS.map(|port| format!("[{ADDRESS}]:{port}"));
    let mut main_cf = format!("mydomain = corp.example\nmydestination =\nrelayhost = {usual}\n");
    for (name, values) in PARAMETERS {
        match *dice.one_of(values) {
            "" => {}
            value => writeln!(main_cf, "{name} = {}", value.replace(".N.", &format!(".{number}."))).unwrap(),
        }
    }

    for (name, lines) in TABLES {
        let chosen = lines.iter().filter(|_| dice.roll(3) > 0).map(|line| format!("{line}\n"));
        let text = chosen.collect::<String>().replace(".N.", &format!(".{number}.")).replace("OTHER", &other);
        std::fs::write(dir.join(name), text).unwrap();
    }
    main_cf
}

/// The aliases that lead into an accepted domain from a domain that may not be one.
pub(super) fn inward_aliases(main_cf: &str, dir: &Path) -> Vec<&'static str> {
    let table = std::fs::read_to_string(dir.join("virtual")).unwrap();
    let aliases = [
        ("@branch.example @", "@branch.example"),
        ("root ops@", "root@partner.example"),
        ("root ops@", "root@former.example"),
    ];
    let is_used = |line: &str| main_cf.contains("virtual_alias_maps") && table.contains(line);
    aliases.into_iter().filter(|(line, _)| is_used(line)).map(|(_, alias)| alias).collect()
}

/// An empty value leaves the parameter out.
const PARAMETERS: &[(&str, &[&str])] = &[
    ("compatibility_level", &["2", "3.6"]),
    (
        "mynetworks",
        &[
            "10.20.0.0/16",
            "127.0.0.0/8 10.20.0.0/16, 10.21.0.0/16",
            "!10.20.N.64/27 10.20.0.0/16",
            "10.20.N.0/26 10.20.N.64/26 10.21.N.7",
            "cidr:/etc/postfix/networks",
        ],
    ),
    ("myorigin", &["corp.example", "$mydomain", "partner.example", ""]),
    ("relay_domains", &["corp.example", "corp.example, branch.example", "!lab.corp.example corp.example", ""]),
    ("parent_domain_matches_subdomains", &["", "", "smtpd_access_maps"]),
    (
        "smtpd_relay_restrictions",
        &[
            "",
            "",
            "permit_mynetworks, check_client_access cidr:/etc/postfix/clients, reject_unauth_destination",
            "check_client_access cidr:/etc/postfix/clients, permit_mynetworks, defer_unauth_destination",
            "permit_mynetworks, reject",
        ],
    ),
    (
        "smtpd_client_restrictions",
        &["", "", "check_client_access cidr:/etc/postfix/clients", "permit_mynetworks reject"],
    ),
    (
        "smtpd_recipient_restrictions",
        &["", "", "permit_mynetworks reject_non_fqdn_recipient reject_unauth_destination"],
    ),
    ("smtpd_helo_required", &["", "", "", "yes"]),
    ("smtpd_forbid_bare_newline", &["", "", "", "normalize", "reject"]),
    ("smtpd_client_message_rate_limit", &["", "10", "3"]),
    ("anvil_rate_time_unit", &["", "", "1h"]),
    ("smtpd_client_connection_count_limit", &["", "", "5", "0"]),
    ("smtpd_client_event_limit_exceptions", &["", "", "10.22.0.0/16", "$mynetworks, 10.24.N.0/26", "10.20.N.32/27"]),
    ("smtpd_recipient_limit", &["", "", "30"]),
    ("message_size_limit", &["", "", "20000", "0"]),
    ("virtual_alias_maps", &["", "hash:/etc/postfix/virtual"]),
    ("recipient_canonical_maps", &["", "", "hash:/etc/postfix/canonical"]),
    ("transport_maps", &["", "hash:/etc/postfix/transport"]),
    ("smtpd_sender_restrictions", &["", "", "", "check_sender_access hash:/etc/postfix/senders, reject"]),
    ("default_destination_recipient_limit", &["", "", "20", "100"]),
    ("default_destination_concurrency_limit", &["", "2", "5"]),
    ("maximal_queue_lifetime", &["", "", "1d"]),
];

/// Each line is there in two of three configurations.
const TABLES: &[(&str, &[&str])] = &[
    ("networks", &["10.20.0.0/16 OK", "10.21.N.0/26 OK", "10.24.N.32/27 OK"]),
    ("clients", &["10.20.N.16/28 REJECT", "10.22.N.0/27 DUNNO", "10.22.0.0/16 OK", "10.23.0.0/16 REJECT"]),
    (
        "virtual",
        &[
            "sales@corp.example anna@corp.example, bob@partner.example",
            "all@corp.example sales@corp.example, carl@lab.corp.example",
            "anna@corp.example anna@corp.example, deputy@corp.example",
            "@branch.example @corp.example",
            "root ops@corp.example",
        ],
    ),
    ("senders", &["corp.example OK", "partner.example OK", "branch.example OK", "anna@former.example OK"]),
    ("canonical", &["jdoe@corp.example john.doe@corp.example", "@former.example @partner.example"]),
    (
        "transport",
        &[
            "corp.example smtp:OTHER",
            ".corp.example relay:OTHER",
            "partner.example smtp:OTHER",
            "closed.example error:no mail",
        ],
    ),
];
