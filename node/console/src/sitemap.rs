//! What a page may know about other pages: their addresses, roles and places in the navigation.

use posthouse_policy::state::AdministratorRole;

/// A row of the router's table, without its handlers.
pub(crate) struct Address {
    pub(crate) path: &'static str,
    pub(crate) title: &'static str,
    /// `None`: no sign-in is needed.
    pub(crate) role: Option<AdministratorRole>,
    pub(crate) methods: Vec<&'static str>,
}

/// An entry of the navigation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Section {
    Setup,
    Overview,
    Messages,
    Devices,
    Queue,
    Reports,
    Connectors,
    Logins,
    Directories,
    Certificates,
    Routes,
    Domains,
    Aliases,
    Dkim,
    Nodes,
    Alerts,
    Backup,
    Settings,
    People,
    Tokens,
    History,
    Audit,
}

/// Entries that are unfolded only while one of them is open.
pub(crate) struct Group {
    pub(crate) title: &'static str,
    pub(crate) summary: &'static str,
    pub(crate) icon: &'static str,
    pub(crate) sections: [Section; 4],
}

/// The entries above the groups, with their icons.
pub(crate) const DAILY: [(Section, &str); 6] = [
    (Section::Setup, "flag"),
    (Section::Overview, "home"),
    (Section::Messages, "mail"),
    (Section::Devices, "device"),
    (Section::Queue, "queue"),
    (Section::Reports, "chart"),
];

pub(crate) const GROUPS: [Group; 4] = [
    Group {
        title: "Receiving",
        summary: "Connectors, logins, TLS",
        icon: "in",
        sections: [Section::Connectors, Section::Logins, Section::Directories, Section::Certificates],
    },
    Group {
        title: "Sending",
        summary: "Routes, domains, aliases",
        icon: "out",
        sections: [Section::Routes, Section::Domains, Section::Aliases, Section::Dkim],
    },
    Group {
        title: "Cluster",
        summary: "Nodes, alerts, backup",
        icon: "nodes",
        sections: [Section::Nodes, Section::Alerts, Section::Backup, Section::Settings],
    },
    Group {
        title: "People and audit",
        summary: "Roles, tokens, history",
        icon: "people",
        sections: [Section::People, Section::Tokens, Section::History, Section::Audit],
    },
];

impl Section {
    /// Its address and title.
    pub(crate) fn entry(self) -> (&'static str, &'static str) {
        match self {
            Self::Setup => ("/setup", "Setup"),
            Self::Overview => ("/", "Overview"),
            Self::Messages => ("/messages", "Messages"),
            Self::Devices => ("/devices", "Devices"),
            Self::Queue => ("/queue", "Queue"),
            Self::Reports => ("/reports", "Reports"),
            Self::Connectors => ("/connectors", "Receive connectors"),
            Self::Logins => ("/logins", "Device logins"),
            Self::Directories => ("/directories", "Directories"),
            Self::Certificates => ("/certificates", "Certificates"),
            Self::Routes => ("/routes", "Routes"),
            Self::Domains => ("/domains", "Domains"),
            Self::Aliases => ("/aliases", "Aliases"),
            Self::Dkim => ("/dkim", "DKIM"),
            Self::Nodes => ("/nodes", "Nodes and fronts"),
            Self::Alerts => ("/alerts", "Alerts"),
            Self::Backup => ("/backup", "Backup"),
            Self::Settings => ("/settings", "Settings"),
            Self::People => ("/people", "People"),
            Self::Tokens => ("/tokens", "API tokens"),
            Self::History => ("/history", "History"),
            Self::Audit => ("/audit", "Audit"),
        }
    }
}
