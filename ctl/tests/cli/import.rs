//! `import`: what administrators export from other mail servers becomes files, and no right is guessed.

use serde_json::json;

use super::*;

pub(super) fn fixture(name: &str) -> String {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/import").join(name).display().to_string()
}

/// Imports without a cluster: no socket, endpoint or context.
pub(super) fn import(dir: &Path, line: &str) -> Ran {
    run(dir, &["import"].into_iter().chain(line.split_whitespace()).collect::<Vec<_>>(), "")
}

fn exchange(files: &[&str]) -> String {
    let files: Vec<String> = files.iter().map(|name| fixture(&format!("exchange/{name}"))).collect();
    format!("exchange {}", files.join(" "))
}

const ALL: [&str; 6] = ["ex01.xml", "ex02.json", "ex03.csv", "rights.csv", "domains.txt", "sending.xml"];

/// All files below a directory, in one text.
fn texts(directory: &Path) -> String {
    let (mut text, mut waiting) = (String::new(), vec![directory.to_owned()]);
    while let Some(path) = waiting.pop() {
        match path.is_dir() {
            true => waiting.extend(std::fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path())),
            false => text.push_str(&std::fs::read_to_string(path).unwrap()),
        }
    }
    text
}

/// What an import has written.
pub(super) struct Written {
    /// Its output with `-o json`.
    pub(super) report: Value,
    pub(super) markdown: String,
    /// The tables of all files.
    pub(super) config: Value,
}

impl Written {
    /// Imports, and requires that `diff -f` reads the files.
    #[track_caller]
    pub(super) fn by(line: &str) -> Self {
        let bench = Bench::new();
        let out = bench.dir.path().join("relay.d");
        let report = import(bench.dir.path(), &format!("{line} --out {} -o json", out.display())).exits(0).json();
        // It reads the files first. Then it asks the member, which has no answer.
        let compared = bench.run(&format!("diff -f {}", out.display()));
        assert!(compared.err.contains("posthousectl version"), "{line}: {}", compared.err);
        let files = report["files"].as_array().unwrap().iter().map(|file| file.as_str().unwrap());
        let files = files.filter(|file| file.ends_with(".toml"));
        let text: String = files.map(|file| std::fs::read_to_string(file).unwrap()).collect();
        let markdown = std::fs::read_to_string(out.join("IMPORT.md")).unwrap();
        Self { report, markdown, config: toml::from_str(&text).unwrap() }
    }

    /// The same for files with these names and texts. `product` gets those whose name has a dot.
    #[track_caller]
    pub(super) fn of(product: &str, files: &[(&str, &str)]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        Self::by(&with_files(dir.path(), product, files))
    }

    /// Whether a row of what was not carried over has these words.
    pub(super) fn has_lost(&self, words: &str) -> bool {
        let row = |lost: &Value| format!("{} {} {}", lost["of"], lost["what"], lost["why"]);
        self.report["not_carried"].as_array().unwrap().iter().any(|lost| row(lost).contains(words))
    }

    /// Whether a task or its command has these words.
    pub(super) fn has_task(&self, words: &str) -> bool {
        let row = |task: &Value| format!("{} {}", task["what"], task["command"]);
        self.report["to_do"].as_array().unwrap().iter().any(|task| row(task).contains(words))
    }

    pub(super) fn relays(&self, connector: &str) -> bool {
        self.config["connector"][connector]["rights"] == json!(["anonymous:accept_any_recipient"])
    }
}

/// Writes files, and returns the arguments that import those whose name has a dot.
pub(super) fn with_files(dir: &Path, product: &str, files: &[(&str, &str)]) -> String {
    let mut line = product.to_owned();
    for (name, text) in files {
        std::fs::write(dir.join(name), text).unwrap();
        if name.contains('.') {
            line.push_str(&format!(" {}", dir.join(name).display()));
        }
    }
    line
}

#[test]
fn limits_of_each_server_are_named_with_their_sum() {
    let Written { report, .. } = Written::by(&format!("{} --prefer all,EX01", exchange(&ALL)));
    assert!(report.to_string().contains("connector set relay --max-inbound-connection-per-source "), "{report:#}");
}

#[test]
fn differing_servers_need_a_decision_and_each_difference_is_shown() {
    let dir = tempfile::tempdir().unwrap();
    let out = dir.path().join("relay.d");
    let line = format!("{} --out {}", exchange(&ALL), out.display());
    let ran = import(dir.path(), &line).exits(1);
    assert!(!out.exists(), "nothing is written");
    for words in [
        "The servers differ:",
        "10.20.31.70",
        "10.20.34.0/28",
        "max-message-size",
        "Nothing was written",
        "--prefer EX01",
    ] {
        assert!(ran.out.contains(words), "{words}: {}", ran.out);
    }
    let found = import(dir.path(), &format!("{line} -o json")).exits(1).json();
    let difference = |connector: &str, value: &str| {
        let all = found["differences"].as_array().unwrap();
        let same = all.iter().find(|one| one["connector"] == connector && one["value"] == value);
        same.unwrap_or_else(|| panic!("{connector} {value}: {all:#?}")).clone()
    };
    let drift = difference("relay", "10.20.31.70");
    assert_eq!((&drift["servers"], &drift["used"]), (&json!(["EX01"]), &Value::Null));
    assert_eq!(difference("newsletter", "anonymous:accept_any_recipient")["servers"], json!(["EX01", "EX02"]));
    assert_eq!(difference("cameras", "10.120.0.0/24")["servers"], json!(["EX01"]));
    assert_eq!(found["decided"], false);

    let ran = import(dir.path(), &format!("{line} --prefer EX04")).exits(2);
    assert!(ran.err.contains("no file is of this server"), "{}", ran.err);

    let ran = import(dir.path(), &format!("{line} --prefer all,EX01")).exits(0);
    assert!(ran.out.contains("posthousectl diff -f"), "{}", ran.out);
    let relay = std::fs::read_to_string(out.join("connectors/relay.toml")).unwrap();
    for range in ["10.20.31.70", "10.20.34.0/28", "10.20.32.7", "anonymous:accept_any_recipient"] {
        assert!(relay.contains(range), "{range}: {relay}");
    }
    assert!(relay.contains("connection_timeout = \"10m\""), "{relay}");
    let report = std::fs::read_to_string(out.join("IMPORT.md")).unwrap();
    let certificate = "connector set erp --tls-certificate-name '<I>CN=Corp CA<S>CN=smtp.corp.example'";
    for words in ["| relay |", "10.20.31.70", "ExternalAuthoritative", "svc-payroll", certificate] {
        assert!(report.contains(words), "{words}: {report}");
    }
    assert!(out.join("domains.toml").exists() && out.join("routes.toml").exists());
    assert!(!out.join("connectors/default.toml").exists(), "the cluster has the same");

    // Another choice replaces the files. Those of others stay, and stop an import.
    import(dir.path(), &format!("{line} --prefer EX02")).exits(0);
    let relay = std::fs::read_to_string(out.join("connectors/relay.toml")).unwrap();
    assert!(!relay.contains("10.20.31.70") && relay.contains("10.20.34.0/28"), "{relay}");
    std::fs::write(out.join("mine.toml"), "[settings]\n").unwrap();
    let ran = import(dir.path(), &format!("{line} --prefer EX02")).exits(8);
    assert!(ran.err.contains("mine.toml"), "{}", ran.err);
}

#[test]
fn no_right_to_relay_is_guessed() {
    let dir = tempfile::tempdir().unwrap();
    let out = dir.path().join("relay.d");
    let line = format!("{} --out {}", exchange(&["ex02.json"]), out.display());
    let ran = import(dir.path(), &line).exits(0);
    assert!(ran.out.contains("internal: no permission record") && ran.out.contains("Get-ADPermission"), "{}", ran.out);
    for entry in std::fs::read_dir(out.join("connectors")).unwrap() {
        let path = entry.unwrap().path();
        let relays = std::fs::read_to_string(&path).unwrap().contains("accept_any_recipient");
        assert_eq!(relays, path.ends_with("monitoring.toml"), "{}", path.display());
    }
}

#[test]
fn what_is_cut_off_is_refused_with_its_place_and_the_command() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("screen.txt");
    let list = |ranges: &str| {
        format!(
            "\r\nName             : Relay\r\nServer           : EX01\r\nBindings         : {{0.0.0.0:25}}\r\n\
             RemoteIPRanges   : {ranges}\r\nAuthMechanism    : Tls\r\nPermissionGroups : AnonymousUsers\r\n"
        )
    };
    let line = format!("exchange {}", file.display());
    let notepad =
        |text: String| format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<u8>>();
    std::fs::write(&file, notepad(list("{10.0.0.1, 10.0.0.2...}"))).unwrap();
    let ran = import(dir.path(), &line).exits(8);
    for words in ["PH-IMPORT-001", "screen.txt:2", "RemoteIPRanges is cut off", "Export-Clixml"] {
        assert!(ran.err.contains(words), "{words}: {}", ran.err);
    }
    std::fs::write(&file, notepad(list("{10.0.0.1, 10.0.0.2}"))).unwrap();
    assert_eq!(import(dir.path(), &format!("{line} -o name")).exits(0).out, "relay\n");
    std::fs::write(&file, list("{10.0.0.1}").replace("AnonymousUsers", "2")).unwrap();
    let ran = import(dir.path(), &line).exits(8);
    assert!(ran.err.contains("PermissionGroups has 2"), "{}", ran.err);
}

#[test]
fn postfix_networks_and_routes_are_carried_and_passwords_are_not() {
    let dir = tempfile::tempdir().unwrap();
    let out = dir.path().join("relay.d");
    let ran =
        import(dir.path(), &format!("postfix {} --out {} -o wide", fixture("postfix/postconf.txt"), out.display()))
            .exits(0);
    let files = texts(&out);
    assert!(!files.contains("s3cret") && !ran.out.contains("s3cret"), "{files}");
    let read = |name: &str| std::fs::read_to_string(out.join(name)).unwrap();
    let networks = read("connectors/mynetworks.toml");
    assert!(networks.contains("\"10.20.31.0/24\"") && networks.contains("2001:db8:20::/64"), "{networks}");
    assert!(
        networks.contains("accept_any_recipient") && networks.contains("max_message_size = \"50MB\""),
        "{networks}"
    );
    assert!(read("connectors/default.toml").contains("max_message_size = \"50MB\""));
    // An exclusion, and a refusal that comes first.
    assert!(read("connectors/accepted-domains-only.toml").contains("\"10.20.31.9\""));
    let refused = read("connectors/refused.toml");
    assert!(refused.contains("\"10.20.31.128/25\"") && refused.contains("\"198.51.100.9\""), "{refused}");
    assert!(!refused.contains("permission_groups"), "{refused}");
    assert!(read("connectors/partners.toml").contains("\"198.51.100.0/24\""));
    let routes = read("routes.toml");
    for words in [
        "smarthost.corp.example:587",
        "auth_user = \"relay\"",
        "tls = \"required\"",
        "mx.partner.example:25",
        "@erp.corp.example",
    ] {
        assert!(routes.contains(words), "{words}: {routes}");
    }
    assert!(read("domains.toml").contains("\"*.branch.example\""));
    let told = ran.out.replace("\n    ", " ");
    for words in [
        "posthousectl credential create erp --sender erp@corp.example --sender crm@corp.example --generate",
        "reject_rbl_client rbl.example",
        "mail.partner.example",
        "milter_default_action",
        "mailman:",
    ] {
        assert!(told.contains(words), "{words}: {told}");
    }
    // A table that decides who relays must be there.
    let alone = dir.path().join("postconf.txt");
    std::fs::copy(fixture("postfix/postconf.txt"), &alone).unwrap();
    let ran = import(dir.path(), &format!("postfix {}", alone.display())).exits(8);
    assert!(ran.err.contains("copy /etc/postfix/") && ran.err.contains("--tables DIR"), "{}", ran.err);
}

#[test]
fn the_relay_list_of_iis_is_read() {
    let dir = tempfile::tempdir().unwrap();
    let out = dir.path().join("relay.d");
    import(dir.path(), &format!("iis-smtp {} --out {}", fixture("iis/MetaBase.xml"), out.display())).exits(0);
    let relay = std::fs::read_to_string(out.join("connectors/relay.toml")).unwrap();
    for words in [
        "\"10.20.31.7\"",
        "\"10.20.31.8\"",
        "\"10.20.32.0/24\"",
        "max_message_size = \"20MB\"",
        "max_recipients_per_message = 100",
    ] {
        assert!(relay.contains(words), "{words}: {relay}");
    }
    assert!(!relay.contains("127.0.0.1"), "{relay}");
    assert!(std::fs::read_to_string(out.join("routes.toml")).unwrap().contains("smarthost.corp.example:25"));
}

#[test]
fn an_export_from_wmi_is_read() {
    let dir = tempfile::tempdir().unwrap();
    let (file, out) = (dir.path().join("smtp.xml"), dir.path().join("relay.d"));
    // As Export-Clixml saves it.
    let text = std::fs::read_to_string(fixture("iis/wmi.xml")).unwrap().replace('\n', "\r\n");
    std::fs::write(&file, format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<u8>>())
        .unwrap();
    import(dir.path(), &format!("iis-smtp {} --out {}", file.display(), out.display())).exits(0);
    let read = |name: &str| std::fs::read_to_string(out.join(name)).unwrap();
    let relay = read("connectors/relay.toml");
    for words in ["\"10.20.31.7\"", "\"10.20.32.0/24\"", "accept_any_recipient", ":2525", "require_tls = true"] {
        assert!(relay.contains(words), "{words}: {relay}");
    }
    assert!(!relay.contains("10.20.31.8"), "it may not connect: {relay}");
    assert!(read("routes.toml").contains("smarthost.corp.example:587"));
    let report = read("IMPORT.md");
    assert!(report.contains("computer 10.20.31.8") && report.contains("service_port = 2525"), "{report}");
}

#[test]
fn output_of_adsutil_is_refused_with_the_reason() {
    let dir = tempfile::tempdir().unwrap();
    let ran = import(dir.path(), &format!("iis-smtp {}", fixture("iis/adsutil.txt"))).exits(8);
    assert!(ran.err.contains("adsutil.vbs prints neither") && ran.err.contains("MetaBase.xml"), "{}", ran.err);
}

#[test]
fn a_connector_of_one_server_needs_a_decision() {
    let dir = tempfile::tempdir().unwrap();
    let out = dir.path().join("relay.d");
    let line = format!("{} --out {}", exchange(&ALL), out.display());
    assert!(import(dir.path(), &line).exits(1).out.contains("connector missing on EX01, EX02"));
    let helpdesk = out.join("connectors/helpdesk.toml");
    import(dir.path(), &format!("{line} --prefer all,EX01")).exits(0);
    assert!(helpdesk.exists(), "only EX03 has it");
    import(dir.path(), &format!("{line} --prefer EX01")).exits(0);
    let report = std::fs::read_to_string(out.join("IMPORT.md")).unwrap();
    assert!(!helpdesk.exists() && report.contains("| helpdesk | connector | missing on EX01, EX02 | EX03 | no |"));

    // The tasks for a connector go with it.
    import(dir.path(), &format!("{line} --prefer EX03")).exits(0);
    assert!(!std::fs::read_to_string(out.join("IMPORT.md")).unwrap().contains("connector set erp"));
}

#[test]
fn repeated_and_empty_exports_change_nothing() {
    let all = format!("{} --prefer EX01", exchange(&ALL));
    let once = Written::by(&all);
    let twice = Written::by(&format!("{} --prefer EX01", exchange(&[ALL, ALL].concat())));
    assert_eq!((&twice.config, &twice.report["to_do"]), (&once.config, &once.report["to_do"]));

    let dir = tempfile::tempdir().unwrap();
    let (empty, changed) = (dir.path().join("empty.xml"), dir.path().join("later.json"));
    std::fs::write(&empty, "<Objs Version=\"1.1.0.1\" xmlns=\"http://schemas.microsoft.com/powershell/2004/04\" />")
        .unwrap();
    let with_empty = Written::by(&format!("{all} {}", empty.display()));
    assert!(with_empty.config == once.config && with_empty.has_lost("an empty export"));

    let text = std::fs::read_to_string(fixture("exchange/ex02.json")).unwrap();
    std::fs::write(&changed, text.replace("10.20.", "10.21.")).unwrap();
    let line = format!("{} {} --out {}", exchange(&ALL), changed.display(), dir.path().join("relay.d").display());
    let refused = import(dir.path(), &line).exits(8);
    assert!(refused.err.contains("is there twice"), "{}", refused.err);
}
