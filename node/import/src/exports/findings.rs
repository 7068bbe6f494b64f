//! What an import reports beside the files: what has no counterpart here, and what is left to do by hand.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// Equal remarks about several objects are one.
#[derive(Debug, Default)]
pub(super) struct Findings {
    lost: BTreeMap<(String, String), BTreeSet<String>>,
    to_do: Vec<Task>,
    /// The same tasks, to find one among many.
    known: BTreeSet<Task>,
    /// Connectors that Exchange makes for itself, and that were left out.
    pub(super) built_in: usize,
}

/// Something that was not carried over.
#[derive(Debug, Serialize, Deserialize)]
pub struct Lost {
    pub what: String,
    pub why: String,
    /// The objects that had it there.
    pub of: Vec<String>,
}

/// A step that remains.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Task {
    pub what: String,
    /// The command, or the line of a file.
    pub command: String,
    /// The connector that it needs; empty if none.
    #[serde(skip)]
    connector: String,
    /// It concerns the files that `posthousectl import` writes.
    #[serde(skip)]
    pub(crate) is_about_files: bool,
}

impl Findings {
    /// `what` of the object `of` has no counterpart.
    pub(super) fn lose(&mut self, of: &str, what: impl Into<String>, why: impl Into<String>) {
        self.lost.entry((what.into(), why.into())).or_default().insert(of.to_owned());
    }

    pub(super) fn leave(&mut self, what: impl Into<String>, command: impl ToString) {
        self.leave_for("", what, command);
    }

    /// A task that is needless if `connector` is not imported.
    pub(super) fn leave_for(&mut self, connector: &str, what: impl Into<String>, command: impl ToString) {
        self.add(Task {
            what: what.into(),
            command: command.to_string(),
            connector: connector.to_owned(),
            is_about_files: false,
        });
    }

    /// A task that is needless if no files are written.
    pub(super) fn leave_in_files(&mut self, what: String, command: &str) {
        self.add(Task { what, command: command.to_owned(), connector: String::new(), is_about_files: true });
    }

    fn add(&mut self, task: Task) {
        if self.known.insert(task.clone()) {
            self.to_do.push(task);
        }
    }

    /// The open-relay guard will refuse the files.
    pub(super) fn leave_consent(&mut self, what: String) {
        self.leave_in_files(what, "posthousectl apply -f DIR --accept-risk --reason TEXT");
    }

    /// A connector opens no socket, so each port beside the usual ones needs a service in the node file.
    pub(super) fn leave_services(&mut self, connector: &str, ports: &BTreeSet<u16>) {
        for port in ports.iter().filter(|port| ![25, 465, 587].contains(*port)) {
            let what = format!("a service for port {port} in each node file, for connector {connector}");
            self.leave(what, format!("[[smtp]] listen = \"0.0.0.0:{port}\", service_port = {port}"));
        }
    }

    /// Removes the tasks for a connector.
    pub(super) fn cancel(&mut self, connector: &str) {
        self.to_do.retain(|task| task.connector != connector);
        self.known.retain(|task| task.connector != connector);
    }

    pub(super) fn lost(&self) -> Vec<Lost> {
        let lost = |((what, why), of): (&(String, String), &BTreeSet<String>)| Lost {
            what: what.clone(),
            why: why.clone(),
            of: of.iter().cloned().collect(),
        };
        self.lost.iter().map(lost).collect()
    }

    pub(super) fn to_do(&self) -> &[Task] {
        &self.to_do
    }
}
