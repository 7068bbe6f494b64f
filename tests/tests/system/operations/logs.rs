//! Log lines reach real syslog daemons and journald, with the fields that `docs/logs.md` lists, and mail never waits
//! for them.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, BufReader, ErrorKind};
use std::net::TcpListener;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use posthouse_tests::cluster::Stage;
use posthouse_tests::{Ability, Device, Outcome, Proc, TestCluster, binary, free_port, needs, repository, until};
use regex::Regex;
use serde_json::{Map, Value};
use tempfile::TempDir;

const SOON: Duration = Duration::from_secs(120);
/// What a node without a cluster logs first.
const FIRST: &str = "this node belongs to no cluster yet";

fn manual() -> String {
    std::fs::read_to_string(repository().join("docs/logs.md")).unwrap()
}

/// Starts a node without a cluster that logs to `output`.
fn start_node(root: &Path, name: &str, output: &str) -> Proc {
    let directory = root.join(name);
    std::fs::create_dir_all(&directory).unwrap();
    let [http, rpc, smtp] = [free_port(), free_port(), free_port()];
    let text = format!(
        "[node]\nname = \"{name}\"\ndata_dir = \"{}\"\nhttp = \"127.0.0.1:{http}\"\n\
         [cluster]\nlisten = \"127.0.0.1:{rpc}\"\n[[smtp]]\nlisten = \"127.0.0.1:{smtp}\"\nservice_port = 25\n\
         [log]\noutput = \"{output}\"\n",
        directory.join("data").display()
    );
    let path = directory.join("node.toml");
    std::fs::write(&path, text).unwrap();
    let args = ["node".to_owned(), "--config".to_owned(), path.display().to_string()];
    Proc::start(name, root, &binary("posthouse"), &args)
}

/// Starts rsyslogd with these settings.
fn start_rsyslog(root: &Path, settings: &str) -> Proc {
    let program = Path::new("/usr/sbin/rsyslogd");
    let (path, pid) = (root.join("rsyslog.conf"), root.join("rsyslog.pid"));
    std::fs::write(&path, settings).unwrap();
    let args = ["-n", "-f", path.to_str().unwrap(), "-i", pid.to_str().unwrap()];
    Proc::start("rsyslog", root, program, &args.map(str::to_owned))
}

#[test]
fn syslog_daemons_get_every_line() {
    needs!("/usr/sbin/rsyslogd");
    let root = TempDir::new().unwrap();
    let (udp, tcp, socket) = (free_port(), free_port(), root.path().join("log.sock"));
    let written = root.path().join("lines");
    let settings = format!(
        "module(load=\"imuxsock\" SysSock.Use=\"off\")\ninput(type=\"imuxsock\" Socket=\"{}\")\n\
         module(load=\"imudp\")\ninput(type=\"imudp\" address=\"127.0.0.1\" port=\"{udp}\")\n\
         module(load=\"imtcp\")\ninput(type=\"imtcp\" address=\"127.0.0.1\" port=\"{tcp}\")\n\
         template(name=\"t\" type=\"string\" string=\"%syslogfacility-text%.%syslogseverity-text% %programname% %procid% \
         %msg%\\n\")\naction(type=\"omfile\" file=\"{}\" template=\"t\")\n",
        socket.display(),
        written.display()
    );
    let _rsyslog = start_rsyslog(root.path(), &settings);
    until(SOON, "rsyslog has its socket", || socket.exists().then_some(()));
    let read = || std::fs::read_to_string(&written).unwrap_or_default();
    for (name, output) in [
        ("local", format!("syslog:{}", socket.display())),
        ("udp", format!("udp://127.0.0.1:{udp}")),
        ("tcp", format!("tcp://127.0.0.1:{tcp}")),
    ] {
        let mut node = start_node(root.path(), name, &output);
        let process = node.child.id();
        let line = |severity: &str, words: &str| {
            let start = format!("mail.{severity} posthouse {process} ");
            read().lines().find(|line| line.starts_with(&start) && line.contains(words)).map(str::to_owned)
        };
        let first = until(SOON, &format!("{name}: the first line"), || line("warning", FIRST));
        let json: Value = serde_json::from_str(&first[first.find('{').unwrap()..]).unwrap();
        assert_eq!((json["node"].as_str(), json["level"].as_str()), (Some(name), Some("WARN")), "{first}");
        assert_eq!(node.terminate(), Some(0));
        until(SOON, &format!("{name}: the last line"), || line("info", "\"message\":\"stopped\""));
        assert!(!node.log_text().contains(FIRST), "nothing on standard output");
    }
}

/// journald for a namespace of its own (systemd-journald.service(8)), which needs root.
struct Journald {
    namespace: String,
    _process: Proc,
}

impl Journald {
    fn start(root: &Path) -> Self {
        let namespace = format!("posthouse-test-{}", std::process::id());
        let program = Path::new("/lib/systemd/systemd-journald");
        let process = Proc::start("journald", root, program, std::slice::from_ref(&namespace));
        let started = Self { namespace, _process: process };
        until(SOON, "journald has its socket", || started.socket().exists().then_some(()));
        started
    }

    fn socket(&self) -> PathBuf {
        Path::new("/run/systemd").join(format!("journal.{}", self.namespace)).join("socket")
    }

    /// The entries with this field.
    fn entries(&self, field: &str) -> Vec<Value> {
        let namespace = format!("--namespace={}", self.namespace);
        let output = Command::new("journalctl").args([&namespace, "-o", "json", field]).output().unwrap();
        let text = String::from_utf8(output.stdout).unwrap();
        text.lines().filter_map(|line| serde_json::from_str(line).ok()).collect()
    }
}

impl Drop for Journald {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(self.socket().parent().unwrap());
        for directory in ["/var/log/journal", "/run/log/journal"] {
            for entry in std::fs::read_dir(directory).into_iter().flatten().flatten() {
                if entry.file_name().to_string_lossy().ends_with(&self.namespace) {
                    let _ = std::fs::remove_dir_all(entry.path());
                }
            }
        }
    }
}

#[test]
fn journald_keeps_each_field() {
    needs!(Ability::Root, "/lib/systemd/systemd-journald", "journalctl");
    let root = TempDir::new().unwrap();
    let journald = Journald::start(root.path());
    let mut node = start_node(root.path(), "n1", &format!("journald:{}", journald.socket().display()));
    let entry = until(SOON, "the first line", || {
        journald.entries("POSTHOUSE_NODE=n1").into_iter().find(|entry| entry["POSTHOUSE_MESSAGE"] == FIRST)
    });
    assert!(entry["MESSAGE"].as_str().unwrap().starts_with(&format!("{FIRST} any_other=\"posthousectl ")), "{entry}");
    for (field, value) in [
        ("PRIORITY", "4"),
        ("SYSLOG_IDENTIFIER", "posthouse"),
        ("POSTHOUSE_TARGET", "posthouse_node::app::node"),
        ("_PID", node.child.id().to_string().as_str()),
    ] {
        assert_eq!(entry[field], value, "{entry}");
    }
    assert_eq!(node.terminate(), Some(0));
    until(SOON, "the last line", || (!journald.entries("POSTHOUSE_MESSAGE=stopped").is_empty()).then_some(()));
}

/// A cluster that logs to the syslog server of the manual.
struct Logged {
    cluster: TestCluster,
    _rsyslog: Proc,
    written: PathBuf,
    _directory: TempDir,
}

type Line = Map<String, Value>;

impl Logged {
    fn start() -> Self {
        let directory = TempDir::new().unwrap();
        let (port, written) = (free_port(), directory.path().join("posthouse.json"));
        let page = manual();
        let settings = page.split("```text\n").nth(1).unwrap().split("```").next().unwrap();
        assert!(settings.contains("port=\"514\"") && settings.contains("/var/log/posthouse.json"), "{settings}");
        let settings = settings
            .replace("port=\"514\"", &format!("address=\"127.0.0.1\" port=\"{port}\""))
            .replace("/var/log/posthouse.json", written.to_str().unwrap());
        let rsyslog = start_rsyslog(directory.path(), &settings);
        let lines = format!("[log]\noutput = \"tcp://127.0.0.1:{port}\"\n");
        let stage = Stage { node_lines: &lines, front_lines: &lines, ..Stage::loopback() };
        let cluster = TestCluster::start_on(&stage);
        cluster.wait_healthy();
        Self { cluster, _rsyslog: rsyslog, written, _directory: directory }
    }

    fn lines(&self) -> Vec<Line> {
        let text = std::fs::read_to_string(&self.written).unwrap_or_default();
        text.lines().filter_map(|line| serde_json::from_str(line).ok()).collect()
    }
}

/// The test is the syslog daemon. It fills its own socket first, so that not one line of the nodes fits into a buffer.
#[test]
#[ignore = "extended: a quick test covers its subject"]
fn mail_goes_on_while_the_server_hangs() {
    const MESSAGES: usize = 10;
    let directory = TempDir::new().unwrap();
    let path = directory.path().join("log.sock");
    let server = UnixDatagram::bind(&path).unwrap();
    // Each sender also has a limit of its own, so only a new sender shows that the socket is full.
    let is_taken = || {
        let sender = UnixDatagram::unbound().unwrap();
        sender.set_nonblocking(true).unwrap();
        sender.send_to(b"filler", &path).map_err(|error| assert_eq!(error.kind(), ErrorKind::WouldBlock)).is_ok()
    };
    while is_taken() {}

    let cluster = TestCluster::start_with(&format!("[log]\noutput = \"syslog:{}\"\n", path.display()));
    for number in 0..MESSAGES {
        let subject = format!("hangs-{number}");
        let outcome = Device::new("127.0.31.7", cluster.smtp).send(&subject, "x@partner.example");
        assert!(matches!(outcome, Outcome::Promised(_)), "{outcome:?}");
        cluster.message_with(&subject);
    }
    assert!(!is_taken(), "the socket has stayed full");

    server.set_read_timeout(Some(SOON)).unwrap();
    let (mut line, mut accepted) = (vec![0; 1 << 16], 0);
    while accepted < MESSAGES {
        let length = server.recv(&mut line).expect("the lines that have waited");
        accepted += usize::from(String::from_utf8_lossy(&line[..length]).contains("\"message accepted\""));
    }
}

/// The example lines of the manual.
fn examples() -> Vec<Line> {
    let page = manual();
    let lines = page.lines().filter(|line| line.starts_with("{\"timestamp\""));
    lines.map(|line| serde_json::from_str(line).unwrap()).collect()
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn events_look_like_their_examples() {
    needs!("/usr/sbin/rsyslogd");
    let mut logged = Logged::start();
    let outcome = Device::new("127.0.31.7", logged.cluster.smtp).send("delivered", "x@partner.example");
    assert!(matches!(outcome, Outcome::Promised(_)), "{outcome:?}");
    until(SOON, "its delivery", || logged.lines().into_iter().find(|line| line["message"] == "delivery attempt"));
    let cluster = &mut logged.cluster;
    let away = format!("127.0.0.1:{}", free_port());
    cluster.ctl.ok(&["route", "add", "away.example", "--to", &away]);
    let outcome = Device::new("127.0.31.7", cluster.smtp).send("deferred", "x@away.example");
    assert!(matches!(outcome, Outcome::Promised(_)), "{outcome:?}");
    let outcome = Device::new("127.0.9.9", cluster.smtp).send("refused", "x@partner.example");
    assert!(matches!(outcome, Outcome::Refused(_)), "{outcome:?}");
    let leader = cluster.leader();
    cluster.kill_node(leader);

    let examples = examples();
    assert!(examples.len() > 5, "{examples:?}");
    for example in &examples {
        let event = example["message"].as_str().unwrap();
        let line = until(SOON, event, || logged.lines().into_iter().find(|line| line["message"] == event));
        let names = |line: &Line| line.keys().cloned().collect::<BTreeSet<_>>();
        assert_eq!(names(example), names(&line), "docs/logs.md: {event} is now {}", Value::Object(line));
        assert_eq!((&example["level"], &example["target"]), (&line["level"], &line["target"]), "{event}");
    }
}

/// The names of our fields in the table, and that of the first one in ECS.
fn table_of_fields() -> Vec<(Vec<String>, Option<String>)> {
    let page = manual();
    let (_, table) = page.split_once("## Fields").unwrap();
    let rows = table.lines().skip_while(|line| !line.starts_with('|')).take_while(|line| line.starts_with('|')).skip(2);
    let names = |cell: &str| cell.split('`').skip(1).step_by(2).map(str::to_owned).collect::<Vec<_>>();
    rows.map(|row| {
        let cells: Vec<&str> = row.split('|').collect();
        (names(cells[1]), names(cells[2]).into_iter().next())
    })
    .collect()
}

fn documented_fields() -> BTreeSet<String> {
    table_of_fields().into_iter().flat_map(|(names, _)| names).collect()
}

/// The first block of code of this language under a heading.
fn block(heading: &str, language: &str) -> String {
    let page = manual();
    let (_, section) = page.split_once(&format!("## {heading}\n")).unwrap();
    let (_, code) = section.split_once(&format!("```{language}\n")).unwrap();
    code.split("```").next().unwrap().to_owned()
}

#[test]
fn the_pipeline_for_elastic_has_the_names_of_the_table() {
    let pipeline: Value = serde_json::from_str(&block("Elastic", "json")).unwrap();
    let processors = pipeline["processors"].as_array().unwrap();
    let all = |kind: &'static str| processors.iter().filter_map(move |processor| processor.get(kind));
    let text = |value: &Value| value.as_str().unwrap().trim_start_matches("posthouse.").to_owned();
    let renamed: BTreeMap<String, String> =
        all("rename").map(|rename| (text(&rename["field"]), text(&rename["target_field"]))).collect();
    let named = table_of_fields().into_iter().filter_map(|(names, ecs)| Some((names[0].clone(), ecs?)));
    // The time has a processor of its own.
    let named: BTreeMap<String, String> = named.filter(|(name, _)| name != "timestamp").collect();
    assert_eq!(renamed, named);
    let expanded: BTreeSet<String> = all("dot_expander").map(|expander| text(&expander["field"])).collect();
    let with_dot = documented_fields().into_iter().filter(|name| name.contains('.')).collect();
    assert_eq!(expanded, with_dot);
    // Elasticsearch refuses lines with a text where others have an object.
    let logged: BTreeSet<String> = log_calls().into_iter().flat_map(|(_, fields)| fields).collect();
    let is_field = |name: &str| logged.contains(name) || name == "message";
    let both = logged.iter().filter(|name| name.split_once('.').is_some_and(|(parent, _)| is_field(parent)));
    let both: Vec<&String> = both.collect();
    let missing: Vec<&&String> = both.iter().filter(|name| !pipeline.to_string().contains(name.as_str())).collect();
    assert!(both.len() > 1 && missing.is_empty(), "the pipeline of docs/logs.md leaves {missing:?} as it is");
}

/// Splunk reads what comes over TCP by these settings.
#[test]
fn the_settings_for_splunk_fit_a_line() {
    let server = TcpListener::bind("127.0.0.1:0").unwrap();
    let root = TempDir::new().unwrap();
    let _node = start_node(root.path(), "n1", &format!("tcp://{}", server.local_addr().unwrap()));
    // A warning about this machine's limits may come first.
    let mut lines = BufReader::new(server.accept().unwrap().0).lines().map(Result::unwrap);
    let line = lines.find(|line| line.contains(FIRST)).unwrap();

    let settings = block("Splunk", "ini");
    let setting = |name: &str| {
        let lines = settings.lines().filter_map(|line| line.split_once(" = "));
        lines.into_iter().find(|(known, _)| *known == name).unwrap().1.to_owned()
    };
    let prefix = Regex::new(&setting("TIME_PREFIX")).unwrap();
    let time = &line[prefix.find(&line).unwrap().end()..];
    assert_eq!(setting("TIME_FORMAT"), "%Y-%m-%dT%H:%M:%S.%6NZ");
    assert!(Regex::new(r"^\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{6}Z").unwrap().is_match(time), "{time}");
    let change = setting("SEDCMD-header");
    let header = Regex::new(change.strip_prefix("s/").unwrap().strip_suffix("//").unwrap()).unwrap();
    let event: Value = serde_json::from_str(&header.replace(&line, "")).unwrap();
    assert_eq!((&event["message"], &event["node"]), (&Value::from(FIRST), &Value::from("n1")));
}

/// The arguments of a macro call, whose text begins behind its opening bracket.
fn arguments(text: &str) -> Vec<String> {
    let (mut found, mut current) = (Vec::new(), String::new());
    let (mut depth, mut in_string, mut letters) = (0, false, text.chars());
    while let Some(letter) = letters.next() {
        match letter {
            '\\' if in_string => {
                letters.next();
            }
            '"' => in_string = !in_string,
            '(' | '[' | '{' if !in_string => depth += 1,
            ')' | ']' | '}' if !in_string && depth == 0 => break,
            ')' | ']' | '}' if !in_string => depth -= 1,
            ',' if !in_string && depth == 0 => {
                found.push(std::mem::take(&mut current));
                continue;
            }
            _ => {}
        }
        current.push(letter);
    }
    found.push(current);
    found.into_iter().map(|argument| argument.trim().to_owned()).filter(|argument| !argument.is_empty()).collect()
}

/// The fields of a log call: those before its text.
fn fields(arguments: &[String]) -> BTreeSet<String> {
    let own = arguments.iter().take_while(|argument| !argument.starts_with('"'));
    let name = |argument: &String| match argument.split_once('=') {
        Some((name, _)) => name.trim().to_owned(),
        None => argument.trim_start_matches(['%', '?']).to_owned(),
    };
    own.map(name).collect()
}

/// The fields of each log call of the program from level info on, with its file.
fn log_calls() -> Vec<(PathBuf, BTreeSet<String>)> {
    let call = Regex::new(r"\b(?:error|warn|info)!\(").unwrap();
    let (mut directories, mut found) = (vec![repository().join("node")], Vec::new());
    while let Some(directory) = directories.pop() {
        for entry in std::fs::read_dir(directory).unwrap() {
            let path = entry.unwrap().path();
            let name = path.file_name().unwrap().to_string_lossy().into_owned();
            if path.is_dir() && !name.contains("tests") {
                directories.push(path);
            } else if name.ends_with(".rs") && !name.contains("tests") {
                let text = std::fs::read_to_string(&path).unwrap();
                let text = text.split("#[cfg(test)]\nmod tests {").next().unwrap();
                let calls = call.find_iter(text).map(|at| fields(&arguments(&text[at.end()..])));
                found.extend(calls.map(|fields| (path.clone(), fields)));
            }
        }
    }
    found
}

/// The names by which people search are stable: a line about a client or message has only fields of the table.
#[test]
fn fields_are_those_of_the_manual() {
    let calls = log_calls();
    assert!(calls.len() > 100, "only {} calls were found", calls.len());
    let documented = documented_fields();
    let mut wrong = BTreeMap::new();
    for (path, fields) in &calls {
        if ["source.addr", "session.id", "message.id"].iter().any(|name| fields.contains(*name)) {
            let unknown: Vec<&String> = fields.difference(&documented).collect();
            if !unknown.is_empty() {
                wrong.insert(path, unknown);
            }
        }
    }
    assert!(wrong.is_empty(), "docs/logs.md has no row for {wrong:?}");
    let logged: BTreeSet<&str> = calls.iter().flat_map(|(_, fields)| fields.iter().map(String::as_str)).collect();
    let of_each_line = ["timestamp", "level", "message", "target"];
    let gone: Vec<_> = documented
        .iter()
        .map(String::as_str)
        .filter(|name| !logged.contains(name) && !of_each_line.contains(name))
        .collect();
    assert!(gone.is_empty(), "docs/logs.md has fields that nothing logs: {gone:?}");
}
