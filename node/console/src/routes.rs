//! The table of all addresses. The router and the page `/roles` read it.

use std::sync::LazyLock;

use posthouse_policy::state::Task;

use crate::changes::{self, Action};
use crate::pages::clients::{card, devices};
use crate::pages::receiving::{certificates, connectors, directories, logins};
use crate::pages::sending::{aliases, dkim, domains, routes};
use crate::pages::{
    alerts, audit, backup, exports, history, messages, messages_csv, nodes, overview, people, queue, reports, roles,
    search, settings, setup,
};
use crate::sign_in;
use crate::sitemap::{Address, Section};
use crate::visit::{Answer, Handler, Role, handler};

pub(crate) struct Route {
    pub(crate) path: &'static str,
    pub(crate) title: &'static str,
    pub(crate) section: Option<Section>,
    /// The role that the service asks for; `None`: no sign-in is needed.
    pub(crate) role: Option<Role>,
    pub(crate) get: Option<Handler<Answer>>,
    pub(crate) post: Option<Handler<Answer>>,
    /// If it searches messages, devices or records: the command under whose name the audit trail has that.
    pub(crate) search: Option<&'static str>,
}

impl Route {
    const fn searching(self, command: &'static str) -> Self {
        Self { search: Some(command), ..self }
    }
}

/// A handler from an `async fn` that makes a page.
macro_rules! page {
    ($function:path) => {
        |visit| Box::pin(async { $function(visit).await.map(Answer::Page) })
    };
}

const fn view(path: &'static str, title: &'static str, section: Section, get: Handler<Answer>) -> Route {
    Route {
        path,
        title,
        section: Some(section),
        role: Some(Task::View.role()),
        get: Some(get),
        post: None,
        search: None,
    }
}

/// A POST, because it connects somewhere or has a password.
const fn test(path: &'static str, title: &'static str, section: Section, task: Task, post: Handler<Answer>) -> Route {
    Route { path, title, section: Some(section), role: Some(task.role()), get: None, post: Some(post), search: None }
}

const fn open(
    path: &'static str,
    title: &'static str,
    get: Option<Handler<Answer>>,
    post: Option<Handler<Answer>>,
) -> Route {
    Route { path, title, section: None, role: None, get, post, search: None }
}

const PAGES: &[Route] = &[
    open("/sign-in", "Sign in", Some(page!(sign_in::page)), Some(handler!(sign_in::sign_in))),
    open("/invitation", "Accept an invitation", Some(page!(sign_in::page)), Some(handler!(sign_in::sign_in))),
    open("/sign-in/oidc", "Sign in by OpenID Connect", Some(handler!(sign_in::begin_oidc)), None),
    open("/sign-in/oidc/return", "Return from the OpenID provider", Some(handler!(sign_in::finish_oidc)), None),
    open("/sign-out", "Sign out", None, Some(handler!(sign_in::sign_out))),
    view("/", "Overview", Section::Overview, page!(overview::page)),
    view("/setup", "Setup", Section::Setup, page!(setup::page)),
    test("/setup/basics", "Save the first step", Section::Setup, Task::Administer, handler!(setup::save_basics)),
    test("/setup/test-message", "Send a test message", Section::Setup, Task::Test, handler!(setup::send)),
    view("/search", "Search", Section::Messages, handler!(search::page)).searching("message trace"),
    view("/messages", "Messages", Section::Messages, page!(messages::page)).searching("message trace"),
    view("/messages.csv", "Messages as CSV", Section::Messages, handler!(messages_csv::file)),
    view("/devices", "Devices", Section::Devices, page!(devices::page)).searching("device list"),
    view("/devices.csv", "Devices as CSV", Section::Devices, handler!(exports::devices)),
    view("/devices/test", "Test an address", Section::Devices, page!(devices::test)),
    view("/devices/card", "Settings card", Section::Devices, page!(card::page)),
    open("/ca.pem", "The certificate of the cluster's CA", Some(handler!(card::authority)), None),
    view("/queue", "Queue", Section::Queue, page!(queue::page)).searching("queue list"),
    view("/queue.csv", "The queue as CSV", Section::Queue, handler!(exports::queue)),
    view("/reports", "Reports", Section::Reports, page!(reports::page)).searching("report"),
    view("/reports/list", "One list of a report", Section::Reports, handler!(reports::list)).searching("report"),
    view("/connectors", "Receive connectors", Section::Connectors, handler!(connectors::list)),
    view("/ranges.csv", "Ranges as CSV", Section::Connectors, handler!(exports::ranges)),
    view("/connector", "One connector with its ranges", Section::Connectors, page!(connectors::one)),
    view("/directories", "Directories", Section::Directories, handler!(directories::page)),
    test("/directories/test", "Test a directory", Section::Directories, Task::Test, page!(directories::test)),
    view("/logins", "Device logins", Section::Logins, handler!(logins::page)),
    view("/certificates", "Certificates", Section::Certificates, handler!(certificates::page)),
    view("/routes", "Routes", Section::Routes, handler!(routes::page)),
    test("/routes/test", "Test a route", Section::Routes, Task::Test, page!(routes::test)),
    view("/domains", "Domains", Section::Domains, handler!(domains::page)),
    view("/aliases", "Aliases and rewrites", Section::Aliases, handler!(aliases::page)),
    view("/dkim", "DKIM", Section::Dkim, handler!(dkim::page)),
    test("/dkim/check", "Check DKIM records", Section::Dkim, Task::View, page!(dkim::check_records)),
    view("/nodes", "Nodes and fronts", Section::Nodes, page!(nodes::page)),
    view("/alerts", "Alerts", Section::Alerts, handler!(alerts::page)),
    test("/alerts/test", "Test an alert", Section::Alerts, Task::Test, page!(alerts::test)),
    view("/backup", "Backup", Section::Backup, page!(backup::page)),
    test("/backup/download", "Download a backup", Section::Backup, Task::Administer, handler!(backup::download)),
    view("/history", "History", Section::History, page!(history::page)),
    view("/history.csv", "History as CSV", Section::History, handler!(history::csv)),
    view("/settings", "Settings", Section::Settings, handler!(settings::page)),
    view("/people", "People", Section::People, handler!(people::page)),
    view("/tokens", "API tokens", Section::Tokens, handler!(people::tokens)),
    view("/Posthouse.psm1", "The PowerShell module", Section::Tokens, handler!(people::powershell_module)),
    Route {
        role: Some(Task::Administer.role()),
        ..view("/audit", "Audit", Section::Audit, handler!(audit::page)).searching("audit")
    },
    view("/roles", "What each role may do", Section::People, page!(roles::page)),
];

/// Every address that answers with a page or for one.
pub(crate) fn all() -> impl Iterator<Item = Route> {
    let of_action = |&Action { path, title, section, role, .. }: &Action| {
        let steps: Handler<Answer> = page!(changes::page);
        Route {
            path,
            title,
            section: Some(section),
            role: Some(role),
            get: Some(steps),
            post: Some(steps),
            search: None,
        }
    };
    PAGES.iter().map(|route| Route { ..*route }).chain(changes::ACTIONS.iter().map(of_action))
}

pub(crate) static ADDRESSES: LazyLock<Vec<Address>> = LazyLock::new(|| {
    let address = |Route { path, title, role, get, post, .. }| {
        let methods = [get.map(|_| "GET"), post.map(|_| "POST")].into_iter().flatten().collect();
        Address { path, title, role, methods }
    };
    all().map(address).collect()
});
