//! The first step of the setup: a way to sign in without a shell, the time zone and the postmaster. Only the console has
//! this step. `status --setup` must not turn to "open" in a cluster that is managed without a browser.

use posthouse_policy::state::AdministratorRole;
use posthouse_proto::v1;
use posthouse_proto::words::{AccessState, StepState};

pub(crate) const STEP: &str = "basics";

pub(crate) struct Basics {
    /// Passwords are allowed, and no admin has one or signs in by OpenID Connect.
    pub(crate) needs_administrator: bool,
    pub(crate) time_zone: String,
    pub(crate) postmaster: String,
}

impl Basics {
    pub(crate) fn of(visitor: &v1::Visitor, people: &[v1::Administrator], settings: &v1::ListSettingsReply) -> Self {
        let mut admins = people
            .iter()
            .filter(|one| one.role == AdministratorRole::Admin.as_str() && one.state() == AccessState::Active);
        let postmaster = settings.settings.iter().find(|one| one.key == "postmaster");
        Self {
            needs_administrator: visitor.has_passwords && !admins.any(|admin| admin.has_password || admin.has_oidc),
            time_zone: visitor.time_zone.clone(),
            postmaster: postmaster.map(|setting| setting.value.clone()).unwrap_or_default(),
        }
    }

    pub(crate) fn step(&self) -> v1::SetupStep {
        let Self { needs_administrator, time_zone, postmaster } = self;
        let (state, evidence) = if *needs_administrator {
            (StepState::Open, "No admin has a password, so the next sign-in would need a shell".to_owned())
        } else if postmaster.is_empty() {
            (StepState::Open, format!("No postmaster is set; times are in {time_zone}"))
        } else {
            (StepState::Done, format!("The postmaster is {postmaster}; times are in {time_zone}"))
        };
        v1::SetupStep { name: STEP.to_owned(), state: state.into(), evidence, ..Default::default() }
    }
}
