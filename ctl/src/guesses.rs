//! Commands and settings that people guess, and what they are called here. A guess gets advice, and is never run.

use clap::Command;
use posthouse_client::replies::Explanation;
use posthouse_policy::advice::command;

/// The fix for `word`, which the command at `path` does not have. `next` is the word after it.
pub(crate) fn fix(tree: &Command, path: &str, word: &str, next: &str) -> Option<String> {
    let [word, next] = [word, next].map(str::to_ascii_lowercase);
    if !path.is_empty() {
        return below(tree, path.trim(), &word);
    }
    if has("setup install init join", &word) {
        return Some(command!("sudo posthouse setup").to_string());
    }
    if let Some(noun) = noun(tree, &word) {
        return below(tree, noun, &next).or_else(|| Some(line(noun, "--help")));
    }
    // The verb may come first: `list connectors`.
    noun(tree, &next).and_then(|noun| below(tree, noun, &word)).or_else(|| phrase("", &word))
}

fn noun<'a>(tree: &'a Command, word: &str) -> Option<&'a str> {
    [Some(word), word.strip_suffix('s'), word.strip_suffix("es")].into_iter().flatten().find_map(|word| {
        let known = tree.find_subcommand(word).map(Command::get_name);
        known.or_else(|| NOUNS.iter().find(|(guesses, _)| has(guesses, word)).map(|(_, noun)| *noun))
    })
}

fn below(tree: &Command, path: &str, verb: &str) -> Option<String> {
    phrase(path, verb).or_else(|| {
        let at = path.split(' ').try_fold(tree, |at, name| at.find_subcommand(name))?;
        let alike = VERBS.iter().filter(|verbs| has(verbs, verb)).flat_map(|verbs| verbs.split(' '));
        let found = [verb].into_iter().chain(alike).find_map(|verb| at.find_subcommand(verb))?;
        Some(line(path, found.get_name()))
    })
}

fn phrase(path: &str, word: &str) -> Option<String> {
    let (_, _, meant) = PHRASES.iter().find(|(at, guesses, _)| *at == path && has(guesses, word))?;
    let remark = REMARKS.iter().find(|(command, _)| command == meant).map(|(_, remark)| format!("{remark}: "));
    Some(format!("{}{}", remark.unwrap_or_default(), command!("posthousectl").words(meant)))
}

fn line(path: &str, last: &str) -> String {
    command!("posthousectl").typed(path.split(' ').chain([last])).to_string()
}

fn has(words: &str, word: &str) -> bool {
    words.split(' ').any(|known| known == word)
}

/// The section of the node file that a name such as `tracking_retention` is about.
pub(crate) fn node_file_section(name: &str) -> Option<Explanation> {
    let name = format!("_{}_", name.to_ascii_lowercase().replace(['-', '.', '[', ']'], "_"));
    // Error codes, and the settings of connectors and routes, have some of the same words.
    if ["_ph_", "_connector_", "_route_"].iter().any(|start| name.starts_with(start)) {
        return None;
    }
    let is_meant = |guesses: &str| guesses.split(' ').any(|guess| name.contains(&format!("_{guess}_")));
    let (_, section, keys) = SECTIONS.iter().find(|(guesses, ..)| is_meant(guesses))?;
    Some(Explanation {
        what: format!("{section} is a section of the node file."),
        why: format!("Each node has its own values for {}.", keys.join(", ")),
        fix: format!("edit {section} in /etc/posthouse/node.toml and restart the node, on one machine at a time"),
    })
}

/// Guesses in the singular, and the command.
const NOUNS: &[(&str, &str)] = &[
    ("login account password auth", "credential"),
    ("certificate cert ssl", "tls"),
    ("smarthost smart-host relayhost send-connector sendconnector transport", "route"),
    ("receive-connector receiveconnector listener", "connector"),
    ("accepted-domain", "domain"),
    ("whitelist acl range ip network", "allowlist"),
    ("admin administrator role", "user"),
    ("token api-key", "api-token"),
    ("ldap ad", "directory"),
    ("client printer scanner", "device"),
    ("server member", "node"),
    ("mail email", "message"),
    ("connection", "session"),
    ("config configuration setting option", "settings"),
    ("webhook notification", "alert"),
    ("stat statistic", "report"),
];

/// Each line has verbs of one meaning.
const VERBS: &[&str] = &[
    "create add new",
    "delete remove rm del",
    "set edit update modify change",
    "show describe info view inspect",
    "test check verify",
];

/// The command that was understood, guesses for its next word, and the command that is meant.
const PHRASES: &[(&str, &str, &str)] = &[
    ("", "undo revert", "history undo"),
    ("", "rollback", "history rollback"),
    ("", "restore", "backup restore"),
    ("", "health", "status"),
    ("", "send sendmail test", "message test"),
    ("", "trace track tracking search", "message trace"),
    ("", "mailq", "queue list"),
    ("", "flush", "queue retry"),
    ("", "quarantine", "queue quarantine list"),
    ("", "drain maintenance", "node drain"),
    ("", "block blocklist blacklist", "queue rules add reject --client-ip RANGE --for 30d"),
    ("audit", "list ls show get search log", "audit"),
    ("", "unlock unblock", LOCKS),
    ("", "renew", "tls request"),
    ("connector", "allow permit add-ip add-range whitelist", "allowlist add"),
    ("connector", "deny disallow remove-ip remove-range", "allowlist remove"),
    ("connector", "rename", COPY),
    ("connector", "copy clone", "connector create NAME --like CONNECTOR"),
    ("credential", "unlock unblock locked", LOCKS),
    ("directory", "unlock unblock locked", LOCKS),
    ("device", "unlock unblock", "session refused --client-ip RANGE"),
    ("node", "token join-token join-line invite replace", "cluster join-token create"),
    ("queue rules add", "--route", ROUTE_RULE),
    ("quota", "add create set new edit limit", "connector set CONNECTOR --recipients-per-hour 500"),
    ("report", "sender senders", "report --by sender"),
    ("report", "device devices clients top", "report --by device"),
    ("report", "domain domains recipients", "report --by domain"),
    ("report", "connector connectors", "report --by connector"),
    ("report", "login logins", "report --by login"),
    ("report", "route routes", "report --by route"),
    ("tls", "csr req order", "tls request"),
    ("vip", "move failover switch", "front drain"),
    ("credential", "reset-password set-password change-password password passwd reset", "credential rotate"),
    ("device", "add create allow", "allowlist add"),
    ("device", "block", "queue rules add reject --client-ip RANGE --for 30d"),
    ("history", "revert", "history undo"),
    ("message", "send submit", "message test"),
    ("message", "list search find track", "message trace"),
    ("node", "suspend pause disable maintenance", "node drain"),
    ("node", "enable undrain", "node resume"),
    ("queue", "suspend pause freeze", "queue hold"),
    ("queue", "resume unhold thaw", "queue release"),
    ("report", "list ls show get", "report"),
    // Not `route disable`, with which mail takes the next route.
    ("route", "suspend pause hold stop", "queue rules add hold --domain DOMAIN --for 2h"),
    ("route", "resume release", "queue rules cancel"),
    ("status", "list show get", "status"),
    ("tls", "add install upload replace", "tls import"),
    ("tls", "renew", "tls request"),
    ("tls", "create new generate", "tls issue"),
    ("user", "reset-password set-password change-password password passwd reset", "user invite"),
];

const LOCKS: &str = "session refused --credential USER";
const COPY: &str = "connector create NEW --like OLD";
const ROUTE_RULE: &str = "queue rules add hold --all --for 2h";

/// What must be said before a command that does not do what was guessed.
const REMARKS: &[(&str, &str)] = &[
    (LOCKS, "a block after wrong passwords ends by itself; this shows what blocks a login, and until when"),
    (COPY, "a connector keeps its name; make a copy, give it the ranges, and delete the old connector"),
    (ROUTE_RULE, "a rule cannot name a route; name its --domain, or hold all mail"),
];

/// For each noun, the commands of other nouns that people look for there.
const NEIGHBOURS: &[(&str, &[&str])] = &[
    ("alias", &["rewrite", "domain"]),
    ("allowlist", &["connector", "explain ip", "device list"]),
    ("connector", &["allowlist add", "explain ip", "credential create", "tls import", "route"]),
    ("credential", &["session refused --credential USER", "directory", "user"]),
    ("device", &["allowlist add", "session refused", "message trace"]),
    ("directory", &["credential create", "credential test", "session refused --credential USER"]),
    ("domain", &["route add", "dkim add", "alias"]),
    ("front", &["vip", "node drain"]),
    ("message", &["queue", "session refused", "report"]),
    ("node", &["cluster join-token create", "front drain", "cluster upgrade"]),
    ("queue", &["message trace", "message resend", "route test"]),
    ("quota", &["connector set --recipients-per-hour 500", "credential set --recipients-per-day 500", "queue release"]),
    ("rewrite", &["alias", "connector set --rewrite-sender ADDRESS"]),
    ("route", &["queue rules add", "domain", "dkim"]),
    ("session", &["explain ip", "log", "device list"]),
    ("tls", &["connector set --tls-certificate-name NAME", "route set --tls verified"]),
    ("user", &["api-token", "credential", "console"]),
    ("vip", &["front list", "front drain"]),
];

pub(crate) fn neighbours(noun: &str) -> &'static [&'static str] {
    NEIGHBOURS.iter().find(|(own, _)| *own == noun).map_or(&[], |(_, commands)| commands)
}

/// Parts of a guessed name, the section, and its main keys. The first row that fits decides.
const SECTIONS: &[(&str, &str, &[&str])] = &[
    ("tracking", "[tracking]", &["max_age", "max_size_mib"]),
    ("protocol_log", "[protocol_log]", &["directory", "max_age", "max_directory_size_mib"]),
    ("log logging loglevel syslog", "[log]", &["level", "output", "format"]),
    (
        "retry message_expiration queue_lifetime delay_notification",
        "[queue]",
        &["message_retry_interval", "message_expiration_timeout", "delay_notification_timeout"],
    ),
    ("dns nameserver nameservers name_servers resolver", "[dns]", &["servers", "timeout"]),
    ("backup", "[backup]", &["directory", "passphrase_file"]),
    ("pickup", "[[pickup]]", &["directory", "connector"]),
    ("proxy_protocol", "[proxy_protocol]", &["trusted"]),
    ("xclient", "[xclient]", &["trusted"]),
    ("console_port console_listen", "[console]", &["listen", "certificate"]),
    ("smtp_port listen", "[[smtp]]", &["listen", "service_port"]),
    ("fqdn hostname data_dir", "[node]", &["fqdn", "data_dir"]),
];

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use clap::error::ErrorKind;

    use super::*;

    #[test]
    fn each_advised_command_exists() {
        let mut tree = crate::cli::command();
        let neighbours = NEIGHBOURS.iter().flat_map(|(noun, commands)| commands.iter().chain([noun]).copied());
        for meant in PHRASES.iter().map(|row| row.2).chain(NOUNS.iter().map(|row| row.1)).chain(neighbours) {
            let line = format!("posthousectl {meant} --help").replace("RANGE", "10.20.31.7");
            let error = tree.try_get_matches_from_mut(line.split(' ')).unwrap_err();
            assert_eq!(error.kind(), ErrorKind::DisplayHelp, "{line}");
        }
    }

    #[test]
    fn each_advised_key_is_in_its_section() {
        let page = include_str!("../../docs/node-file.md");
        for (_, section, keys) in SECTIONS {
            let text = page.split("\n## `").find(|text| text.starts_with(section)).unwrap();
            assert!(keys.iter().all(|key| text.contains(&format!("| `{key}` |"))), "{section}");
        }
    }
}
