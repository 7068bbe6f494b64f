//! Changes, each in three steps: its form, the review of a dry run with its command, and the result with its undo. An
//! action only says what to ask and which call to make.

mod alerts;
mod aliases;
mod call;
mod certificates;
mod cluster;
mod connector_choices;
mod connector_form;
mod connector_use;
mod connectors;
mod directories;
mod dkim;
mod domains;
mod import;
mod logins;
mod messages;
mod new_route;
mod people;
mod plan;
mod ranges;
mod routes;
mod setup;
mod shown;
mod steps;
mod virtual_ips;

pub(crate) use plan::Action;

use posthouse_policy::state::Task;

use crate::failure::Failure;
use crate::sitemap::Section;
use crate::visit::{ChangeKind, Page, Visit, handler};

/// An action with a form.
macro_rules! asked {
    ($path:literal, $title:literal, $section:ident, $task:ident, $form:path, $plan:path) => {
        Action { form: Some(handler!($form)), ..linked!($path, $title, $section, $task, $plan) }
    };
}

/// An action whose form shows an object, and whose plan gets only the controls that were touched.
macro_rules! edited {
    ($($all:tt)*) => {
        Action { kind: ChangeKind::Edit, ..asked!($($all)*) }
    };
}

/// An action without a form.
macro_rules! linked {
    ($path:literal, $title:literal, $section:ident, $task:ident, $plan:path) => {
        Action {
            path: $path,
            title: $title,
            section: Section::$section,
            role: Task::$task.role(),
            kind: ChangeKind::Whole,
            form: None,
            plan: handler!($plan),
        }
    };
}

#[rustfmt::skip]
pub(crate) const ACTIONS: &[Action] = &[
    asked!("/change/allow", "Allow a device", Devices, AllowDevice, ranges::allow_form, ranges::allow),
    asked!("/change/add-ranges", "Add ranges", Connectors, ChangeRanges, ranges::add_form, ranges::add),
    linked!("/change/remove-range", "Remove a range", Connectors, ChangeRanges, ranges::remove),
    linked!("/change/retry-message", "Retry a message", Messages, RetryMessage, messages::retry_one),
    linked!("/change/queue", "Retry, hold, release, return or delete messages", Queue, ChangeMessages, messages::change),
    asked!("/change/resend", "Send failed messages again", Messages, ChangeMessages, messages::resend_form, messages::resend),
    linked!("/change/cancel-rule", "Cancel a queue rule", Queue, ChangeMessages, messages::cancel_rule),
    linked!("/change/reset-quota", "Reset a quota", Queue, ResetClients, messages::reset_quota),
    linked!("/change/quarantine", "Release or delete a quarantined message", Queue, ChangeMessages, messages::quarantine),
    asked!("/change/new-connector", "Create a connector", Connectors, Administer, connectors::new_form, connectors::create),
    edited!("/change/edit-connector", "Edit a connector", Connectors, Administer, connector_form::form, connectors::edit),
    linked!("/change/delete-connector", "Delete a connector", Connectors, Administer, connectors::delete),
    asked!("/change/import", "Import the export of another server", Connectors, Administer, import::form, import::plan),
    asked!("/change/import-certificate", "Import a certificate", Certificates, Administer, certificates::form, certificates::import),
    linked!("/change/delete-certificate", "Delete a certificate", Certificates, Administer, certificates::delete),
    asked!("/change/new-login", "Create a login", Logins, Administer, logins::new_form, logins::create),
    edited!("/change/edit-login", "Edit, disable or enable a login", Logins, Administer, logins::edit_form, logins::edit),
    linked!("/change/rotate-login", "Give a login a new password", Logins, Administer, logins::rotate),
    linked!("/change/delete-login", "Delete a login", Logins, Administer, logins::delete),
    asked!("/change/new-route", "Add a route", Routes, Administer, new_route::form, new_route::plan),
    linked!("/change/delete-route", "Delete a route", Routes, Administer, routes::delete),
    linked!("/change/setup-step", "Decline a step of the setup", Setup, Administer, setup::decline),
    edited!("/change/edit-route", "Edit a route", Routes, Administer, routes::edit_form, routes::edit),
    asked!("/change/route-secret", "Give a route a new secret", Routes, Administer, routes::secret_form, routes::secret),
    asked!("/change/add-domain", "Add an accepted domain", Domains, Administer, domains::form, domains::add),
    linked!("/change/remove-domain", "Remove an accepted domain", Domains, Administer, domains::remove),
    asked!("/change/new-alias", "Add an alias or a rewrite", Aliases, Administer, aliases::new_form, aliases::put),
    asked!("/change/edit-alias", "Edit an alias or a rewrite", Aliases, Administer, aliases::edit_form, aliases::put),
    linked!("/change/remove-alias", "Remove an alias or a rewrite", Aliases, Administer, aliases::remove),
    asked!("/change/new-dkim-key", "Make a DKIM key", Dkim, Administer, dkim::form, dkim::add),
    asked!("/change/finish-dkim-rotation", "Sign with a new DKIM key", Dkim, Administer, dkim::finish_form, dkim::finish),
    linked!("/change/delete-dkim-key", "Delete a DKIM key", Dkim, Administer, dkim::delete),
    asked!("/change/new-alert", "Add an alert", Alerts, Administer, alerts::new_form, alerts::add),
    edited!("/change/edit-alert", "Edit an alert", Alerts, Administer, alerts::edit_form, alerts::edit),
    linked!("/change/remove-alert", "Remove an alert", Alerts, Administer, alerts::remove),
    asked!("/change/new-directory", "Add a directory", Directories, Administer, directories::new_form, directories::add),
    edited!("/change/edit-directory", "Edit a directory", Directories, Administer, directories::edit_form, directories::edit),
    linked!("/change/remove-directory", "Remove a directory", Directories, Administer, directories::remove),
    linked!("/change/node", "Drain or resume a node", Nodes, Drain, cluster::node),
    linked!("/change/front", "Drain or resume a front", Nodes, Drain, cluster::front),
    asked!("/change/add-virtual-ip", "Add a virtual IP", Nodes, Administer, virtual_ips::form, virtual_ips::add),
    linked!("/change/remove-virtual-ip", "Remove a virtual IP", Nodes, Administer, virtual_ips::remove),
    linked!("/change/add-machine", "Add or replace a machine", Nodes, Administer, cluster::add_machine),
    linked!("/change/undo", "Undo a change that the role could make", History, AllowDevice, cluster::undo),
    edited!("/change/settings", "Edit the settings", Settings, Administer, cluster::settings_form, cluster::settings),
    asked!("/change/invite", "Invite a person", People, Administer, people::invite_form, people::invite),
    linked!("/change/user", "Disable or enable an administrator", People, Administer, people::user),
    asked!("/change/role", "Change a role", People, Administer, people::role_form, people::role),
    linked!("/change/remove-user", "Remove a person or a token", People, Administer, people::remove),
    asked!("/change/new-token", "Create an API token", Tokens, Administer, people::token_form, people::token),
];

/// The step of a change that the visit asks for.
pub(crate) async fn page(visit: &Visit) -> Result<Page, Failure> {
    let action = ACTIONS.iter().find(|action| action.path == visit.path);
    steps::steps(visit, action.ok_or_else(|| Failure::not_found("change", &visit.path))?).await
}
