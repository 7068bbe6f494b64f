//! Routes of all importers.

use std::collections::BTreeSet;

use posthouse_client::InputError;
use posthouse_client::words::plain;
use posthouse_policy::route::SmartHost;

use super::findings::Findings;
use super::found::slug;
use crate::configuration::imported::{Imported, Keys};

/// More than a cluster needs.
const ROUTES_MAX: usize = 10_000;
/// A name has 64 characters, and may need a number.
const BASE_CHARS_MAX: usize = 58;

/// The routes that were found, each with another name.
#[derive(Debug, Default)]
pub(super) struct Routes {
    routes: Vec<Imported>,
    names: BTreeSet<String>,
    /// Each route in words, without its name.
    shown: BTreeSet<String>,
}

impl Routes {
    /// Adds a route. It is named after its first address space, as `route add` does, or else as it was.
    ///
    /// # Errors
    /// When a value is not valid.
    pub(super) fn add(&mut self, original: &str, spaces: &[String], keys: Keys) -> Result<(), InputError> {
        let first = spaces.first().map_or("*", String::as_str);
        let usual = if first == "*" { "default" } else { first.trim_start_matches("*.") };
        let is_free = |name: &str| !self.names.contains(name);
        let base = if is_free(usual) { usual.to_owned() } else { slug(original, "") };
        let base: String = base.chars().take(BASE_CHARS_MAX).collect();
        let numbered = (1..).map(|number| if number == 1 { base.clone() } else { format!("{base}-{number}") });
        let name = numbered.take(ROUTES_MAX).find(|name| is_free(name)).unwrap_or_default();
        self.routes.push(Imported::route(&name, &keys)?);
        self.names.insert(name);
        let words = keys.iter().map(|(key, value)| format!("{key} {}", plain(value)));
        self.shown.insert(words.collect::<Vec<_>>().join("; "));
        Ok(())
    }

    /// Adds a login, whose password is never carried over.
    pub(super) fn login(&self, original: &str, user: &str, keys: &mut Keys, findings: &mut Findings) {
        keys.push(("auth_user".to_owned(), user.into()));
        findings.leave_in_files(
            format!("the password of {user} at the next hop of {original}; apply needs it in a file"),
            "auth_password_file = \"FILE\" in routes.toml",
        );
    }

    /// Names where the routes of another server differ from these, which are those of the file `of`.
    pub(super) fn name_differences(&self, of: &str, others: &Self, server: &str, findings: &mut Findings) {
        for route in others.shown.difference(&self.shown) {
            findings.lose(server, format!("route {route}"), format!("the routes of {of} are used"));
        }
        for route in self.shown.difference(&others.shown) {
            findings.lose(server, format!("no route {route}"), format!("the routes of {of} are used"));
        }
    }

    pub(super) fn into_objects(self) -> Vec<Imported> {
        self.routes
    }
}

/// A smart host as Exchange, Postfix and IIS write it: `host`, `[10.0.0.5]`, `10.0.0.5`.
pub(super) fn smart_host(text: &str, port: u16) -> Option<String> {
    let inside = text.trim().trim_start_matches('[').trim_end_matches(']');
    let text = if inside.contains(':') { format!("[{inside}]:{port}") } else { format!("{inside}:{port}") };
    text.parse().ok().map(|host: SmartHost| host.address())
}
