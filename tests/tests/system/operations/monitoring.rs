//! The files in `deploy/monitoring` on a live cluster: a real Prometheus reads the nodes and the front with the
//! settings of the manual, finds data for each panel of the dashboard, and raises the alerts.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use posthouse_tests::{Device, Outcome, Proc, TestCluster, claims, free_port, needs, repository, until};
use regex::Regex;
use serde_json::Value;

const SOON: Duration = Duration::from_secs(120);
/// Alerts that a busy test machine may cause by itself.
const OF_THE_MACHINE: [&str; 3] = ["PosthouseSlowDisk", "PosthousePressure", "PosthouseLeaderChanges"];

fn file(name: &str) -> String {
    std::fs::read_to_string(repository().join("deploy/monitoring").join(name)).unwrap()
}

fn alert_names() -> BTreeSet<String> {
    let rules = file("alerts.yml");
    let names = Regex::new(r"- alert: (\w+)").unwrap();
    names.captures_iter(&rules).map(|found| found[1].to_owned()).collect()
}

#[test]
fn alert_rules_pass_their_tests() {
    needs!("promtool");
    for args in [
        &["check", "rules", "alerts.yml"][..],
        &["check", "config", "prometheus.yml"],
        &["test", "rules", "alerts_test.yml"],
    ] {
        let directory = repository().join("deploy/monitoring");
        let output = Command::new("promtool").args(args).current_dir(directory).output();
        let output = output.expect("promtool is missing: tests/run.sh installs it");
        let said = [output.stdout, output.stderr].concat();
        assert!(output.status.success(), "promtool {args:?}: {}", String::from_utf8_lossy(&said));
    }
    let names = alert_names();
    let tests = file("alerts_test.yml");
    let untested: Vec<_> = names.iter().filter(|name| !tests.contains(&format!("alertname=\"{name}\""))).collect();
    assert!(names.len() > 15 && untested.is_empty(), "{untested:?}");
    let page = std::fs::read_to_string(repository().join("docs/monitoring.md")).unwrap();
    let shown = Regex::new(r"`(Posthouse\w+)`").unwrap();
    for found in shown.captures_iter(&page) {
        assert!(names.contains(&found[1]), "docs/monitoring.md: there is no alert {}", &found[1]);
    }
}

/// A Prometheus that reads all nodes and the front each second.
struct Prometheus {
    _process: Proc,
    address: SocketAddr,
}

impl Prometheus {
    fn start(cluster: &TestCluster) -> Self {
        let directory = cluster.path().join("prometheus");
        std::fs::create_dir(&directory).unwrap();
        std::fs::write(directory.join("alerts.yml"), file("alerts.yml")).unwrap();
        let mut settings = file("prometheus.yml").replace("scrape_interval: 15s", "scrape_interval: 1s");
        let nodes = cluster.nodes.iter().map(|node| node.http);
        let shown = ["10.20.0.11:9180", "10.20.0.12:9180", "10.20.0.13:9180", "10.20.0.11:9190"];
        for (shown, real) in shown.iter().zip(nodes.chain([cluster.front_http])) {
            assert!(settings.contains(shown), "{shown}");
            settings = settings.replace(shown, &real.to_string());
        }
        let path = directory.join("prometheus.yml");
        std::fs::write(&path, format!("global:\n  evaluation_interval: 1s\n{settings}")).unwrap();
        let program = Path::new("/usr/bin/prometheus");
        assert!(program.exists(), "prometheus is missing: tests/run.sh installs it");
        let address = SocketAddr::from(([127, 0, 0, 1], free_port()));
        let args = [
            format!("--config.file={}", path.display()),
            format!("--storage.tsdb.path={}", directory.join("data").display()),
            format!("--web.listen-address={address}"),
            "--log.level=warn".to_owned(),
        ];
        let started = Self { _process: Proc::start("prometheus", cluster.path(), program, &args), address };
        until(SOON, "Prometheus is ready", || started.page("/-/ready").filter(|text| text.contains(" 200 ")));
        started
    }

    /// A whole answer. HTTP 1.0, so that it comes in one piece.
    fn page(&self, path: &str) -> Option<String> {
        let mut stream = TcpStream::connect(self.address).ok()?;
        write!(stream, "GET {path} HTTP/1.0\r\nHost: test\r\n\r\n").ok()?;
        let mut text = String::new();
        stream.read_to_string(&mut text).ok()?;
        Some(text)
    }

    fn data(&self, path: &str) -> Value {
        let answer = self.page(path).unwrap();
        let (_, body) = answer.split_once("\r\n\r\n").unwrap();
        let mut answer: Value = serde_json::from_str(body).unwrap_or_else(|error| panic!("{path}: {error}: {answer}"));
        assert_eq!(answer["status"], "success", "{path}: {answer}");
        answer["data"].take()
    }

    /// The values of an expression by series, without those that are not numbers.
    fn query(&self, expression: &str) -> Vec<f64> {
        let plain = |byte: u8| byte.is_ascii_alphanumeric();
        let letter = |byte: u8| if plain(byte) { char::from(byte).to_string() } else { format!("%{byte:02X}") };
        let data = self.data(&format!("/api/v1/query?query={}", expression.bytes().map(letter).collect::<String>()));
        let values = data["result"].as_array().unwrap().iter();
        let values = values.map(|series| series["value"][1].as_str().unwrap().parse::<f64>().unwrap());
        values.filter(|value| !value.is_nan()).collect()
    }

    /// Each alert whose expression is true, with the instance and the texts.
    fn alerts(&self) -> Vec<(String, String, String)> {
        let data = self.data("/api/v1/alerts");
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let alert = |alert: &Value| {
            let texts =
                format!("{}. {}", text(&alert["annotations"]["summary"]), text(&alert["annotations"]["description"]));
            (text(&alert["labels"]["alertname"]), text(&alert["labels"]["instance"]), texts)
        };
        data["alerts"].as_array().unwrap().iter().map(alert).collect()
    }

    /// Waits for an alert about `instance`, and checks that its texts help.
    fn until_alert(&self, name: &str, instance: &str) {
        let texts = until(SOON, &format!("{name} about {instance}"), || {
            let found = self.alerts().into_iter().find(|(alert, about, _)| alert == name && about == instance);
            found.map(|(_, _, texts)| texts)
        });
        assert!(texts.contains(instance) && texts.contains("posthousectl "), "{name}: {texts}");
        assert!(!texts.contains("error expanding"), "{name}: {texts}");
    }
}

struct Watched {
    prometheus: Prometheus,
    cluster: TestCluster,
}

#[test]
#[ignore = "extended: needs a large server"]
fn monitoring_on_one_cluster() {
    needs!("/usr/bin/prometheus");
    let folder = tempfile::tempdir().unwrap();
    let pickup = format!("[[pickup]]\ndirectory = \"{}\"\nconnector = \"printers\"\n", folder.path().display());
    let cluster = TestCluster::start_with(&pickup);
    cluster.wait_healthy();
    let mut watched = Watched { prometheus: Prometheus::start(&cluster), cluster };
    claims! {
        watched;
        every_panel_has_data,
        metrics_in_the_rules_exist,
        a_healthy_cluster_raises_no_alert,
        a_full_queue_raises_alerts,
        dead_nodes_raise_alerts,
    }
}

/// The queries of the dashboard's panels, by title.
fn panels() -> Vec<(String, String)> {
    let dashboard: Value = serde_json::from_str(&file("grafana-dashboard.json")).unwrap();
    let variables = dashboard["templating"]["list"].as_array().unwrap();
    assert_eq!((&variables[0]["type"], &variables[1]["name"]), (&"datasource".into(), &"job".into()));
    let (mut found, mut ids) = (Vec::new(), BTreeSet::new());
    for panel in dashboard["panels"].as_array().unwrap() {
        assert!(ids.insert(panel["id"].as_u64()), "two panels have the id {}", panel["id"]);
        for target in panel["targets"].as_array().into_iter().flatten() {
            assert_eq!(target["datasource"]["uid"], "${datasource}", "{panel}");
            let expression =
                target["expr"].as_str().unwrap().replace("$__rate_interval", "1m").replace("$job", "posthouse");
            found.push((panel["title"].as_str().unwrap().to_owned(), expression));
        }
    }
    found
}

#[test]
fn every_query_selects_one_cluster() {
    let metric = Regex::new(r#"\b(?:posthouse_\w+|up\b)(\{job="posthouse"[,}])?"#).unwrap();
    for (title, expression) in panels() {
        let selected: Vec<bool> = metric.captures_iter(&expression).map(|found| found.get(1).is_some()).collect();
        assert!(!selected.is_empty() && !selected.contains(&false), "{title}: {expression}");
    }
}

fn every_panel_has_data(watched: &mut Watched) {
    let panels = panels();
    assert!(panels.len() > 20, "{panels:?}");
    let mut count = 0;
    let mut empty = Vec::new();
    until(SOON, "every panel has data", || {
        let outcome =
            Device::new("127.0.31.7", watched.cluster.smtp).send(&format!("panel-{count}"), "x@partner.example");
        assert!(matches!(outcome, Outcome::Promised(_)), "{outcome:?}");
        count += 1;
        let is_empty = |(_, expression): &&(String, String)| watched.prometheus.query(expression).is_empty();
        let now: Vec<_> = panels.iter().filter(is_empty).cloned().collect();
        if now != empty {
            println!("without data: {now:?}");
            empty = now;
        }
        empty.is_empty().then_some(())
    });
}

fn metrics_in_the_rules_exist(watched: &mut Watched) {
    let names = watched.prometheus.data("/api/v1/label/__name__/values");
    let known: BTreeSet<&str> = names.as_array().unwrap().iter().filter_map(Value::as_str).collect();
    let rules = file("alerts.yml");
    let metric = Regex::new(r"\bposthouse_\w+").unwrap();
    let used: BTreeSet<&str> = metric.find_iter(&rules).map(|found| found.as_str()).collect();
    let unknown: Vec<_> = used.difference(&known).collect();
    assert!(used.len() > 15 && unknown.is_empty(), "{unknown:?}");
}

fn a_healthy_cluster_raises_no_alert(watched: &mut Watched) {
    until(SOON, "all rules are evaluated, and no alert is raised", || {
        let groups = watched.prometheus.data("/api/v1/rules");
        let rules = groups["groups"].as_array().unwrap().iter().flat_map(|group| group["rules"].as_array().unwrap());
        let rules: Vec<&Value> = rules.collect();
        assert!(rules.iter().all(|rule| rule["health"] != "err"), "{rules:?}");
        let raised: Vec<_> = watched.prometheus.alerts();
        let raised = raised.iter().filter(|(name, ..)| !OF_THE_MACHINE.contains(&name.as_str())).count();
        (raised == 0 && rules.len() == alert_names().len() && rules.iter().all(|rule| rule["health"] == "ok"))
            .then_some(())
    });
}

/// Messages wait on one node, until it refuses others.
fn a_full_queue_raises_alerts(watched: &mut Watched) {
    let Watched { prometheus, cluster } = watched;
    let away = format!("127.0.0.1:{}", free_port());
    cluster.ctl.ok(&["route", "add", "away.example", "--to", &away]);
    for number in 0..3 {
        let outcome =
            Device::new("127.0.31.7", cluster.nodes[0].smtp).send(&format!("waits-{number}"), "x@away.example");
        assert!(matches!(outcome, Outcome::Promised(_)), "{outcome:?}");
    }
    let of_route = |metric: &str| prometheus.query(&format!("{metric}{{route=\"away.example\", instance=\"n1\"}}"));
    until(SOON, "the messages are counted for their route", || {
        let age = of_route("posthouse_queue_route_oldest_message_age_seconds");
        let is_shown = age.first().is_some_and(|age| *age > 0.0 && *age < 600.0);
        (is_shown && of_route("posthouse_queue_route_messages") == [3.0]).then_some(())
    });
    cluster.ctl.ok(&["settings", "set", "back_pressure_queue_length=1/3/2/0", "--reason", "test"]);
    prometheus.until_alert("PosthouseMessagesRefused", "n1");
    prometheus.until_alert("PosthouseNotReady", "n1");
    cluster.ctl.ok(&["settings", "reset", "back_pressure_queue_length"]);
    cluster.wait_healthy();
}

fn dead_nodes_raise_alerts(watched: &mut Watched) {
    let Watched { prometheus, cluster } = watched;
    let leader = cluster.leader();
    let others: Vec<usize> = (0..3).filter(|index| *index != leader).collect();
    until(SOON, "one node may fail", || {
        (prometheus.query("max(posthouse_raft_nodes_may_fail)") == [1.0]).then_some(())
    });
    cluster.kill_node(others[0]);
    prometheus.until_alert("PosthouseDown", &cluster.nodes[others[0]].name);
    let leader = cluster.leader();
    prometheus.until_alert("PosthouseNoNodeMayFail", &cluster.nodes[leader].name);
    cluster.kill_node(others[1]);
    until(SOON, "PosthouseNoLeader", || {
        let alerts = prometheus.alerts();
        alerts.iter().any(|(name, ..)| name == "PosthouseNoLeader").then_some(())
    });
}
