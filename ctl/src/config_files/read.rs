//! Reads configuration files: TOML with a table for each object, as `[connector.scanners]`. Errors name file and line.
//! They never quote a line, because it may be a password.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use posthouse_client::parse::{self, Expiry};
use posthouse_client::{range_list, setting_flags};
use posthouse_import::configuration::cluster::Cluster;
use posthouse_import::configuration::kinds::{Id, Kind, OAUTH_SECRET_KEY, Objects, called};
use posthouse_import::configuration::plan::{Options, Plan, plan};
use posthouse_import::configuration::{Fields, Object, RangeFacts, address_maps, fields};
use posthouse_import::pem_file;
use posthouse_policy::advice::command;
use posthouse_policy::connector::{DomainKind, RecipientDomainPattern, RemoteIpRange};
use posthouse_policy::credential::Credential;
use posthouse_policy::setting::Record;
use posthouse_policy::state::{SettingKey, Settings};
use posthouse_runtime::text_file;
use serde_json::Value;
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::secrets::Passwords;
use super::shortcuts;
use crate::error::{Exit, Failure, code, nearest};

/// Largest file: a connector with about a million ranges.
const FILE_BYTES_MAX: u64 = 64 << 20;
/// Limited because a wrong directory, such as /, has no end.
const FILES_MAX: usize = 20_000;

const SETTINGS_LIST: &str = "posthousectl settings list -o wide";

/// What the files have.
#[derive(Debug, Default)]
pub(super) struct Files {
    pub(super) objects: Objects,
    /// The kinds that have a table in the files. Others are not compared with the cluster.
    pub(super) kinds: BTreeSet<Kind>,
    pub(super) warnings: Vec<String>,
}

/// Reads files, directories with all files below that end in `.toml`, and `-` for standard input.
///
/// # Errors
/// When a file cannot be read or is not valid, or an object is in two places.
pub(super) fn read(paths: &[PathBuf]) -> Result<Files, Failure> {
    let mut files = Files::default();
    for path in paths {
        let found = if path.is_dir() { toml_files(path)? } else { vec![path.clone()] };
        for file in found {
            let text = text_file::read_toml(&file, FILE_BYTES_MAX).map_err(|error| unreadable(&file, &error))?;
            let is_stdin = file == Path::new("-");
            let name = if is_stdin { "standard input".to_owned() } else { file.display().to_string() };
            let directory = file.parent().map_or_else(PathBuf::new, Path::to_owned);
            files.add(&name, &directory, &text)?;
        }
    }
    if files.kinds.is_empty() {
        return Err(Failure::new(
            Exit::Invalid,
            code::CONFIG_FILE,
            "the files have no configuration",
            "there is no table such as [connector.scanners] in them",
            "to write the configuration of a cluster: posthousectl export --out DIR",
        ));
    }
    Ok(files)
}

fn unreadable(path: &Path, error: &std::io::Error) -> Failure {
    let what = format!("{} cannot be read", path.display());
    Failure::new(
        Exit::Invalid,
        code::FILE,
        what,
        error.to_string(),
        "name a file, a directory, or - for standard input",
    )
}

/// The files below a directory, sorted. Names that begin with a dot are skipped, such as `.git`.
pub(super) fn toml_files(top: &Path) -> Result<Vec<PathBuf>, Failure> {
    let (mut found, mut directories) = (Vec::new(), vec![top.to_owned()]);
    while let Some(directory) = directories.pop() {
        let entries = std::fs::read_dir(&directory).and_then(Iterator::collect::<Result<Vec<_>, _>>);
        for entry in entries.map_err(|error| unreadable(&directory, &error))? {
            let path = entry.path();
            if entry.file_name().as_encoded_bytes().starts_with(b".") {
                continue;
            }
            // A link to a directory could lead back here.
            if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                directories.push(path);
            } else if path.extension().is_some_and(|extension| extension == "toml") {
                found.push(path);
            }
        }
        if found.len() + directories.len() > FILES_MAX {
            let error = std::io::Error::other(format!("it has more than {FILES_MAX} files"));
            return Err(unreadable(top, &error));
        }
    }
    found.sort();
    Ok(found)
}

/// One file: its name, its directory, and where its lines begin.
struct Source<'a> {
    name: &'a str,
    directory: &'a Path,
    lines: Vec<usize>,
}

type Table<'a> = DeTable<'a>;
type Item<'a> = Spanned<DeValue<'a>>;

impl Source<'_> {
    fn place(&self, at: usize) -> String {
        format!("{}:{}", self.name, self.lines.partition_point(|start| *start <= at).max(1))
    }

    fn wrong(&self, at: usize, what: impl AsRef<str>, cause: impl Into<String>, fix: impl Into<String>) -> Failure {
        let what = format!("{}: {}", self.place(at), what.as_ref());
        Failure::new(Exit::Invalid, code::CONFIG_FILE, what, cause, fix)
    }

    fn unknown<'a>(&self, at: usize, key: &str, known: impl IntoIterator<Item = &'a str>, fix: &str) -> Failure {
        let near = nearest(key, known).map(str::to_owned);
        let cause = "no option of that name exists, or it makes no sense in a file";
        self.wrong(at, format!("unknown key {key}"), cause, fix).with_suggestion(near.as_deref())
    }

    fn text(&self, item: &Item<'_>, key: &str) -> Result<String, Failure> {
        match item.get_ref() {
            DeValue::String(text) => Ok(text.to_string()),
            _ => Err(self.wrong(item.span().start, format!("{key} is not a text"), "", format!("write {key} = \"…\""))),
        }
    }

    /// A path beside the file.
    fn path(&self, item: &Item<'_>, key: &str) -> Result<PathBuf, Failure> {
        Ok(self.directory.join(self.text(item, key)?))
    }

    fn table<'a, 'b>(&self, item: &'a Item<'b>, title: &str) -> Result<&'a Table<'b>, Failure> {
        match item.get_ref() {
            DeValue::Table(table) => Ok(table),
            _ => {
                let fix = format!("write [{title}], and its keys in the lines below");
                Err(self.wrong(item.span().start, format!("{title} is not a table"), "each object is a table", fix))
            }
        }
    }
}

/// A text, number, truth value, date, or a list of these.
fn plain(item: &DeValue<'_>) -> Option<Value> {
    Some(match item {
        DeValue::String(text) => text.as_ref().into(),
        DeValue::Integer(number) if number.radix() == 10 => {
            number.as_str().parse::<u64>().map_or_else(|_| number.as_str().into(), Value::from)
        }
        DeValue::Boolean(truth) => (*truth).into(),
        DeValue::Datetime(time) => time.to_string().into(),
        DeValue::Array(items) => items.iter().map(|item| plain(item.get_ref())).collect::<Option<Vec<_>>>()?.into(),
        DeValue::Integer(_) | DeValue::Float(_) | DeValue::Table(_) => return None,
    })
}

impl Files {
    /// The changes that make the cluster like these files.
    pub(super) fn plan(&self, cluster: &Cluster, options: &Options) -> Result<Plan, Failure> {
        Ok(plan(&self.objects, &self.kinds, cluster, options, &mut Passwords::default())?)
    }

    /// Adds the objects of one file.
    pub(super) fn add(&mut self, name: &str, directory: &Path, text: &str) -> Result<(), Failure> {
        let breaks = text.match_indices('\n').map(|(at, _)| at + 1);
        let source = Source { name, directory, lines: std::iter::once(0).chain(breaks).collect() };
        let document = DeTable::parse(text).map_err(|error| {
            let at = error.span().map_or(0, |span| span.start);
            let line = text.get(..at).unwrap_or_default().rsplit('\n').next().unwrap_or_default();
            let fix = match line.contains('=') {
                true => "texts are in quotes: comment = \"3rd floor\"",
                false => "put the name in quotes: [credential.\"erp@corp.example\"], or \"root@*\" = …",
            };
            source.wrong(at, "this is not TOML", error.message(), fix)
        })?;
        for (word, item) in document.get_ref() {
            let at = word.span().start;
            let Some(kind) = Kind::all().find(|kind| kind.word() == word.get_ref().replace('-', "_")) else {
                let words: Vec<&str> = Kind::all().map(Kind::word).collect();
                let fix = format!("the tables are {}", words.join(", "));
                return Err(source.unknown(at, word.get_ref(), words, &fix));
            };
            self.kinds.insert(kind);
            let table = source.table(item, kind.word())?;
            match kind {
                Kind::Settings => {
                    let fields = self.settings(&source, table)?;
                    self.put(&source, at, (kind, String::new()), Object { fields, ..Object::default() })?;
                }
                Kind::ClientCa => {
                    if let Some(fields) = client_ca(&source, table)? {
                        self.put(&source, at, (kind, String::new()), Object { fields, ..Object::default() })?;
                    }
                }
                Kind::Alias | Kind::Rewrite => self.rules(&source, at, kind, table)?,
                Kind::Domain => {
                    for (name, item) in table {
                        let (name, fields) = domain(&source, name, item)?;
                        self.put(&source, item.span().start, (kind, name), Object { fields, ..Object::default() })?;
                    }
                }
                _ => {
                    for (key, item) in table {
                        let (at, name) = (key.span().start, key.get_ref().as_ref());
                        let table = source.table(item, &format!("{}.{name}", kind.word()))?;
                        let name =
                            if kind == Kind::Credential { Credential::canonical_user(name) } else { name.into() };
                        let object = self.object(&source, at, &(kind, name.clone()), table)?;
                        self.put(&source, at, (kind, name), object)?;
                    }
                }
            }
        }
        Ok(())
    }

    /// Adds aliases or rewrites to those of other files.
    fn rules(&mut self, source: &Source<'_>, at: usize, kind: Kind, table: &Table<'_>) -> Result<(), Failure> {
        let Some(map) = kind.map() else { return Ok(()) };
        let new = || Object { place: source.place(at), ..Object::default() };
        let rules = &mut self.objects.entry((kind, String::new())).or_insert_with(new).rules;
        for (key, item) in table {
            let value = match item.get_ref() {
                DeValue::Table(table) => {
                    let entries = table.iter().map(|(key, item)| (key.get_ref().to_string(), plain(item.get_ref())));
                    Value::Object(entries.map(|(key, value)| (key, value.unwrap_or_default())).collect())
                }
                other => plain(other).unwrap_or_default(),
            };
            let wrong = |cause: String| {
                let what = format!("{} {} is not valid", kind.word(), key.get_ref());
                source.wrong(key.span().start, what, cause, "write \"root@*\" = [\"ops@corp.example\"]")
            };
            let (key, rule) = address_maps::rule(map, key.get_ref(), &value).map_err(wrong)?;
            if rules.insert(key, rule).is_some() {
                return Err(wrong("it is there twice".to_owned()));
            }
        }
        Ok(())
    }

    fn put(&mut self, source: &Source<'_>, at: usize, id: Id, object: Object) -> Result<(), Failure> {
        if let Some(other) = self.objects.get(&id) {
            let fix = "delete one of the two";
            return Err(source.wrong(
                at,
                format!("{} is there twice", called(&id)),
                format!("also in {}", other.place),
                fix,
            ));
        }
        self.objects.insert(id, Object { place: source.place(at), ..object });
        Ok(())
    }

    fn object(&mut self, source: &Source<'_>, at: usize, id: &Id, table: &Table<'_>) -> Result<Object, Failure> {
        let (kind, name) = id;
        let mut object = Object::default();
        let (mut certificate, mut private_key) = (None, None);
        let has_oauth_secret = table.iter().any(|(key, _)| key.get_ref().replace('-', "_") == OAUTH_SECRET_KEY);
        // Each with its place, for errors.
        let mut typed: Vec<(usize, (String, Value))> = Vec::new();
        for (key, item) in table {
            let (at, word) = (key.span().start, key.get_ref().replace('-', "_"));
            match (kind, word.as_str()) {
                (Kind::Certificate, "cert") => certificate = Some(source.path(item, &word)?),
                (Kind::Certificate, "key") => private_key = Some(source.path(item, &word)?),
                (Kind::Certificate, _) => {
                    return Err(source.unknown(at, &word, ["cert", "key"], "a certificate has cert and key"));
                }
                (Kind::Connector, "remote_ip_ranges" | "from" | "client_ip") => {
                    if !object.ranges.is_empty() {
                        return Err(source.wrong(at, "from is remote_ip_ranges", "both are there", "delete one"));
                    }
                    self.ranges(source, item, &mut object)?;
                }
                (_, key) if kind.secret_keys().contains(&key) => {
                    object.password_file = Some(source.path(item, &word)?);
                }
                (Kind::Credential, "password") if matches!(item.get_ref(), DeValue::Boolean(_)) => {
                    object.has_password = matches!(item.get_ref(), DeValue::Boolean(true));
                }
                (Kind::Credential, "scram") if matches!(item.get_ref(), DeValue::Boolean(_)) => {
                    if matches!(item.get_ref(), DeValue::Boolean(true)) {
                        object.fields.push((word, true.into()));
                    }
                }
                (_, "password" | "auth_password") => {
                    let file = kind.secret_keys().first().unwrap_or(&"password_file");
                    let fix = format!("write it into a file of its own, and here {file} = \"FILE\"");
                    return Err(source.wrong(at, "a password does not belong here", "others read these files", fix));
                }
                (_, "tls_ca_file") if kind.is_key(&word) => {
                    let path = source.path(item, &word)?.display().to_string();
                    typed.push((at, (word, path.into())));
                }
                _ => {
                    if !kind.is_key(&word) {
                        return Err(source.unknown(at, &word, kind.keys(), &help(*kind)));
                    }
                    let value = plain(item.get_ref()).ok_or_else(|| {
                        source.wrong(
                            at,
                            format!("{word} has no value that it could have"),
                            "",
                            "write a text, or a list",
                        )
                    })?;
                    if word == "expires" {
                        expiry(source, at, &fields::text(&value))?;
                    }
                    let has_ranges =
                        kind.settings().any(|one| one.name == "source_ranges" && setting_flags::is_key(one, &word));
                    let value = if has_ranges { self.range_setting(source, at, &value)? } else { value };
                    typed.push((at, (word, value)));
                }
            }
        }
        object.certificate_files = match (certificate, private_key) {
            (Some(certificate), Some(private_key)) => Some((certificate, private_key)),
            (None, None) => None,
            _ => {
                return Err(source.wrong(
                    at,
                    "a certificate needs its key",
                    "one of the two is missing",
                    "add cert and key",
                ));
            }
        };
        let typed_fields: Fields = typed.iter().map(|(_, field)| field.clone()).collect();
        let canonical = |fields: &Fields| shortcuts::canonical(*kind, name, fields);
        let fields = canonical(&typed_fields).map_err(|failure| {
            // One of them alone shows which it is, unless two contradict each other.
            let alone = typed.iter().find_map(|(at, field)| Some((*at, canonical(&vec![field.clone()]).err()?)));
            let (at, failure) = alone.unwrap_or((at, failure));
            failure.in_file(&source.place(at), &help(*kind))
        })?;
        if has_oauth_secret && !fields.iter().any(|(key, _)| key == "oauth_client_id") {
            let fix = "add oauth_client_id; in a key file of Google it is client_email";
            return Err(source.wrong(at, "oauth_secret_file needs oauth_client_id", "it names the application", fix));
        }
        object.fields.splice(0..0, fields);
        Ok(object)
    }

    /// The ranges of a connector: `"10.0.0.1"`, or `{ range = "10.0.0.1", note = "…" }`.
    fn ranges(&mut self, source: &Source<'_>, item: &Item<'_>, object: &mut Object) -> Result<(), Failure> {
        let alone = std::slice::from_ref(item);
        let items: &[Item<'_>] = if let DeValue::Array(items) = item.get_ref() { items } else { alone };
        let mut texts = Vec::new();
        let mut all_facts = Vec::new();
        for item in items {
            let at = item.span().start;
            let (text, facts) = match item.get_ref() {
                DeValue::String(text) => (text.to_string(), RangeFacts::default()),
                DeValue::Table(table) => range(source, at, table)?,
                _ => {
                    let fix = "write \"10.0.0.1\", or { range = \"10.0.0.1\", note = \"printer\" }";
                    return Err(source.wrong(at, "this is not a range", "", fix));
                }
            };
            for text in parse::words(&[text]) {
                texts.push((at, text));
                all_facts.push((at, facts.clone()));
            }
        }
        for (range, (at, facts)) in self.read_ranges(source, &texts)?.into_iter().zip(all_facts) {
            if object.ranges.insert(range, facts).is_some() {
                return Err(source.wrong(at, format!("{range} is there twice"), "", "delete one of the two"));
            }
        }
        Ok(())
    }

    /// A setting that lists ranges, as the cluster stores it.
    fn range_setting(&mut self, source: &Source<'_>, at: usize, value: &Value) -> Result<Value, Failure> {
        let texts: Vec<_> = parse::words(&[fields::text(value)]).into_iter().map(|text| (at, text)).collect();
        let mut ranges = self.read_ranges(source, &texts)?;
        let mut seen = BTreeSet::new();
        ranges.retain(|range| seen.insert(*range));
        Ok(ranges.iter().map(ToString::to_string).collect())
    }

    /// Reads texts, each with its place, as the cluster does. The cluster gets only the result, so it cannot warn.
    fn read_ranges(&mut self, source: &Source<'_>, texts: &[(usize, String)]) -> Result<Vec<RemoteIpRange>, Failure> {
        let items: Vec<&String> = texts.iter().map(|(_, text)| text).collect();
        let parsed = range_list::items(&items).map_err(|(index, cause)| {
            let fix = "write an address, first-last or CIDR";
            source.wrong(texts[index].0, "this is not a range", cause, fix).with_code(code::RANGE_INVALID)
        })?;
        for ((at, text), parsed) in texts.iter().zip(&parsed) {
            let warning = range_list::host_bits_warning(text, *parsed);
            self.warnings.extend(warning.map(|warning| format!("{}: {warning}", source.place(*at))));
        }
        Ok(parsed.iter().map(|parsed| parsed.range).collect())
    }

    /// The settings as the cluster spells them. Those with their default value are kept: they replace another one.
    fn settings(&mut self, source: &Source<'_>, table: &Table<'_>) -> Result<Fields, Failure> {
        let mut fields = Fields::new();
        for (key, item) in table {
            let (at, word) = (key.span().start, key.get_ref().replace('-', "_"));
            let Some(setting) = SettingKey::find(&word) else {
                return Err(source.unknown(at, &word, Settings::settings().map(|setting| setting.name), SETTINGS_LIST));
            };
            let value = plain(item.get_ref()).unwrap_or_default();
            let value = if word == "dhcp_ranges" { self.range_setting(source, at, &value)? } else { value };
            let text = fields::text(&value);
            let mut parsed = Settings::default();
            setting
                .set(&mut parsed, &text)
                .map_err(|cause| source.wrong(at, format!("{word} is not valid"), cause, SETTINGS_LIST))?;
            fields.push((word, setting.value(&parsed).into()));
        }
        Ok(fields)
    }
}

/// Where the keys of an object are explained.
fn help(kind: Kind) -> String {
    format!("the keys are the options of {}", command!("posthousectl", kind.word(), "create --help"))
}

fn range(source: &Source<'_>, at: usize, table: &Table<'_>) -> Result<(String, RangeFacts), Failure> {
    let (mut range, mut facts) = (None, RangeFacts::default());
    for (key, item) in table {
        let word = key.get_ref().as_ref();
        match word {
            "range" => range = Some(source.text(item, word)?),
            "note" => facts.note = source.text(item, word)?.trim().to_owned(),
            "owner" => facts.owner = source.text(item, word)?.trim().to_owned(),
            "ticket" => facts.ticket = source.text(item, word)?.trim().to_owned(),
            "expires" => {
                let text = fields::text(&plain(item.get_ref()).unwrap_or_default());
                facts.expires = expiry(source, item.span().start, &text)?;
            }
            _ => {
                let known = ["range", "note", "owner", "ticket", "expires"];
                let fix = "a range has range, note, owner, ticket and expires";
                return Err(source.unknown(key.span().start, word, known, fix));
            }
        }
    }
    match range {
        Some(range) => Ok((range, facts)),
        None => Err(source.wrong(at, "the range is missing", "", "write { range = \"10.0.0.1\", note = \"printer\" }")),
    }
}

/// A time, or `None` for never. A time from now would begin again each time that the file is applied.
fn expiry(source: &Source<'_>, at: usize, text: &str) -> Result<Option<jiff::Timestamp>, Failure> {
    match parse::expiry(text) {
        Ok(Expiry::Never) => Ok(None),
        Ok(Expiry::At(time)) => Ok(Some(time)),
        Ok(Expiry::After(_)) => {
            let cause = "a time from now would begin again each time that the file is applied";
            Err(source.wrong(at, "expires is not a date", cause, "write a date, such as expires = \"2027-12-31\""))
        }
        Err(cause) => Err(source.wrong(at, "expires is not a date", cause, "write expires = \"2027-12-31\"")),
    }
}

/// `"*.corp.example" = "internal_relay"`: the name without `*.`, and the fields.
fn domain(
    source: &Source<'_>,
    key: &Spanned<toml::de::DeString<'_>>,
    item: &Item<'_>,
) -> Result<(String, Fields), Failure> {
    let at = key.span().start;
    if item.get_ref().is_table() {
        let fix = "put the name in quotes: \"corp.example\" = \"authoritative\"";
        return Err(source.wrong(at, format!("{} is not a domain", key.get_ref()), "a dot ends a name in TOML", fix));
    }
    let name: RecipientDomainPattern = key.get_ref().parse().map_err(|_| {
        let what = format!("{} is not a domain", key.get_ref());
        source.wrong(at, what, "", "write \"corp.example\" = \"authoritative\", with the quotes")
    })?;
    let wrong = |cause: String| {
        let fix = "write authoritative, internal_relay or external_relay";
        source.wrong(at, format!("the type of {name} is not valid"), cause, fix)
    };
    let DeValue::String(kind) = item.get_ref() else { return Err(wrong("it is not a text".to_owned())) };
    let kind: DomainKind =
        kind.parse().map_err(|error: posthouse_policy::connector::UnknownWord| wrong(error.to_string()))?;
    Ok(fields::domain(&name.to_string(), &kind.to_string()))
}

fn client_ca(source: &Source<'_>, table: &Table<'_>) -> Result<Option<Fields>, Failure> {
    let mut found = None;
    for (key, item) in table {
        let pem = match key.get_ref().as_ref() {
            "pem" => source.text(item, "pem")?,
            "cert" => pem_file::certificates(&source.path(item, "cert")?)?,
            other => return Err(source.unknown(key.span().start, other, ["cert", "pem"], "client_ca has cert or pem")),
        };
        found = Some(vec![("pem".to_owned(), pem.trim().into())]);
    }
    Ok(found)
}
