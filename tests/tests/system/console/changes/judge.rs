//! The printed command judges each change of the console. Forms and reviews are sent as they are rendered.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::process::Command;

use posthouse_tests::clients::visitor::{CONSOLE, Page, Visitor};
use posthouse_tests::cluster::START;
use posthouse_tests::servers::directory::Slapd;
use posthouse_tests::{TestCluster, needs, repository, until};
use regex::Regex;
use serde::Deserialize;

use crate::console::site::{borrowed, refusing_route, send};

/// What differs between two equal changes: times, revisions, ids and keys.
const VOLATILE: &str =
    r#"(?m)^#.*|\d{4}-\d\d-\d\dT[\d:.]+Z|"\w*(revision|id|ids|record|fingerprint)": .*|\b0[0-9A-Z]{12}\b"#;

/// A row of `cases.json`.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Case {
    /// The link that begins the change, behind `/change/`. `$(…)` in it is run by the shell.
    open: String,
    /// What the person types into the form.
    typed: BTreeMap<String, String>,
    files: Vec<String>,
    /// Lines of the shell that bring the cluster into the state before, from whatever state it has. They may fail.
    before: String,
    /// The recipient of a message that is sent after these lines.
    message: String,
    /// A line of the shell that prints what `export` lacks.
    look: String,
    /// The change has an effect again after another person has made it, such as a further token.
    adds: bool,
    /// The test that covers this change, because it needs more than this cluster has.
    elsewhere: String,
}

struct Site {
    cluster: TestCluster,
    admin: Visitor,
    volatile: Regex,
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn each_change_is_its_command_whatever_is_clicked() {
    needs!("curl", "openssl");
    let cluster = TestCluster::one_node_with(CONSOLE);
    let site = Site { admin: cluster.invited("anna", "admin"), cluster, volatile: Regex::new(VOLATILE).unwrap() };
    let _slow = refusing_route(&site.cluster, "slow.example", "451 4.3.0 Later");
    let _closed = refusing_route(&site.cluster, "closed.example", "550 5.1.1 No such user");
    let reader = "dn: cn=svc,dc=corp,dc=example\nobjectClass: person\ncn: svc\nsn: svc\nuserPassword: a-secret\n";
    let slapd = Slapd::start(&site.cluster.path().join("ldap"), reader);
    std::fs::write(site.cluster.path().join("ldap.url"), &slapd.url).unwrap();
    std::fs::copy(&slapd.authority, site.cluster.path().join("ldap.pem")).unwrap();

    let text = std::fs::read_to_string(repository().join("tests/tests/system/console/changes/cases.json")).unwrap();
    let cases: Vec<Case> = serde_json::from_str(&text).unwrap();
    let rows = BTreeSet::from_iter(site.admin.get("/roles").all("<code>GET[A-Z,]* /change/([^<]*)</code>"));
    assert_eq!(BTreeSet::from_iter(cases.iter().map(|case| case.row().to_owned())), rows);
    let judged = cases.iter().filter(|case| case.elsewhere.is_empty());
    let wrong = Vec::from_iter(judged.filter_map(|case| Some(format!("{}: {}", case.open, site.judge(case).err()?))));
    assert!(wrong.is_empty(), "{}", wrong.join("\n\n"));
}

impl Case {
    fn row(&self) -> &str {
        self.open.split('?').next().unwrap()
    }

    fn path(&self) -> String {
        format!("/change/{}", self.row())
    }
}

fn demand(is_so: bool, otherwise: impl FnOnce() -> String) -> Result<(), String> {
    if is_so { Ok(()) } else { Err(otherwise()) }
}

/// The lines of `one` that `other` lacks.
fn beyond(one: &str, other: &str) -> String {
    Vec::from_iter(one.lines().filter(|line| !other.lines().any(|known| known == *line))).join("\n")
}

fn main_text(page: &Page) -> String {
    format!("{} {}", page.status, page.text().rsplit("Load the page again.").next().unwrap())
}

impl Site {
    fn judge(&self, case: &Case) -> Result<(), String> {
        let is_as = |expected: &str, after: &str| {
            let found = self.state(case);
            let difference = || format!("+ {}\n- {}", beyond(&found, expected), beyond(expected, &found));
            demand(found == expected, || format!("after {after}, the cluster differs:\n{}", difference()))
        };

        // Another person runs the command while the review is open.
        let (before, review) = self.review(case)?;
        for command in review.commands() {
            // FILE has the secret.
            let command = command.replace("--tls-ca-file FILE", "--tls-ca-file ldap.pem");
            let (is_done, said) = self.shell(&format!("posthousectl {command} --yes < FILE"));
            demand(is_done, || format!("{command}: {said}"))?;
        }
        let by_command = self.state(case);
        demand(by_command != before, || format!("{:?} changes nothing", review.commands()))?;
        if !case.adds {
            self.confirm(case, &review);
            is_as(&by_command, "the confirmation of a change that another person has made")?;
        }

        let (_, review) = self.review(case)?;
        let [first, second] = std::thread::scope(|scope| {
            [(); 2].map(|()| scope.spawn(|| self.confirm(case, &review))).map(|click| click.join().unwrap())
        });
        demand(first.status == 200, || main_text(&first))?;
        demand(main_text(&first) == main_text(&second), || format!("the second click got {}", main_text(&second)))?;
        demand(first.commands().ends_with(&review.commands()), || main_text(&first))?;
        is_as(&by_command, "a double click")?;

        for address in [&review, &first].into_iter().flat_map(|page| page.all("data-address=\"([^\"]*)")) {
            self.admin.get(&address);
        }
        self.confirm(case, &review);
        is_as(&by_command, "Back and Reload")
    }

    /// Prepares the cluster, and goes from the link to the review. Returns the state of the cluster, and the review.
    fn review(&self, case: &Case) -> Result<(String, Page), String> {
        self.shell(&format!("printf a-secret > FILE\n{}", case.before));
        if !case.message.is_empty() {
            send(self.cluster.smtp, ["127.0.31.7", "mfp"], ["scan@corp.example", &case.message], "Scan");
            let tried = format!("message trace --recipient {} --limit 1 -o json", case.message);
            let is_tried = || self.cluster.ctl.line(&tried).1.contains("\"reply\": \"").then_some(());
            until(START, "the message was tried", is_tried);
        }
        let expand = |text: &str| self.shell(&format!("printf %s \"{text}\"")).1;
        let mut page = self.admin.get(&format!("/change/{}", expand(&case.open)));
        let before = self.state(case);

        if !page.body.contains("value=\"confirm\"") {
            let mut fields = page.untouched();
            for (name, value) in &case.typed {
                demand(page.body.contains(&format!("name=\"{name}\"")), || format!("no {name}: {}", main_text(&page)))?;
                fields.retain(|(own, _)| own != name);
                fields.push((name.clone(), expand(value)));
            }
            fields.push(("step".to_owned(), "review".to_owned()));
            let files: Vec<PathBuf> = case.files.iter().map(|name| self.cluster.path().join(name)).collect();
            page = self.submit(case, &borrowed(&fields), &files);
        }
        demand(page.body.contains("value=\"confirm\""), || main_text(&page))?;
        demand(self.state(case) == before, || "the review has changed the cluster".to_owned())?;
        Ok((before, page))
    }

    fn confirm(&self, case: &Case, review: &Page) -> Page {
        self.submit(case, &[borrowed(&review.untouched()), vec![("step", "confirm")]].concat(), &[])
    }

    fn submit(&self, case: &Case, fields: &[(&str, &str)], files: &[PathBuf]) -> Page {
        match case.files.is_empty() {
            true => self.admin.post_once(&case.path(), fields),
            false => self.admin.upload(&case.path(), fields, files),
        }
    }

    fn state(&self, case: &Case) -> String {
        let (_, said) = self.shell(&format!("posthousectl export\n{}", case.look));
        self.volatile.replace_all(&said, "").into_owned()
    }

    /// Runs lines in the cluster's folder. Returns whether the last has succeeded, and all output.
    fn shell(&self, lines: &str) -> (bool, String) {
        let ctl = self.cluster.ctl.command(&[]);
        let words = std::iter::once(ctl.get_program()).chain(ctl.get_args());
        let program = Vec::from_iter(words.map(|word| format!("'{}'", word.display()))).join(" ");
        let functions = format!("posthousectl() {{ {program} \"$@\"; }}\nctl() {{ posthousectl \"$@\" --yes; }}");
        let script = format!("exec 2>&1\n{functions}\n{lines}");
        let ran = Command::new("sh").args(["-c", &script]).current_dir(self.cluster.path()).output().unwrap();
        (ran.status.success(), String::from_utf8_lossy(&ran.stdout).into_owned())
    }
}
