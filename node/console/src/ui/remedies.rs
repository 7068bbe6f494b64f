//! The remedies of a warning as buttons. They are read from the arguments of their commands, never from sentences.

use maud::{Html, html};
use posthouse_proto::v1;

use super::command::Command;
use super::parts::{begin, changes, icon};
use super::text::{sentence, text};
use crate::visit::Visit;

/// The options by which a page or a change selects queued messages. Its fields have the same names.
pub(crate) const QUEUE_FILTERS: [&str; 4] = ["domain", "client-ip", "credential", "state"];

/// What a button takes from the rest of a command.
#[derive(Clone, Copy)]
enum Takes {
    /// Nothing: it opens a page or an empty form.
    Nothing,
    /// The first argument, as this field of a form.
    Name(&'static str),
    /// The verb and the name. With anything more the button would do something else, so there is none.
    VerbAndName,
    /// The verb and the filters, and likewise nothing more.
    Filters,
}

/// The first words of a command, the label of its button, and the address. The first match counts.
const BUTTONS: &[(&str, &str, &str, Takes)] = &[
    ("queue release", "Release", "/change/queue", Takes::Filters),
    ("queue delete", "Delete", "/change/queue", Takes::Filters),
    ("queue retry", "Retry", "/change/queue", Takes::Filters),
    ("quota reset", "Reset the quota", "/change/reset-quota", Takes::Filters),
    ("queue list", "Open queue", "/queue", Takes::Filters),
    ("queue shape", "Open queue", "/queue", Takes::Nothing),
    ("queue quarantine", "Open queue", "/queue", Takes::Nothing),
    ("quota list", "Open reports", "/reports", Takes::Nothing),
    ("message show", "Open the message", "/messages", Takes::Name("id")),
    ("node drain", "Drain", "/change/node", Takes::VerbAndName),
    ("node resume", "Resume", "/change/node", Takes::VerbAndName),
    ("front resume", "Resume", "/change/front", Takes::VerbAndName),
    ("node list", "Open nodes", "/nodes", Takes::Nothing),
    ("node show", "Open nodes", "/nodes", Takes::Nothing),
    ("front list", "Open nodes", "/nodes", Takes::Nothing),
    ("front backends", "Open nodes", "/nodes", Takes::Nothing),
    ("connector set", "Edit the connector", "/change/edit-connector", Takes::Name("name")),
    ("connector enable", "Edit the connector", "/change/edit-connector", Takes::Name("name")),
    ("connector show", "Open the connector", "/connector", Takes::Name("name")),
    ("connector create", "New connector", "/change/new-connector", Takes::Nothing),
    ("allowlist add", "Open connectors", "/connectors", Takes::Nothing),
    ("allowlist remove", "Open the connector", "/connector", Takes::Name("name")),
    ("allowlist lint", "Open connectors", "/connectors", Takes::Nothing),
    ("credential set", "Edit the login", "/change/edit-login", Takes::Name("user")),
    ("credential disable", "Edit the login", "/change/edit-login", Takes::Name("user")),
    ("credential", "Open logins", "/logins", Takes::Nothing),
    ("route add", "Add a route", "/change/new-route", Takes::Nothing),
    ("route show", "Edit the route", "/change/edit-route", Takes::Name("name")),
    ("route set", "Open routes", "/routes", Takes::Nothing),
    ("route test", "Open routes", "/routes", Takes::Nothing),
    ("domain add", "Add a domain", "/change/add-domain", Takes::Nothing),
    ("alias", "Open aliases", "/aliases", Takes::Nothing),
    ("dkim", "Open DKIM", "/dkim", Takes::Nothing),
    ("directory", "Open directories", "/directories", Takes::Nothing),
    ("alert remove", "Remove the alert", "/change/remove-alert", Takes::Name("name")),
    ("alert", "Open alerts", "/alerts", Takes::Nothing),
    ("tls import", "Import a certificate", "/change/import-certificate", Takes::Nothing),
    ("backup create", "Save a backup", "/backup", Takes::Nothing),
    ("settings set", "Edit the settings", "/change/settings", Takes::Nothing),
    ("history list", "Open history", "/history", Takes::Nothing),
    ("user remove", "Open people", "/people", Takes::Nothing),
    ("api-token", "Open API tokens", "/tokens", Takes::Nothing),
    ("user invite", "Open people", "/people", Takes::Nothing),
    ("user set", "Open people", "/people", Takes::Nothing),
];

/// Label, path and fields.
type Button<'a> = (&'a str, &'a str, Vec<(&'a str, &'a str)>);

fn button(remedy: &v1::Remedy) -> Option<Button<'_>> {
    let words: Vec<&str> = remedy.arguments.iter().map(String::as_str).collect();
    if let ["sudo", "posthouse", "setup", "--join", "--replaces", name] = words[..] {
        return Some(("Replace", "/change/add-machine", vec![("replaces", name)]));
    }
    let ["posthousectl", noun, verb, ref rest @ ..] = words[..] else { return None };
    if let ("route", "set", [name, "--oauth-secret-file" | "--auth-password-file", _]) = (noun, verb, rest) {
        return Some(("New secret", "/change/route-secret", vec![("name", name)]));
    }
    let &(_, label, path, takes) =
        BUTTONS.iter().find(|(own, ..)| *own == noun || own.split_once(' ') == Some((noun, verb)))?;
    let fields = match (takes, rest) {
        (Takes::Nothing, _) => Vec::new(),
        (Takes::Name(field), [name, ..]) => vec![(field, *name)],
        (Takes::VerbAndName, [name]) => vec![("verb", verb), ("name", *name)],
        (Takes::Filters, _) => {
            let filters = rest.chunks(2).map(|pair| {
                Some((pair[0].strip_prefix("--").filter(|name| QUEUE_FILTERS.contains(name))?, *pair.get(1)?))
            });
            filters.chain([Some(("verb", verb))]).collect::<Option<_>>()?
        }
        _ => return None,
    };
    Some((label, path, fields))
}

/// The buttons of these remedies; `None` if the console has none of them.
pub(crate) fn buttons(visit: &Visit, remedies: &[v1::Remedy]) -> Option<Html> {
    let mut all: Vec<Button<'_>> = remedies.iter().filter_map(button).collect();
    all.dedup();
    let all: Vec<_> = all.iter().map(|(label, path, fields)| begin(label, path, fields)).collect();
    (!all.is_empty()).then(|| changes(visit, "", &all))
}

/// The remedies that are advice in words, and, folded away, the commands.
pub(crate) fn advice(remedies: &[v1::Remedy]) -> Html {
    let (words, commands): (Vec<_>, Vec<_>) = remedies.iter().partition(|remedy| remedy.command.is_empty());
    let needs_shell = commands.iter().any(|remedy| button(remedy).is_none());
    html! {
        @for remedy in words { p.muted.small { (text(&sentence(&remedy.condition))) } }
        @if !commands.is_empty() {
            details.shell.small {
                summary { (if needs_shell { "What to do in a shell" } else { "The same as a command" }) }
                @for remedy in commands { (Command::remedy(remedy)) }
            }
        }
    }
}

/// The warnings about a change or a test, as lines of a list of checks.
pub(crate) fn warnings(visit: &Visit, warnings: &[v1::Warning]) -> Html {
    html! { @for warning in warnings { li.warn { (icon("warn")) div.remedied {
        (text(&sentence(&warning.text)))
        @if let Some(buttons) = buttons(visit, &warning.remedies) { div.row { (buttons) } }
        (advice(&warning.remedies))
    } } } }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_button_never_does_more_than_its_command() {
        for (line, expected) in [
            (
                "posthousectl queue delete --state held --credential erp",
                Some("/change/queue?state=held&credential=erp&verb=delete"),
            ),
            ("posthousectl queue delete --state held --sender a@corp.example", None),
            ("posthousectl queue delete 0AYVH4CMM0800", None),
            ("posthousectl queue retry --all", None),
            ("posthousectl node resume n2", Some("/change/node?verb=resume&name=n2")),
            ("posthousectl node drain n2 --force", None),
            ("posthousectl route set m365 --oauth-secret-file FILE", Some("/change/route-secret?name=m365")),
            ("sudo posthouse setup --join --replaces n3", Some("/change/add-machine?replaces=n3")),
            ("sudo posthousectl queue list", None),
        ] {
            let remedy = v1::Remedy { arguments: line.split(' ').map(str::to_owned).collect(), ..Default::default() };
            let found = button(&remedy).map(|(_, path, fields)| crate::params::url(path, &fields));
            assert_eq!(found.as_deref(), expected, "{line}");
        }
    }
}
