//! The form for the first administrator, the time zone and the postmaster. It invites the person and accepts that
//! invitation at once, so it can do nothing that an admin cannot do on other pages.

use std::sync::LazyLock;

use http::StatusCode;
use maud::{Html, html};
use posthouse_client::password_advice::{CONSOLE_CHARACTERS_MIN, refusal_for_console};
use posthouse_proto::rpc;
use posthouse_proto::v1;

use crate::basics::Basics;
use crate::failure::Failure;
use crate::params::SecretField;
use crate::sign_in;
use crate::ui::forms::Field;
use crate::visit::{Role, Visit};

/// How long the sign-in waits until the nodes have the invitation.
const NODES_TIMEOUT_MS: u64 = 1500;

/// The zones that are named after a place, and UTC.
static ZONES: LazyLock<Vec<String>> = LazyLock::new(|| {
    let is_place =
        |zone: &String| zone.split_once('/').is_some_and(|(area, _)| !["Etc", "posix", "right"].contains(&area));
    let mut zones: Vec<String> = jiff::tz::db().available().map(|zone| zone.to_string()).filter(is_place).collect();
    zones.sort();
    zones.insert(0, "UTC".to_owned());
    zones
});

pub(super) fn form(visit: &Visit, basics: &Basics) -> Html {
    let unlisted = Some(&basics.time_zone).filter(|zone| !ZONES.contains(zone));
    let zones: Vec<_> = unlisted.into_iter().chain(&*ZONES).map(|zone| (zone.as_str(), zone.as_str())).collect();
    let is_zone_open = basics.time_zone == "UTC" && basics.postmaster.is_empty() && !visit.is_post;
    let secret = |field, label, hint| Field::secret(field, label, hint).needed().show(visit);
    let length = format!("at least {CONSOLE_CHARACTERS_MIN} characters");
    let postmaster = Field::new("postmaster", "Postmaster", "gets the mail for postmaster, such as it@corp.example");
    html! { form.stack method="post" action="/setup/basics" data-own-zone[is_zone_open] {
        (crate::submissions::field())
        @if basics.needs_administrator { div.form {
            div.wide { (Field::new("user", "Your name", "to sign in with, such as anna@corp.example").needed().show(visit)) }
            (secret(SecretField::Password, "New password", &length))
            (secret(SecretField::PasswordAgain, "The same again", ""))
        } }
        div.form {
            (Field { value: &basics.time_zone, choices: &zones, ..Field::new("time_zone", "Time zone", "") }.show(visit))
            (Field { value: &basics.postmaster, ..postmaster }.needed().show(visit))
        }
        div.row { button { "Save" @if basics.needs_administrator { " and sign in" } } a.small href="/people" { "All people" } }
    } }
}

/// Returns the cookie of the new administrator's session, if the form had a name.
pub(super) async fn save(visit: &Visit) -> Result<Option<String>, Failure> {
    let setting =
        |key: &str| visit.params.needed(key).map(|value| v1::SettingValue { key: key.to_owned(), value: Some(value) });
    let values = vec![setting("time_zone")?, setting("postmaster")?];
    let person = checked_person(visit).await?;

    visit.send(rpc::SetSettings, &v1::SetSettingsRequest { values, ..Default::default() }).await?;
    let Some((user, password)) = person else { return Ok(None) };
    let invitation = invite(visit, user, false).await?;
    let revision = invitation.written.unwrap_or_default().revision;
    visit.ask(rpc::AwaitRevision, &v1::AwaitRevisionRequest { revision, timeout_ms: NODES_TIMEOUT_MS }).await?;
    sign_in::accept(visit, &invitation.url, password).await.map(Some)
}

/// The name and password in the form. They are checked first, so that a slip changes nothing.
async fn checked_person(visit: &Visit) -> Result<Option<(String, String)>, Failure> {
    if visit.params.exact("user").is_none() {
        return Ok(None);
    }
    if !visit.basics().await?.needs_administrator {
        let cause = "nothing was changed; invite further people on the page People";
        return Err(Failure::new(StatusCode::CONFLICT, "the first administrator exists already", cause));
    }
    let user = visit.params.needed("user")?;
    let password = visit.typed_secret(SecretField::Password).unwrap_or_default();
    // The service checks this only after the person was created.
    if let Some(cause) = refusal_for_console(&user, &password) {
        return Err(Failure::invalid("this password cannot be used", cause));
    }
    if visit.params.secret(SecretField::PasswordAgain) != Some(&password) {
        return Err(Failure::invalid("the two passwords differ", "type them again"));
    }
    invite(visit, user.clone(), true).await?;
    Ok(Some((user, password)))
}

async fn invite(visit: &Visit, user: String, dry_run: bool) -> Result<v1::CreateConsoleLinkReply, Failure> {
    let options = Some(v1::WriteOptions { dry_run, ..Default::default() });
    let role = Role::Admin.as_str().to_owned();
    let request = v1::CreateConsoleLinkRequest { user, is_invitation: true, role, options, ends_password: false };
    visit.send(rpc::CreateConsoleLink, &request).await
}
