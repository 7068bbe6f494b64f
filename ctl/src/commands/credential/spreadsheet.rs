//! `credential create --from-file`: the logins of a spreadsheet, as Excel and PowerShell save it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use posthouse_client::setting_flags::{invalid, keys};
use posthouse_client::{range_list, time_zone};
use posthouse_policy::credential::{CREATED_MAX, Credential};
use posthouse_policy::setting::{Kind, Record};
use posthouse_proto::rpc;
use posthouse_proto::v1::{CreateCredentialsRequest, ListRequest, PutCredentialRequest};
use serde_json::{Value, json};

use super::flags::{CreateArgs, CredentialFlags, Password, request};
use crate::commands::shared::sheet::{self, ENABLED, FIX, Layout, PASSWORD, Row, Sheet};
use crate::commands::shared::unknown_column::is_placeholder;
use crate::console::Console;
use crate::error::{Exit, Failure, code};
use crate::mutation::{Deed, finish};
use crate::output;
use crate::secret_files::new_file::NewFile;

const FILE_BYTES_MAX: u64 = 2 << 20;
/// Time for the cluster to hash the passwords of the longest list.
const HASHING_TIME: Duration = Duration::from_secs(120);
/// From so many logins on, the wait is announced.
const SLOW_FROM: usize = 100;

pub(super) async fn create(path: &Path, args: &CreateArgs, console: &Console) -> Result<Exit, Failure> {
    let sheet = Sheet::open(path, FILE_BYTES_MAX)?;
    let rows = sheet
        .rows(&layout(), &args.sheet)?
        .ok_or_else(|| sheet.wrong(1, "no column is called user; the headings are such as user,sender,note"))?;
    if !args.settings.settings.has(ENABLED) {
        sheet.check_enabled(&rows)?;
    }
    let mut credentials = read(&sheet, &rows, args)?;
    if time_zone::was_assumed() {
        console.client_in_zone().await?;
        credentials = read(&sheet, &rows, args)?;
    }
    for row in rows.iter().filter(|row| row.text(PASSWORD).is_some_and(|password| is_rounded(&password))) {
        sheet.note(&format!("the password in line {} looks like a number that a spreadsheet has rounded", row.line));
    }
    let file = args.out.as_deref().map(NewFile::create).transpose()?;
    let mut client = console.client().await?;
    let listed = client.read(rpc::ListCredentials, &ListRequest::default()).await?;
    let known: BTreeSet<_> = listed.credentials.into_iter().map(|one| one.user).collect();
    let exists = |one: &PutCredentialRequest| known.contains(&Credential::canonical_user(user(one)));
    if args.skip_existing {
        credentials.retain(|one| !exists(one));
        sheet.note(&format!("logins that exist, and stay as they are: {}", rows.len() - credentials.len()));
    } else if let Some((row, one)) = rows.iter().zip(&credentials).find(|(_, one)| exists(one)) {
        // The cluster would refuse it only after it has hashed all passwords, and does not know the line.
        let what = format!("{}, line {}: credential \"{}\" exists", sheet.name, row.line, user(one));
        let fix = "to create only the new logins, add --skip-existing";
        return Err(Failure::new(Exit::Conflict, "PH-CRED-002", what, "no login was created", fix));
    }
    let users: Vec<String> = credentials.iter().map(|one| user(one).to_owned()).collect();
    let request = CreateCredentialsRequest { credentials, options: Some(args.write.options(false)) };
    client.set_timeout(console.global.timeout.max(HASHING_TIME));
    if users.len() >= SLOW_FROM {
        output::note(&format!("hashing the passwords of {} logins", users.len()));
    }
    let reply = client.write(rpc::CreateCredentials, &request).await?;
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
    if let Some(out) = &args.out {
        deed.extra.extend([
            ("credentials".to_owned(), rows.iter().map(|row| json!({"user": row[0]})).collect()),
            ("file".to_owned(), json!(out.display().to_string())),
        ]);
    }
    if rows.iter().any(|row| row[1].parse::<f64>().is_ok()) {
        output::note("Excel changes passwords that look like numbers: import the column as text");
    }
    if !written.dry_run && !rows.is_empty() && (file.is_some() || !console.out.format.is_json()) {
        let write = |text: String| match file {
            Some(file) => file.write(&output::csv::for_file(text)),
            None => output::raw(&text),
        };
        // Before the wait for the nodes, which may fail or be interrupted: the passwords are told only once.
        let heading = console.out.headers.then(|| vec!["user".to_owned(), "password".to_owned()]);
        output::csv::of_rows(heading.into_iter().chain(rows)).and_then(write).map_err(|error| {
            let what = format!("{} created, but the passwords cannot be written", deed.object);
            let fix = "for each login: posthousectl credential set USER --generate";
            Failure::new(Exit::Other, code::FILE, what, error.to_string(), fix)
        })?;
        output::note(&format!("{} created   revision {}", deed.object, written.revision));
        deed.instead = Some(String::new());
    }
    finish(console, &mut client, &args.write, written, deed).await
}

fn layout() -> Layout {
    let settings = Credential::settings().map(|setting| keys(setting).chain([setting.name]).collect());
    Layout {
        columns: [vec!["user", "username", "login"], vec![PASSWORD]].into_iter().chain(settings).collect(),
        needed: 1,
        own_lists: vec![output::csv::columns("credential-list")],
        rows_max: CREATED_MAX,
    }
}

/// `1,23457E+11`.
fn is_rounded(password: &str) -> bool {
    password.contains("E+") && password.replace(',', ".").parse::<f64>().is_ok()
}

fn read(sheet: &Sheet, rows: &[Row], args: &CreateArgs) -> Result<Vec<PutCredentialRequest>, Failure> {
    let (mut requests, mut lines) = (Vec::new(), BTreeMap::new());
    for Row { line, cells } in rows {
        for (column, cell) in cells.iter().filter(|(column, _)| ["user", PASSWORD].contains(column)) {
            if cell.contains('\n') {
                return Err(sheet.wrong(*line, format!("the {column} has a line break")));
            }
            if is_placeholder(cell) {
                return Err(sheet.wrong(*line, format!("the {column} is \"{cell}\", which stands for a missing value")));
            }
            if sheet.guessed.is_some() && !cell.is_ascii() {
                return Err(sheet.wrong(*line, format!("the {column} is not UTF-8: save the file as CSV UTF-8")));
            }
        }
        let one =
            login(cells, args).map_err(|failure| failure.in_file(&format!("{}, line {line}", sheet.name), FIX))?;
        Credential::check_new_user(user(&one)).map_err(|cause| sheet.wrong(*line, cause))?;
        if let Some(earlier) = lines.insert(Credential::canonical_user(user(&one)), line) {
            return Err(sheet.wrong(*line, format!("line {earlier} has the same user")));
        }
        requests.push(one);
    }
    Ok(requests)
}

fn user(request: &PutCredentialRequest) -> &str {
    request.credential.as_ref().map_or("", |credential| &credential.user)
}

/// The values of a cell as options take them.
fn values(key: &str, cell: &str) -> Result<Vec<String>, String> {
    Ok(match Credential::settings().find(|setting| setting.key() == key).map(|setting| setting.kind) {
        _ if key == "source_ranges" => {
            let entries: Vec<&str> = sheet::entries(cell).collect();
            range_list::of_cell(&entries)?.iter().map(ToString::to_string).collect()
        }
        Some(Kind::Expiry) => vec![sheet::date(cell)?],
        Some(Kind::List) => vec![sheet::entries(cell).collect::<Vec<_>>().join(",")],
        // The subject of a certificate has commas itself.
        Some(Kind::Patterns) => ["sha256:", "dns:", "email:", "subject:"]
            .iter()
            .fold(cell.to_owned(), |cell, kind| cell.replace(&format!(", {kind}"), &format!("\n{kind}")))
            .lines()
            .map(str::to_owned)
            .collect(),
        _ => vec![cell.replace(['\n', '\t'], " ")],
    })
}

/// The request for one row.
fn login(cells: &[(&str, String)], args: &CreateArgs) -> Result<PutCredentialRequest, Failure> {
    let (mut flags, mut user, mut password) = (CredentialFlags::default(), None, None);
    for (column, cell) in cells {
        match *column {
            "user" if user.is_none() => user = Some(cell),
            PASSWORD if password.is_none() => password = Some(Password::Given(cell.clone())),
            "user" | PASSWORD => return Err(Failure::usage(format!("two columns have a {column}"), "", "")),
            key => {
                for value in values(key, cell).map_err(|cause| invalid(key, cell, cause))? {
                    flags.settings.add(key, &value)?;
                }
                // The cluster would name neither the line nor the value.
                Credential::default()
                    .merge(&flags.settings.message::<Value>()?)
                    .map_err(|error| invalid(key, cell, error.cause))?;
            }
        }
    }
    flags.settings.complete(&args.settings.settings);
    flags.own_domain = args.settings.own_domain && !flags.settings.has("senders");
    let credential = flags.new_credential(user.ok_or_else(|| Failure::usage("the user is missing", "", ""))?)?;
    let has_certificate = credential.certificates.as_ref().is_some_and(|list| !list.values.is_empty());
    let password = match password {
        Some(given) => given,
        None if !credential.group().is_empty() => Password::Kept,
        None if args.password.generate => Password::Generated,
        None if has_certificate => Password::Kept,
        None => {
            return Err(Failure::usage("a password is needed", "the row has none, and --generate was not given", ""));
        }
    };
    Ok(request(credential, password, &args.secret, &args.write))
}
