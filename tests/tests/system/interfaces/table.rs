//! Sends each row by each interface that has its change, and compares verdicts and stored objects.

use posthouse_tests::TestCluster;
use posthouse_tests::clients::visitor::{Page, Visitor};
use regex::Regex;
use serde_json::Value;

use crate::console::site::{borrowed, token, untouched};

/// The object that some rows change. Commands are without `posthousectl`.
pub(super) struct Subject<'a> {
    /// The commands that make what each row begins with.
    pub(super) given: &'a [&'a str],
    /// The command that shows the object.
    pub(super) show: &'a str,
    /// The commands that remove what `given` or a row has made. They may fail.
    pub(super) clear: &'a [&'a str],
}

/// One change, and what must become of it.
pub(super) struct Row {
    claim: &'static str,
    verdict: Verdict,
    ways: Vec<Way>,
}

enum Verdict {
    /// With this error code. The object stays as it is.
    Refused(&'static str),
    /// The object has these values, each under its JSON pointer.
    Stored(Value),
}

#[derive(Debug)]
enum Way {
    Command(String),
    Apply { toml: String, options: &'static str },
    Api { call: &'static str, request: Value },
    Console { address: String, typed: Vec<(String, String)> },
}

impl Row {
    pub(super) fn refused(claim: &'static str, code: &'static str) -> Self {
        Self { claim, verdict: Verdict::Refused(code), ways: Vec::new() }
    }

    pub(super) fn stored(claim: &'static str, values: Value) -> Self {
        Self { claim, verdict: Verdict::Stored(values), ways: Vec::new() }
    }

    pub(super) fn command(self, line: impl Into<String>) -> Self {
        self.and(Way::Command(line.into()))
    }

    /// By `apply`.
    pub(super) fn file(self, toml: impl Into<String>) -> Self {
        self.and(Way::Apply { toml: toml.into(), options: "" })
    }

    /// By `apply`, with and without `--atomic`.
    pub(super) fn atomic_file(self, toml: impl Into<String>) -> Self {
        let toml = toml.into();
        self.file(&toml).and(Way::Apply { toml, options: "--atomic" })
    }

    pub(super) fn api(self, call: &'static str, request: Value) -> Self {
        self.and(Way::Api { call, request })
    }

    /// By the form at this address, in which these fields are typed. The review is confirmed as it is.
    pub(super) fn form(self, address: &str, typed: &[(&str, &str)]) -> Self {
        let typed = typed.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())).collect();
        self.and(Way::Console { address: address.to_owned(), typed })
    }

    fn and(mut self, way: Way) -> Self {
        self.ways.push(way);
        self
    }
}

/// A cluster, and an admin for each interface.
pub(super) struct Table {
    pub(super) cluster: TestCluster,
    admin: Visitor,
    bearer: String,
}

impl Table {
    pub(super) fn on(cluster: TestCluster) -> Self {
        let admin = cluster.invited("anna", "admin");
        let bearer = format!("Authorization: Bearer {}", token(&cluster, "script", "admin"));
        Self { cluster, admin, bearer }
    }

    /// Writes a file beside the configuration files, and returns its path.
    pub(super) fn write(&self, name: &str, text: &str) -> String {
        let path = self.cluster.path().join(name);
        std::fs::write(&path, text).unwrap();
        path.display().to_string()
    }

    pub(super) fn check(&self, subject: &Subject<'_>, rows: impl IntoIterator<Item = Row>) {
        self.check_after(&|| {}, subject, rows);
    }

    /// As [`Self::check`], for a subject that commands alone cannot make.
    pub(super) fn check_after(&self, make: &dyn Fn(), subject: &Subject<'_>, rows: impl IntoIterator<Item = Row>) {
        let prepare = || {
            make();
            subject.given.iter().for_each(|line| _ = self.cluster.ctl.says(line, 0, &[]));
        };
        prepare();
        for row in rows {
            let mut objects = Vec::new();
            for way in &row.ways {
                objects.push(self.check_way(subject, &row, way));
                assert_eq!(objects.first(), objects.last(), "{}: {way:?} stores another object", row.claim);
                if matches!(row.verdict, Verdict::Stored(_)) {
                    self.clear(subject);
                    prepare();
                }
            }
        }
        self.clear(subject);
    }

    /// Returns the object after the change.
    fn check_way(&self, subject: &Subject<'_>, row: &Row, way: &Way) -> Value {
        let before = self.object(subject);
        let refusal = self.send(way).err();
        let after = self.object(subject);
        let code = refusal.as_deref().map(error_code);
        let place = format!("{}: {way:?}\n{}", row.claim, refusal.as_deref().unwrap_or_default());
        match &row.verdict {
            Verdict::Refused(expected) => assert_eq!((code, &after), (Some(*expected), &before), "{place}"),
            Verdict::Stored(values) => {
                assert_eq!(code, None, "{place}");
                for (pointer, value) in values.as_object().unwrap() {
                    assert_eq!(after.pointer(pointer), Some(value), "{place}{pointer} in {after}");
                }
                self.check_secret(row, &place);
            }
        }
        after
    }

    /// No answer shows a secret. But the row's `set` command would change the object if its secret were another.
    fn check_secret(&self, row: &Row, place: &str) {
        if let Some(Way::Command(line)) = row.ways.first()
            && ["route set ", "directory set ", "alert set "].iter().any(|start| line.starts_with(start))
        {
            let reply = self.json(&format!("{line} --dry-run"));
            assert_eq!(reply["changed"], false, "{place}{reply}");
        }
    }

    fn clear(&self, subject: &Subject<'_>) {
        for line in subject.clear {
            self.cluster.ctl.line(&format!("{line} --yes"));
        }
    }

    /// The object, or the error if there is none.
    fn object(&self, subject: &Subject<'_>) -> Value {
        let mut object = self.json(subject.show);
        remove_traces(&mut object);
        object
    }

    fn json(&self, line: &str) -> Value {
        let said = self.cluster.ctl.line(&format!("{line} -o json")).1;
        let first = serde_json::Deserializer::from_str(&said).into_iter().next();
        first.and_then(Result::ok).unwrap_or_else(|| panic!("{line}: {said}"))
    }

    /// The error is the text of the refusal.
    fn send(&self, way: &Way) -> Result<(), String> {
        match way {
            Way::Command(line) => self.run(&format!("{line} --yes")),
            Way::Apply { toml, options } => {
                self.run(&format!("apply -f {} --yes {options}", self.write("row.toml", toml)))
            }
            Way::Api { call, request } => {
                let options = ["-H", &self.bearer, "--data-binary", &request.to_string()];
                accepted(self.cluster.stranger(0).request(&format!("/api/v1/{call}"), &options)).map(drop)
            }
            Way::Console { address, typed } => self.submit(address, typed),
        }
    }

    fn run(&self, line: &str) -> Result<(), String> {
        match self.cluster.ctl.line(line) {
            (0, _) => Ok(()),
            (_, said) => Err(said),
        }
    }

    fn submit(&self, address: &str, typed: &[(String, String)]) -> Result<(), String> {
        let path = address.split('?').next().unwrap();
        let post = |page: &Page, typed: &[(String, String)], step: &str| {
            let mut fields = untouched(page);
            for (name, value) in typed {
                assert!(page.body.contains(&format!(" name=\"{name}\"")), "{address} has no field {name}");
                fields.retain(|(other, _)| other != name);
                fields.push((name.clone(), value.clone()));
            }
            fields.push(("step".to_owned(), step.to_owned()));
            accepted(self.admin.post(path, &borrowed(&fields)))
        };
        let mut page = accepted(self.admin.get(address))?;
        // A change without a form begins with its review.
        if !page.body.contains("value=\"confirm\"") {
            page = post(&page, typed, "review")?;
        }
        post(&page, &[], "confirm").map(drop)
    }
}

fn accepted(page: Page) -> Result<Page, String> {
    if page.status == 200 { Ok(page) } else { Err(page.text()) }
}

fn error_code(refusal: &str) -> &str {
    Regex::new("PH-[A-Z]+-[0-9]+").unwrap().find(refusal).map_or("no code", |code| code.as_str())
}

/// Removes what says when and by whom a change was made.
fn remove_traces(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            fields.retain(|name, _| {
                !["revision", "created_at", "created_by", "expires_at", "usage"].contains(&name.as_str())
            });
            fields.values_mut().for_each(remove_traces);
        }
        Value::Array(items) => items.iter_mut().for_each(remove_traces),
        _ => {}
    }
}
