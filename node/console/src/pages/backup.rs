//! The download of a backup. It has all keys of the cluster, so it never leaves without TLS.

use http::StatusCode;
use maud::{Html, html};
use posthouse_client::words::Tone;
use posthouse_policy::backup::PASSPHRASE_LENGTH_MIN;
use posthouse_policy::state::Task;
use posthouse_proto::rpc;
use posthouse_proto::v1;
use posthouse_proto::words::StepState;

use crate::failure::Failure;
use crate::params::SecretField;
use crate::ui::command::Command;
use crate::ui::parts::{answer, gap, problem};
use crate::ui::text::moment;
use crate::visit::{Answer, Page, Visit};

pub(crate) async fn page(visit: &Visit) -> Result<Page, Failure> {
    show(visit, None).await
}

async fn show(visit: &Visit, failure: Option<&Failure>) -> Result<Page, Failure> {
    let setup = visit.setup().await?;
    let last = setup.steps.iter().find(|step| step.name == "backup" && step.state() == StepState::Done);
    let content = html! {
        div { h1 { "Backup" } p.muted {
            @if let Some(last) = last { "The last backup was made at " (moment(&last.time)) "." } @else { "No backup is on record." }
            " A backup has the configuration and all keys, and no messages or records."
        } }
        div.stack.narrow {
            (gap(&setup.unreachable, "Its backups may be missing."))
            @if let Some(failure) = failure { (problem(failure)) }
            @if failure.is_some_and(Failure::needs_new_sign_in) {
                div.row { a.button.primary href="/sign-in?next=/backup" { "Sign in again" } }
            } @else {
                div.card { div.pad { (form(visit)) } }
                @if visit.may(Task::Administer) && visit.has_tls() { div.card { div.pad { (daily_form()) } } }
            }
            (Command::new("backup create").argument("FILE"))
        }
    };
    Ok(Page::new("Backup", content))
}

pub(super) fn form(visit: &Visit) -> Html {
    html! {
        @if !visit.may(Task::Administer) {
            p.muted.small { "A backup needs the role " (Task::Administer.role().as_str()) "." }
        } @else if !visit.has_tls() {
            (answer(Tone::Warning, "A backup is downloaded only over HTTPS.", "This console has no TLS, so make the backup with posthousectl."))
        } @else {
            form.stack method="post" action="/backup/download" {
                div.fields { @for (name, label) in [("password", "Passphrase"), ("again", "Passphrase again")] {
                    label { (label) input type="password" name=(name) minlength=(PASSPHRASE_LENGTH_MIN) autocomplete="new-password" required; }
                } }
                p.muted.small {
                    "At least " (PASSPHRASE_LENGTH_MIN) " characters; the file cannot be read without it. "
                    "You must have signed in within ten minutes. The download causes an alert."
                }
                // A download does not load the page again.
                div.row { button { "Download a backup" } a.small href=(if visit.path.starts_with("/setup") { "/setup" } else { "/backup" }) { "I have saved it" } }
            }
        }
    }
}

fn daily_form() -> Html {
    html! {
        form.stack method="post" action="/backup/download" {
            input type="hidden" name="daily" value="yes";
            p.muted.small { "After " code { "posthousectl backup daily" } ", each node writes a backup each day, with the passphrase of that command." }
            div.row { button { "Download the newest daily backup" } }
        }
    }
}

pub(crate) async fn download(visit: &Visit) -> Result<Answer, Failure> {
    match create(visit).await {
        Ok(bytes) => Ok(Answer::File { name: "posthouse.backup", media_type: "application/octet-stream", bytes }),
        Err(failure) => {
            let page = show(visit, Some(&failure)).await?;
            Ok(Answer::Page(Page { status: failure.status, address: Some("/backup".to_owned()), ..page }))
        }
    }
}

async fn create(visit: &Visit) -> Result<Vec<u8>, Failure> {
    if !visit.has_tls() {
        return Err(Failure::new(StatusCode::FORBIDDEN, "no backup was made", "the connection has no TLS"));
    }
    let passphrase = visit.typed_secret(SecretField::Password);
    if passphrase != visit.typed_secret(SecretField::PasswordAgain) {
        return Err(Failure::invalid("the two passphrases differ", "type them again"));
    }
    let request = v1::CreateBackupRequest {
        passphrase: passphrase.unwrap_or_default(),
        daily: visit.params.text("daily") == "yes",
    };
    Ok(visit.send(rpc::CreateBackup, &request).await?.file)
}
