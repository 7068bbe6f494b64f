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
    Overview,
    Messages,
    Devices,
    Queue,
    Connectors,
    Logins,
    Routes,
    Nodes,
    History,
    Settings,
}

pub(crate) const NAVIGATION: [(&str, &[Section]); 3] = [
    ("", &[Section::Overview, Section::Messages, Section::Devices, Section::Queue]),
    ("Mail flow", &[Section::Connectors, Section::Logins, Section::Routes]),
    ("Cluster", &[Section::Nodes, Section::History, Section::Settings]),
];

impl Section {
    /// Its address, title and icon.
    pub(crate) fn entry(self) -> (&'static str, &'static str, &'static str) {
        match self {
            Self::Overview => ("/", "Overview", "home"),
            Self::Messages => ("/messages", "Messages", "mail"),
            Self::Devices => ("/devices", "Devices", "device"),
            Self::Queue => ("/queue", "Queue", "queue"),
            Self::Connectors => ("/connectors", "Receive connectors", "in"),
            Self::Logins => ("/logins", "Logins", "key"),
            Self::Routes => ("/routes", "Routes", "out"),
            Self::Nodes => ("/nodes", "Nodes and fronts", "nodes"),
            Self::History => ("/history", "History", "undo"),
            Self::Settings => ("/settings", "Settings", "set"),
        }
    }
}
