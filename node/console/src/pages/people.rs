//! Who may manage the cluster: people with their sign-ins, and the tokens of scripts.

use maud::{Html, html};
use posthouse_client::words::{Tone, logins, or_dash};
use posthouse_policy::state::Task;
use posthouse_proto::rpc;
use posthouse_proto::v1;
use posthouse_proto::words::{AccessRole, AccessState};

use crate::failure::Failure;
use crate::ui::command::Command;
use crate::ui::list::{Cell, List};
use crate::ui::parts::{Table, begin, changes, head};
use crate::ui::text::{count, text, when};
use crate::visit::{Answer, Page, Visit};

pub(crate) async fn page(visit: &Visit) -> Result<Answer, Failure> {
    let mut all = visit.ask(rpc::ListAdministrators, &v1::ListRequest::default()).await?.administrators;
    all.retain(|person| !person.has_token || person.has_password || person.has_certificate || person.has_oidc);
    let details = |person: &v1::Administrator| {
        let newest = person.sessions.iter().max_by_key(|session| &session.created_at);
        let mut sessions = Cell::text(person.sessions.len().to_string());
        if let Some(newest) = newest {
            sessions = sessions.noted_at(&newest.created_at, |at| format!("the last at {at} from {}", newest.from));
        }
        let mut ways = Cell::text(or_dash(&logins(person)));
        if !person.invitation_expires_at.is_empty() {
            ways = ways.noted_at(&person.invitation_expires_at, |at| format!("an invitation is open until {at}"));
        }
        [ways, sessions]
    };
    let list = List {
        file: "people.csv",
        title: "People and their roles",
        headings: &["Name", "Role", "State", "Signs in by", "Open sign-ins", "Ends", "_Changes"],
        rows: all.iter().map(|person| row(visit, person, details(person))).collect(),
        empty: "There are none.",
    };
    let admins = all.iter().filter(|person| person.role() == AccessRole::Admin && has_access(person)).count() as u64;
    let join_tokens = if visit.may(Task::Administer) { join_tokens(visit).await? } else { Html::default() };
    let lead =
        format!("{} may change everything. A new role applies from the person's next click.", count(admins, "admin"));
    let content = |table| {
        html! {
            (head(visit, "People", &[begin("Invite a person", "/change/invite", &[])], &lead))
            (table)
            (join_tokens)
            p { a href="/roles" { "What each role may do" } }
            p.muted { "A password has no second factor. For a second factor, let people sign in by OpenID Connect." }
            (Command::new("user list"))
        }
    };
    list.answer(visit, |table| Page::new("People", content(table)))
}

/// An invited person is active for the service, but has no way in before the invitation is used.
fn has_access(person: &v1::Administrator) -> bool {
    person.state() == AccessState::Active && !logins(person).is_empty()
}

/// Whoever has such a token can add a machine, and so get all rights.
async fn join_tokens(visit: &Visit) -> Result<Html, Failure> {
    let tokens = visit.ask(rpc::ListJoinTokens, &v1::ListRequest::default()).await?.tokens;
    let row = |token: &v1::JoinToken| {
        html! {
            th scope="row" { (token.id) } td { (text(&token.created_by)) } td { (token.uses_left) } td { (when(&token.expires_at)) }
        }
    };
    let table = Table::new("Join tokens", &["Id", "Made by", "Uses left", "Ends"], tokens.iter().map(row));
    Ok(html! { @if !tokens.is_empty() { (table) (Command::new("cluster join-token list")) } })
}

pub(crate) async fn tokens(visit: &Visit) -> Result<Answer, Failure> {
    let mut all = visit.ask(rpc::ListAdministrators, &v1::ListRequest::default()).await?.administrators;
    all.retain(|token| token.has_token);
    let list = List {
        file: "tokens.csv",
        title: "Tokens of scripts",
        headings: &["Name", "Role", "State", "Made by", "Made", "Ends", "_Changes"],
        rows: all
            .iter()
            .map(|token| row(visit, token, [Cell::text(&token.created_by), Cell::time(&token.created_at)]))
            .collect(),
        empty: "There is no token yet.",
    };
    let active = all.iter().filter(|token| token.state() == AccessState::Active).count() as u64;
    let lead = format!("{} can call the JSON API and gRPC.", count(active, "token"));
    let top = head(visit, "API tokens", &[begin("New token", "/change/new-token", &[])], &lead);
    let content = |table| {
        html! {
            (top)
            (table)
            p { a href="/Posthouse.psm1" { "Download the PowerShell module" } }
            (Command::new("api-token list"))
        }
    };
    list.answer(visit, |table| Page::new("API tokens", content(table)))
}

/// The module as one file, which works without its manifest.
pub(crate) async fn powershell_module(_visit: &Visit) -> Result<Answer, Failure> {
    let bytes = include_bytes!("../../../../deploy/powershell/Posthouse/Posthouse.psm1").to_vec();
    // A browser may add ".txt" to the name of a text file.
    Ok(Answer::File { name: "Posthouse.psm1", media_type: "application/octet-stream", bytes })
}

fn row(visit: &Visit, person: &v1::Administrator, [first, second]: [Cell; 2]) -> Vec<Cell> {
    let (label, verb) =
        if person.state() == AccessState::Disabled { ("Enable", "enable") } else { ("Disable", "disable") };
    let switched = [("name", person.name.as_str()), ("verb", verb)];
    let invited = [("name", person.name.as_str()), ("step", "review")];
    let mut buttons = vec![
        begin("Change role", "/change/role", &switched[..1]),
        begin(label, "/change/user", &switched),
        begin("Remove", "/change/remove-user", &switched[..1]),
    ];
    if (person.has_password || !has_access(person)) && person.state() == AccessState::Active {
        buttons.insert(1, begin("New password", "/change/invite", &invited));
    }
    vec![
        Cell::text(&person.name),
        Cell::text(&person.role).noted(&person.certificate),
        match person.state() {
            _ if has_access(person) => Cell::badge(Tone::Good, &person.state),
            AccessState::Active => Cell::badge(Tone::Warning, "has no password"),
            _ => Cell::badge(Tone::Warning, &person.state),
        },
        first,
        second,
        Cell::time(&person.expires_at),
        Cell::buttons(&changes(visit, &person.name, &buttons)),
    ]
}
