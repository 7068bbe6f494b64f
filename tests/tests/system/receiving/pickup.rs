//! Pickup folders: files become messages once, also when the node is killed.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs;
use std::io::Write;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::time::Duration;

use posthouse_tests::{Ability, Filed, Harm, TestCluster, claims, needs, repository, until};
use serde_json::json;

const SOON: Duration = Duration::from_secs(60);
const FILES: usize = 60;

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn files_are_sent_once_although_the_node_is_killed() {
    let folder = tempfile::tempdir().unwrap();
    let lines = format!("[[pickup]]\ndirectory = \"{}\"\nconnector = \"printers\"\n", folder.path().display());
    // All nodes share the folder.
    let mut cluster = TestCluster::start_with(&lines);
    let text =
        |id: &str, to: &str| format!("X-Sender: <erp@corp.example>\nX-Receiver: <{to}>\nSubject: {id}\n\nhello\n");
    for index in 0..FILES {
        let id = format!("file-{index:02}");
        fs::write(folder.path().join(format!("{id}.eml")), text(&id, "a@partner.example")).unwrap();
    }
    fs::write(folder.path().join("bad.eml"), text("bad", "not an address")).unwrap();
    let arrived = |cluster: &TestCluster| {
        let mut count = BTreeMap::<String, usize>::new();
        for message in cluster.messages() {
            let subject = message.lines().find_map(|line| line.strip_prefix("Subject: "));
            *count.entry(subject.unwrap_or_default().to_owned()).or_default() += 1;
        }
        count
    };
    until(SOON, "the first files are sent", || (arrived(&cluster).len() >= 3).then_some(()));
    for index in [0, 1] {
        cluster.kill_node(index);
        cluster.restart_node(index);
    }
    Harm::Lost.rule_out(|| {
        until(SOON, "all are sent", || (arrived(&cluster).len() == FILES).then_some(()));
    });
    until(SOON, "no file is left", || {
        let mut files = fs::read_dir(folder.path()).unwrap().map(|entry| entry.unwrap().path());
        files
            .all(|path| path.is_dir() && (path.ends_with("bad") || fs::read_dir(path).unwrap().count() == 0))
            .then_some(())
    });
    cluster.wait_healthy();
    // What a next hop had when its node was killed may come twice, as from any relay: the message itself exists once.
    let traced = cluster.ctl.json(&["message", "trace", "--connector", "printers", "--limit", "1000"]);
    let mut names: Vec<&str> =
        traced["messages"].as_array().unwrap().iter().filter_map(|message| message["subject"].as_str()).collect();
    names.sort_unstable();
    let all: Vec<String> = (0..FILES).map(|index| format!("file-{index:02}")).collect();
    assert_eq!(names, all);
    let reason = fs::read_to_string(folder.path().join("bad/bad.eml.txt")).unwrap();
    assert!(reason.contains("not a mail address"), "{reason}");
}

/// A cluster whose nodes share a folder.
struct Shared {
    cluster: TestCluster,
    folder: tempfile::TempDir,
}

impl Shared {
    fn until_filed(&self, subject: &str) -> Filed {
        until(SOON, subject, || self.cluster.filed_by_subject().remove(subject)?.pop())
    }
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn programs_of_windows_fill_a_folder() {
    let folder = tempfile::tempdir().unwrap();
    fs::set_permissions(folder.path(), fs::Permissions::from_mode(0o3770)).unwrap();
    let directory = folder.path().display();
    let lines =
        format!("[[pickup]]\ndirectory = \"{directory}\"\nconnector = \"printers\"\nendings = [\"eml\", \"txt\"]\n");
    let mut shared = Shared { cluster: TestCluster::start_with(&lines), folder };
    claims! {
        shared;
        the_files_of_dotnet_are_sent,
        an_open_file_is_not_sent,
        other_names_are_taken,
        status_names_refused_files,
        a_limit_of_senders_applies_to_the_author,
    }
}

#[test]
#[ignore = "extended: a quick test covers its subject"]
fn a_file_that_cannot_be_moved_holds_up_no_other() {
    needs!(Ability::Root, "chattr");
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name);
    // The group of the programs, as in the manual.
    std::os::unix::fs::chown(folder.path(), None, Some(4711)).unwrap();
    fs::set_permissions(folder.path(), fs::Permissions::from_mode(0o3770)).unwrap();
    let directory = folder.path().display();
    let cluster =
        TestCluster::start_with(&format!("[[pickup]]\ndirectory = \"{directory}\"\nconnector = \"printers\"\n"));
    let write = |name: &str| fs::write(path(name), "From: erp@corp.example\nTo: a@partner.example\n\nhi\n").unwrap();
    let chattr =
        |change: &str| std::process::Command::new("chattr").arg(change).arg(path("00.eml")).status().unwrap().success();
    write("00.eml");
    if !chattr("+i") {
        return needs::skip("the file system has no immutable files");
    }
    (1..FILES).for_each(|index| write(&format!("{index:02}.eml")));
    fs::write(path("wrong.eml"), "From: erp@corp.example\n\nhi\n").unwrap();
    let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
        // With a pause after each try of that file, they took 50 s.
        until(Duration::from_secs(25), "the others are sent", || (cluster.messages().len() == FILES - 1).then_some(()));
        cluster.ctl.until_it_says("status", "00.eml");
    }));
    assert!(chattr("-i") && result.is_ok());
    let reason = until(SOON, "the reason is written", || fs::metadata(path("bad/wrong.eml.txt")).ok());
    assert_eq!((reason.gid(), reason.mode() & 0o040), (4711, 0o040), "the programs' group can read it");
}

/// `tests/pickup/write.ps1` has written them.
fn the_files_of_dotnet_are_sent(shared: &Shared) {
    let files = fs::read_dir(repository().join("tests/pickup")).unwrap().map(|entry| entry.unwrap().path());
    let files: Vec<_> = files.filter(|path| path.extension().is_some_and(|ending| ending == "eml")).collect();
    assert_eq!(files.len(), 7);
    for file in &files {
        fs::copy(file, shared.folder.path().join(file.file_name().unwrap())).unwrap();
    }
    for name in files.iter().map(|file| file.file_stem().unwrap().to_str().unwrap()) {
        let header = shared.until_filed(name).header();
        assert!(!header.contains("X-Receiver") && !header.contains("Hidden"), "{header}");
        let traced = &shared.cluster.ctl.json(&["message", "trace", "--subject", name])["messages"][0];
        assert_eq!(
            (&traced["sender"], &traced["recipients"]),
            (&json!("erp@corp.example"), &json!(["a@partner.example"]))
        );
    }
    assert!(String::from_utf8_lossy(shared.until_filed("utf-16").body()).contains("Grüße"));
    assert!(String::from_utf8_lossy(shared.until_filed("dot-at-line-start").body()).contains("\n.corp.example/x"));
}

fn an_open_file_is_not_sent(shared: &Shared) {
    let mut slow = fs::File::create(shared.folder.path().join("slow.eml")).unwrap();
    let mut late = fs::File::create(shared.folder.path().join("late.eml")).unwrap();
    slow.write_all(b"From: erp@corp.example\r\nTo: a@partner.example\r\nSubject: slow\r\n\r\nfirst half\r\n").unwrap();
    std::thread::sleep(Duration::from_secs(5));
    slow.write_all(b"second half\r\n").unwrap();
    late.write_all(b"From: erp@corp.example\r\nTo: a@partner.example\r\nSubject: late\r\n\r\nwhole\r\n").unwrap();
    drop((slow, late));
    assert!(String::from_utf8_lossy(shared.until_filed("slow").body()).contains("second half"));
    shared.until_filed("late");
}

fn other_names_are_taken(shared: &Shared) {
    for (name, subject) in [(&b"email.txt"[..], "text"), (b"R\xfcckfrage.eml", "latin")] {
        let text =
            format!("From: erp@corp.example\nTo: a@partner.example\nX-Sender: ERP 4.2\nSubject: {subject}\n\nhi\n");
        fs::write(shared.folder.path().join(OsStr::from_bytes(name)), text).unwrap();
        shared.until_filed(subject);
    }
}

fn status_names_refused_files(shared: &Shared) {
    let Shared { cluster, folder } = shared;
    fs::write(folder.path().join("wrong.eml"), "X-Sender: <erp@corp.example>\nX-Receiver: <no one>\n\nhi\n").unwrap();
    let status = cluster.ctl.until_it_says("status", "has refused 1 file");
    assert!(status.lines().next().unwrap().contains("MAIL WAITS"), "{status}");
    let gauge = format!("posthouse_pickup_bad_files{{folder=\"{}\"}} 1", folder.path().display());
    until(SOON, "the metric counts it", || cluster.node_page(0, "/metrics").1.contains(&gauge).then_some(()));
    for name in ["wrong.eml", "wrong.eml.txt"] {
        fs::remove_file(folder.path().join("bad").join(name)).unwrap();
    }
    until(SOON, "status forgets it", || (!cluster.ctl.status().contains("pickup")).then_some(()));
}

fn a_limit_of_senders_applies_to_the_author(shared: &Shared) {
    shared.cluster.ctl.says("connector set printers --sender @corp.example", 0, &[]);
    for (name, author) in [("own", "erp@corp.example"), ("forged", "ceo@bank.example")] {
        let envelope = "X-Sender: <erp@corp.example>\nX-Receiver: <a@partner.example>";
        let text = format!("{envelope}\nFrom: {author}\nSubject: {name}\n\nhi\n");
        fs::write(shared.folder.path().join(format!("{name}.eml")), text).unwrap();
    }
    shared.until_filed("own");
    let read = || fs::read_to_string(shared.folder.path().join("bad/forged.eml.txt")).ok();
    until(SOON, "the file is refused", || read().filter(|reason| reason.contains("5.7.60")));
}
