//! `credential create --from-file`: the logins of a spreadsheet, as Excel and PowerShell save it.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use posthouse_policy::credential::Credential;
use posthouse_policy::setting::Record;
use posthouse_proto::v1::{CreateCredentialsRequest, PutCredentialRequest};
use posthouse_runtime::text_file::{self, Foreign};
use serde_json::json;

use super::flags::{CreateArgs, CredentialFlags, Password, request};
use crate::console::Console;
use crate::error::{Exit, Failure, code};
use crate::mutation::{Deed, finish};
use crate::output;
use crate::setting_values::is_key;

const FILE_BYTES_MAX: u64 = 2 << 20;
/// Time for the cluster to hash the passwords of the longest list.
const HASHING_TIME: Duration = Duration::from_secs(120);
const FIX: &str = "correct the file; no login was created";

pub(super) async fn create(path: &Path, args: &CreateArgs, console: &Console) -> Result<Exit, Failure> {
    let credentials = read(path, args)?;
    let users: Vec<String> = credentials.iter().filter_map(|one| Some(one.credential.as_ref()?.user.clone())).collect();
    let request = CreateCredentialsRequest { credentials, options: Some(args.write.options(false)) };
    let mut client = console.client().await?;
    client.set_timeout(console.global.timeout.max(HASHING_TIME));
    let reply = client.write(async |mut admin| admin.create_credentials(request.clone()).await).await?;
    let written = reply.write.unwrap_or_default();
    let passwords =
        reply.generated_passwords.into_iter().map(|password| if written.dry_run { String::new() } else { password });
    let rows: Vec<Vec<String>> =
        users.into_iter().zip(passwords).map(|(user, password)| vec![user, password]).collect();
    let mut deed = Deed::new("credential-create-many", "", "", "created");
    deed.object = format!("{} credential{}", rows.len(), if rows.len() == 1 { "" } else { "s" });
    deed.extra.clear();
    deed.extra
        .insert("credentials".to_owned(), rows.iter().map(|row| json!({"user": row[0], "password": row[1]})).collect());
    if !written.dry_run && !console.out.format.is_json() {
        // Before the wait for the nodes, which may fail or be interrupted: the passwords are told only once.
        let heading = console.out.headers.then(|| vec!["user".to_owned(), "password".to_owned()]);
        output::csv::of_rows(heading.into_iter().chain(rows)).and_then(|text| output::raw(&text)).map_err(|error| {
            let what = format!("{} created, but the passwords cannot be written", deed.object);
            let fix = "for each login: posthousectl credential set USER --generate";
            Failure::new(Exit::Other, code::FILE, what, error.to_string(), fix)
        })?;
        output::note(&format!("{} created   revision {}", deed.object, written.revision));
        deed.instead = Some(String::new());
    }
    finish(console, &mut client, &args.write, written, deed).await
}

fn read(path: &Path, args: &CreateArgs) -> Result<Vec<PutCredentialRequest>, Failure> {
    let wrong = |place: &str, cause: String| {
        Failure::new(Exit::Invalid, code::FILE, format!("{}{place} cannot be used", path.display()), cause, FIX)
    };
    let text = text_file::read(path, FILE_BYTES_MAX, Foreign::Refused).map_err(|error| wrong("", error.to_string()))?;
    // Excel may name its separator in a first line, and PowerShell the type of the objects.
    let is_preamble = text.starts_with("sep=") || text.starts_with("#TYPE");
    let table = if is_preamble { text.split_once('\n').map_or("", |(_, rest)| rest) } else { &text };
    let first_line = table.lines().next().unwrap_or_default();
    let separator = [b';', b'\t'].into_iter().find(|byte| first_line.as_bytes().contains(byte)).unwrap_or(b',');
    let mut reader = csv::ReaderBuilder::new().delimiter(separator).flexible(true).from_reader(table.as_bytes());
    let headings = reader.headers().map_err(|error| wrong("", error.to_string()))?;
    let column = |heading: &str| match heading.trim().to_lowercase().replace([' ', '-'], "_") {
        name if matches!(name.as_str(), "username" | "user_name" | "login") => "user".to_owned(),
        name => name,
    };
    let columns: Vec<String> = headings.iter().map(column).collect();
    check_columns(&columns).map_err(|cause| wrong(", line 1", cause))?;
    let (mut requests, mut lines) = (Vec::new(), BTreeMap::new());
    for row in reader.records() {
        let row = row.map_err(|error| wrong("", error.to_string()))?;
        let start = row.position().map_or(0, |at| usize::try_from(at.byte()).unwrap_or(usize::MAX));
        // The position is before the line ends and empty lines that precede the row.
        let before = text.len() - table.get(start..).unwrap_or_default().trim_start_matches(['\r', '\n']).len();
        let line = text.bytes().take(before).filter(|byte| *byte == b'\n').count() + 1;
        let named = |at: usize| columns.get(at).map_or("", String::as_str);
        let cells: Vec<_> = row
            .iter()
            .enumerate()
            .filter(|(_, cell)| !cell.trim().is_empty())
            .map(|(at, cell)| (named(at), cell))
            .collect();
        if cells.is_empty() {
            continue;
        }
        let one =
            login(&cells, args).map_err(|failure| failure.in_file(&format!("{}, line {line}", path.display()), FIX))?;
        let user = one.credential.as_ref().map(|credential| Credential::canonical_user(&credential.user));
        if let Some(earlier) = lines.insert(user, line) {
            return Err(wrong(&format!(", line {line}"), format!("line {earlier} has the same user")));
        }
        requests.push(one);
    }
    if requests.is_empty() {
        return Err(wrong("", "it has no login below its headings".to_owned()));
    }
    Ok(requests)
}

fn check_columns(columns: &[String]) -> Result<(), String> {
    let is_known = |name: &&String| {
        matches!(name.as_str(), "" | "user" | "password") || Credential::settings().any(|setting| is_key(setting, name))
    };
    if !columns.iter().any(|name| name == "user") {
        return Err("no column is called user; the first line has the headings, such as user,sender,note".to_owned());
    }
    let Some(unknown) = columns.iter().find(|name| !is_known(name)) else { return Ok(()) };
    let known: Vec<String> = Credential::settings().map(|setting| setting.long_flag()).collect();
    Err(format!("the column \"{unknown}\" is unknown; there are user, password, {}", known.join(", ")))
}

/// The request for one row, from its cells that are not empty.
fn login(cells: &[(&str, &str)], args: &CreateArgs) -> Result<PutCredentialRequest, Failure> {
    let (mut flags, mut user, mut password) = (CredentialFlags::default(), None, None);
    for (column, cell) in cells {
        match *column {
            "user" => user = Some(cell.trim()),
            "password" => password = Some(Password::Given((*cell).to_owned())),
            "" => {
                return Err(Failure::usage(
                    "a cell has no heading",
                    "a text with the separator in it needs quotes",
                    "",
                ));
            }
            // `-o csv` writes an apostrophe before `@corp.example`, and so do people, because Excel takes it for a formula.
            key => flags.settings.add(
                key,
                cell.trim()
                    .strip_prefix("'@")
                    .map_or_else(|| cell.trim().to_owned(), |rest| format!("@{rest}"))
                    .as_str(),
            )?,
        }
    }
    flags.settings.complete(&args.settings.settings);
    flags.own_domain = args.settings.own_domain && !flags.settings.has("senders");
    let credential = flags.new_credential(user.ok_or_else(|| Failure::usage("the user is missing", "", ""))?)?;
    let has_certificate = credential.certificates.as_ref().is_some_and(|list| !list.values.is_empty());
    let password = match password {
        Some(given) => given,
        None if args.password.generate => Password::Generated,
        None if has_certificate => Password::Kept,
        None => {
            return Err(Failure::usage("a password is needed", "the row has none, and --generate was not given", ""));
        }
    };
    Ok(request(credential, password, &args.secret, &args.write))
}
