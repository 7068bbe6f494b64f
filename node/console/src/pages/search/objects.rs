//! The configured objects and the pages that have the words of a search. A kind that the role may not list is left out.

use http::StatusCode;
use posthouse_client::connector::values;
use posthouse_client::words::senders;
use posthouse_proto::rpc;
use posthouse_proto::v1;
use posthouse_runtime::search_words::SearchWords;

use crate::failure::Failure;
use crate::pages::receiving::connectors::who_may;
use crate::params::url;
use crate::sitemap::{DAILY, GROUPS, Section};
use crate::visit::{ROWS, Visit};

pub(super) const RANGES: [&str; 2] = ["range", "ranges"];
/// Pages of aliases that are read, unless a file is asked for.
const ALIAS_PAGES_MAX: usize = 5;

pub(super) struct Hit {
    pub(super) name: String,
    pub(super) detail: String,
    pub(super) address: String,
    /// `None`: it cannot be switched off.
    pub(super) is_on: Option<bool>,
}

/// The hits of one kind.
pub(super) struct Kind {
    /// Singular and plural.
    pub(super) nouns: [&'static str; 2],
    pub(super) icon: &'static str,
    pub(super) hits: Vec<Hit>,
}

pub(super) struct Objects {
    words: SearchWords,
    pub(super) kinds: Vec<Kind>,
    /// The kinds that may have further hits.
    pub(super) unfinished: Vec<&'static str>,
}

/// The objects of a call without arguments.
macro_rules! all {
    ($visit:expr, $call:ident . $field:ident) => {
        Box::pin($visit.ask(rpc::$call, &v1::ListRequest::default())).await.map(|reply| reply.$field)
    };
}

pub(super) async fn find(visit: &Visit, word: &str) -> Objects {
    let mut found = Objects { words: SearchWords::parse(word), kinds: Vec::new(), unfinished: Vec::new() };
    found.add_receiving(visit, word).await;
    found.add_sending(visit).await;
    found.add_cluster(visit).await;
    found
}

impl Objects {
    async fn add_receiving(&mut self, visit: &Visit, text: &str) {
        self.add(["login", "logins"], "key", all!(visit, ListCredentials.credentials), |login| {
            let sends = format!("May send as {}", senders(&login).join(", "));
            let is_on = Some(login.enabled() && !login.expired);
            Hit { is_on, ..listed(Section::Logins, &login.user, &[login.note(), login.owner(), login.group(), &sends]) }
        });
        let connectors = all!(visit, ListConnectors.connectors).map(|mut all| {
            all.retain(|one| self.words.are_in([one.name.as_str(), one.comment()]));
            all
        });
        self.add(["connector", "connectors"], "in", connectors, |one| Hit {
            is_on: Some(one.enabled()),
            ..hit(url("/connector", &[("name", &one.name)]), &one.name, &[one.comment(), &who_may(&one)])
        });
        let request = v1::ListAllowlistEntriesRequest { text: text.to_owned(), limit: ROWS, ..Default::default() };
        let ranges = visit.ask(rpc::ListAllowlistEntries, &request).await;
        self.unfinished.extend(ranges.as_ref().is_ok_and(|reply| reply.more).then_some(RANGES[1]));
        self.add(RANGES, "in", ranges.map(|reply| reply.entries), |one| range_hit(&one));
        self.add(["directory", "directories"], "people", all!(visit, ListDirectories.directories), |one| {
            listed(Section::Directories, &one.name, &[&values(&one.servers).join(", ")])
        });
        self.add(["certificate", "certificates"], "key", all!(visit, ListCertificates.certificates), |one| {
            listed(Section::Certificates, &one.name, &[&one.names.join(", ")])
        });
    }

    async fn add_sending(&mut self, visit: &Visit) {
        self.add(["route", "routes"], "out", all!(visit, ListRoutes.routes), |one| {
            let [domains, hosts] = [&one.address_spaces, &one.smart_hosts].map(|list| values(list).join(", "));
            Hit { is_on: Some(one.enabled()), ..listed(Section::Routes, &one.name, &[one.comment(), &domains, &hosts]) }
        });
        self.add(["domain", "domains"], "mail", all!(visit, ListDomains.domains), |one| {
            listed(Section::Domains, &one.name, &[])
        });
        let aliases = self.aliases(visit).await;
        self.add(["alias", "aliases"], "swap", aliases, |one| {
            listed(Section::Aliases, &one.pattern, &[&one.to.join(", ")])
        });
        self.add(["DKIM key", "DKIM keys"], "key", all!(visit, ListDkimKeys.keys), |one| {
            listed(Section::Dkim, &one.domain, &[&one.selector])
        });
    }

    async fn add_cluster(&mut self, visit: &Visit) {
        self.add(["node", "nodes"], "nodes", Ok(visit.visitor.nodes.clone()), |name| {
            listed(Section::Nodes, &name, &[])
        });
        self.add(["alert", "alerts"], "warn", all!(visit, ListAlerts.alerts), |one| {
            listed(Section::Alerts, &one.name, &[])
        });
        self.add(["account", "accounts"], "people", all!(visit, ListAdministrators.administrators), |one| {
            listed(if one.has_token { Section::Tokens } else { Section::People }, &one.name, &[&one.role])
        });
        self.add(["setting", "settings"], "set", all!(visit, ListSettings.settings), |one| {
            hit(Section::Settings.entry().0.to_owned(), &one.key.replace('_', " "), &[&one.key])
        });
        let sections = DAILY.iter().map(|(section, _)| *section).chain(GROUPS.iter().flat_map(|group| group.sections));
        let pages =
            sections.map(Section::entry).filter(|(path, _)| visit.role_for(path).is_some_and(|role| visit.has(role)));
        self.add(["page", "pages"], "next", Ok(pages.collect()), |(path, title)| hit(path.to_owned(), title, &[]));
    }

    async fn aliases(&mut self, visit: &Visit) -> Result<Vec<v1::AddressRule>, Failure> {
        let (mut found, mut after) = (Vec::new(), String::new());
        let pages_max = if visit.params.text("csv").is_empty() { ALIAS_PAGES_MAX } else { usize::MAX };
        for _ in 0..pages_max {
            let request = v1::ListAddressRulesRequest { kind: "alias".to_owned(), after, ..Default::default() };
            let reply = visit.ask(rpc::ListAddressRules, &request).await?;
            found.extend(reply.rules.into_iter().filter(|one| self.words.are_in(one.to.iter().chain([&one.pattern]))));
            after = reply.next;
            if after.is_empty() {
                return Ok(found);
            }
        }
        self.unfinished.push("aliases");
        Ok(found)
    }

    fn add<T>(
        &mut self,
        nouns: [&'static str; 2],
        icon: &'static str,
        all: Result<Vec<T>, Failure>,
        hit: impl Fn(T) -> Hit,
    ) {
        self.unfinished
            .extend(all.as_ref().is_err_and(|failure| failure.status != StatusCode::FORBIDDEN).then_some(nouns[1]));
        let hits: Vec<Hit> =
            all.into_iter().flatten().map(hit).filter(|hit| self.words.are_in([&hit.name, &hit.detail])).collect();
        if !hits.is_empty() {
            self.kinds.push(Kind { nouns, icon, hits });
        }
    }
}

pub(super) fn range_hit(entry: &v1::AllowlistEntry) -> Hit {
    let address = url("/connector", &[("name", &entry.connector), ("find", &entry.range)]);
    hit(address, &entry.range, &[&entry.note, &entry.owner, &entry.ticket])
}

/// An object that is a row on the page of its kind.
fn listed(section: Section, name: &str, details: &[&str]) -> Hit {
    hit(url(section.entry().0, &[("find", name)]), name, details)
}

fn hit(address: String, name: &str, details: &[&str]) -> Hit {
    let details: Vec<&str> = details.iter().copied().filter(|text| !text.is_empty()).collect();
    Hit { name: name.to_owned(), detail: details.join(" · "), address, is_on: None }
}
