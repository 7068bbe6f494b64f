//! Files in a pickup folder, with a real spool.
#![allow(clippy::unwrap_used)]

use std::fs;
use std::io::Write;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use posthouse_policy::connector::{GrantedRight, PermissionGroup, ReceiveConnector, ShadowPolicy};
use posthouse_policy::state::{ClusterState, Versioned};
use posthouse_smtp::mail::BodyType;
use posthouse_storage::spool::{Arrival, TrackingLimits};

use super::*;

struct TestFolder {
    directory: tempfile::TempDir,
    spool: Spool,
    pickup: Pickup,
    scope: Scope,
}

impl TestFolder {
    async fn new() -> Self {
        Self::with(|_| {}).await
    }

    /// With a changed connector.
    async fn with(change: impl FnOnce(&mut ReceiveConnector)) -> Self {
        let (directory, scope) = (tempfile::tempdir().unwrap(), Scope::new());
        fs::create_dir(directory.path().join("drop")).unwrap();
        let (at, within) = (directory.path().join("spool"), scope.clone());
        let opened =
            run_blocking(move || Spool::open(&at, ("test", 1), "n1", TrackingLimits::default(), &within)).await;
        let spool = opened.unwrap().0;
        let mut connector = ReceiveConnector::new("erp");
        connector.permission_groups = [PermissionGroup::AnonymousUsers].into();
        connector.rights.insert("anonymous:accept_any_recipient".parse().unwrap());
        connector.reject_reserved_top_level_recipient_domains = true;
        change(&mut connector);
        let connectors = [("erp".to_owned(), Versioned { revision: 1, value: Arc::new(connector) })];
        let state = ClusterState { connectors: Arc::new(connectors.into()), ..ClusterState::default() };
        let options = PickupOptions {
            view: watch::channel(Arc::new(StateView::build(state, 1, None))).1,
            spool: spool.clone(),
            is_accepting: Arc::new(|| true),
            node_name: "n1".to_owned(),
            fqdn: "n1.relay.example".to_owned(),
            report: PickupReport::default(),
            quotas: Default::default(),
        };
        Self {
            directory,
            spool,
            pickup: Pickup { connector: "erp".to_owned(), removes_doubled_dots: false, options },
            scope,
        }
    }

    fn folder(&self) -> Folder {
        Folder::new(self.directory.path().join("drop"), &["eml".to_owned()], "n1")
    }

    /// Writes a file. The folder has its directories after the first look.
    fn drop_file(&self, name: &str, text: &str) {
        self.folder().look().unwrap();
        fs::write(self.directory.path().join("drop").join(name), text).unwrap();
    }

    async fn take(&self, name: &str) -> Result<(), String> {
        let version = version_of(&self.path(name));
        self.pickup.take(&self.folder(), name.as_ref(), version).await
    }

    fn path(&self, name: impl AsRef<Path>) -> PathBuf {
        self.directory.path().join("drop").join(name)
    }

    fn files(&self, directory: &str) -> Vec<String> {
        let entries = fs::read_dir(self.directory.path().join("drop").join(directory)).unwrap();
        let mut names: Vec<String> = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }

    async fn arrivals(&self) -> Vec<Arrival> {
        let mut all = Vec::new();
        // The first calls return the messages from before the start, of which there are none.
        for _ in 0..3 {
            all.extend(self.spool.take_arrivals().await.unwrap());
        }
        all
    }

    async fn text(&self, id: MessageId) -> (BodyType, String) {
        let mut message = self.spool.open_message(id).await.unwrap().unwrap();
        let mut text = Vec::new();
        while let Some(piece) = message.body.next_chunk().await.unwrap() {
            text.extend(piece);
        }
        (message.record.body, String::from_utf8(text).unwrap())
    }

    async fn stop(self) {
        self.scope.end();
        self.spool.close().await;
    }
}

fn version_of(path: &Path) -> Version {
    folder::version(&fs::symlink_metadata(path).unwrap())
}

/// The files that are complete after `seconds` on the paused clock.
async fn complete_after(folder: &mut Folder, seconds: u64) -> Vec<String> {
    folder.look().unwrap();
    tokio::time::advance(Duration::from_secs(seconds)).await;
    let mut names: Vec<_> =
        folder.look().unwrap().complete.iter().map(|(name, _)| name.display().to_string()).collect();
    names.sort();
    names
}

/// A folder that is watched from now on.
fn watched(endings: &[&str]) -> (tempfile::TempDir, Folder) {
    let directory = tempfile::tempdir().unwrap();
    let endings: Vec<String> = endings.iter().map(|ending| (*ending).to_owned()).collect();
    let mut folder = Folder::new(directory.path().to_owned(), &endings, "n1");
    folder.look().unwrap();
    (directory, folder)
}

const MESSAGE: &str = "X-Sender: app@corp.example\nX-Receiver: a@partner.test2\nFrom: App <app@corp.example>\n\
                       To: hidden@corp.example\nSubject: Invoice\n\nGr\u{fc}\u{df}e\n.\n";

#[tokio::test(flavor = "multi_thread")]
async fn file_becomes_a_message() {
    let test = TestFolder::new().await;
    test.drop_file("invoice.eml", MESSAGE);
    test.take("invoice.eml").await.unwrap();
    let arrivals = test.arrivals().await;
    let [arrival] = arrivals.as_slice() else { panic!("{arrivals:?}") };
    assert_eq!((arrival.sender.to_string().as_str(), arrival.connector.as_str()), ("app@corp.example", "erp"));
    let (body, text) = test.text(arrival.id).await;
    assert_eq!(body, BodyType::EightBitMime);
    assert!(text.starts_with("Received: by n1.relay.example (pickup folder)\r\n\tid "), "{text}");
    let own =
        "From: App <app@corp.example>\r\nTo: hidden@corp.example\r\nSubject: Invoice\r\n\r\nGr\u{fc}\u{df}e\r\n.\r\n";
    assert!(text.ends_with(own) && !text.contains("X-Receiver"), "{text}");
    assert_eq!(test.files(""), ["bad", "sending-n1"]);
    assert!(test.files("sending-n1").is_empty());
    test.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn removed_hops_still_count_towards_a_loop() {
    let test = TestFolder::with(|connector| {
        connector.permission_groups.clear();
        let rights = ["anonymous:submit", "anonymous:accept_any_sender"];
        connector.rights.extend(rights.map(|right| right.parse::<GrantedRight>().unwrap()));
    })
    .await;
    let hops = "Received: by a.example; date\nReceived: by b.example (3 earlier hops); date\nFrom:";
    test.drop_file("loop.eml", &MESSAGE.replace("From:", hops));
    test.take("loop.eml").await.unwrap();
    let (_, text) = test.text(test.arrivals().await[0].id).await;
    assert!(text.starts_with("Received: by n1.relay.example (pickup folder) (5 earlier hops)\r\n"), "{text}");
    test.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn refused_file_is_moved_aside_with_the_reason() {
    let test = TestFolder::new().await;
    let two = MESSAGE.replace("X-Receiver", "X-Receiver: b@corp.invalid\nX-Receiver");
    test.drop_file("a.eml", &two);
    test.take("a.eml").await.unwrap();
    test.drop_file("a.eml", "no header at all");
    test.take("a.eml").await.unwrap();
    // Outside the folder, where only this node may read.
    fs::write(test.directory.path().join("secret"), MESSAGE).unwrap();
    symlink(test.directory.path().join("secret"), test.directory.path().join("drop/link.eml")).unwrap();
    test.take("link.eml").await.unwrap();
    assert!(test.arrivals().await.is_empty(), "not for the other recipient either");
    assert_eq!(test.files("bad"), ["a-2.eml", "a-2.eml.txt", "a.eml", "a.eml.txt", "link.eml", "link.eml.txt"]);
    let reason = |name: &str| fs::read_to_string(test.directory.path().join("drop/bad").join(name)).unwrap();
    assert!(reason("a.eml.txt").starts_with("b@corp.invalid: 501 5.1.4"), "{}", reason("a.eml.txt"));
    assert!(reason("a-2.eml.txt").contains("there is no sender"), "{}", reason("a-2.eml.txt"));
    assert_eq!(fs::read_to_string(test.directory.path().join("drop/bad/a.eml")).unwrap(), two);
    test.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn file_relays_only_if_its_connector_may() {
    let test = TestFolder::with(|connector| connector.rights.clear()).await;
    test.drop_file("a.eml", MESSAGE);
    test.take("a.eml").await.unwrap();
    assert!(test.arrivals().await.is_empty());
    let reason = fs::read_to_string(test.directory.path().join("drop/bad/a.eml.txt")).unwrap();
    assert!(reason.starts_with("a@partner.test2: 550 5.7.54"), "{reason}");
    test.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn file_waits_for_a_required_second_copy() {
    let test = TestFolder::with(|connector| connector.shadow = ShadowPolicy::Require).await;
    let spool = test.spool.clone();
    test.scope.spawn_until_ended(async move {
        loop {
            spool.copies().expire(tokio::time::Instant::now(), false).await;
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    });
    test.drop_file("a.eml", MESSAGE);
    let trouble = test.take("a.eml").await.unwrap_err();
    assert_eq!(trouble, SpoolError::NotCopied.to_string());
    assert_eq!(test.files(""), ["a.eml", "bad", "sending-n1"]);
    // A crash before the file is put back.
    let append = test.spool.begin();
    let taken = test.folder().claim("a.eml".as_ref(), append.id()).await.unwrap();
    test.pickup.accept(append, &taken, version_of(&taken.path)).await.unwrap_err();
    test.pickup.settle(&test.folder(), taken).await.unwrap();
    assert_eq!(test.files(""), ["a.eml", "bad", "sending-n1"]);
    assert!(test.arrivals().await.is_empty());
    test.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reason_is_not_written_through_a_link() {
    let test = TestFolder::new().await;
    let own = test.directory.path().join("own");
    fs::write(&own, "kept").unwrap();
    test.drop_file("a.eml", "no header at all");
    symlink(&own, test.directory.path().join("drop/bad/a.eml.txt")).unwrap();
    test.take("a.eml").await.unwrap();
    assert_eq!(fs::read_to_string(&own).unwrap(), "kept");
    assert_eq!(test.files("bad"), ["a-2.eml", "a-2.eml.txt", "a.eml.txt"]);
    test.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn crash_neither_loses_nor_repeats_a_message() {
    let test = TestFolder::new().await;
    // Before the message is stored.
    test.drop_file("a.eml", MESSAGE);
    let id = test.spool.begin().id();
    test.folder().claim("a.eml".as_ref(), id).await.unwrap();
    let found = test.folder().look().unwrap();
    test.pickup.handle(&test.folder(), found).await.unwrap();
    assert_eq!(test.files(""), ["a.eml", "bad", "sending-n1"]);
    // After that, and before the file is deleted.
    let append = test.spool.begin();
    let taken = test.folder().claim("a.eml".as_ref(), append.id()).await.unwrap();
    test.pickup.accept(append, &taken, version_of(&taken.path)).await.unwrap();
    let found = test.folder().look().unwrap();
    assert_eq!(found.unfinished, [taken]);
    test.pickup.handle(&test.folder(), found).await.unwrap();
    assert_eq!((test.files(""), test.files("sending-n1").len()), (vec!["bad".to_owned(), "sending-n1".to_owned()], 0));
    assert_eq!(test.arrivals().await.len(), 1);
    test.stop().await;
}

#[tokio::test(start_paused = true)]
async fn file_waits_while_it_is_open_for_writing() {
    let (directory, mut folder) = watched(&["eml"]);
    let path = |name: &str| directory.path().join(name);
    let mut files = ["a.eml", "b.tmp"].map(|name| fs::File::create(path(name)).unwrap());
    assert!(complete_after(&mut folder, 30).await.is_empty(), "it is empty");
    files.iter_mut().for_each(|file| file.write_all(MESSAGE.as_bytes()).unwrap());
    fs::rename(path("b.tmp"), path("b.eml")).unwrap();
    // A reader changes nothing, such as a virus scanner.
    fs::read(path("a.eml")).unwrap();
    assert!(complete_after(&mut folder, 3600).await.is_empty());
    let found = folder.look().unwrap();
    assert!(found.staying == 2 && found.example.ends_with(".eml is open for writing"), "{found:?}");
    files.iter_mut().for_each(|file| file.write_all(b"the rest\n").unwrap());
    drop(files);
    assert!(complete_after(&mut folder, 1).await.is_empty());
    assert_eq!(complete_after(&mut folder, 1).await, ["a.eml", "b.eml"]);
}

#[tokio::test(start_paused = true)]
async fn file_of_an_unseen_writer_waits_for_its_lock_and_its_end() {
    let directory = tempfile::tempdir().unwrap();
    let parts = "To: a@x.example\nContent-Type: multipart/mixed;\n boundary=\"b 1\"\n\n--b 1\n\ntext\n";
    let utf_16: Vec<u8> = format!("\u{feff}{parts}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    for (name, bytes) in [
        ("whole", MESSAGE.as_bytes()),
        ("locked", MESSAGE.as_bytes()),
        ("closed", format!("{parts}--b 1--").as_bytes()),
        ("in-line", MESSAGE.trim_end().as_bytes()),
        ("empty", b""),
        ("header", b"To: a@x.example\n"),
        ("parts", parts.as_bytes()),
        ("utf-16", &utf_16),
    ] {
        fs::write(directory.path().join(name), bytes).unwrap();
    }
    // As .NET does on Linux.
    let locked = fs::File::open(directory.path().join("locked")).unwrap();
    locked.lock_shared().unwrap();
    let mut folder = Folder::new(directory.path().to_owned(), &["*".to_owned()], "n1");
    assert!(complete_after(&mut folder, 9).await.is_empty());
    assert_eq!(complete_after(&mut folder, 1).await, ["closed", "whole"]);
    assert_eq!(complete_after(&mut folder, 589).await, ["closed", "in-line", "whole"]);
    assert_eq!(complete_after(&mut folder, 1).await.len(), 7);
    locked.unlock().unwrap();
    assert_eq!(complete_after(&mut folder, 0).await.len(), 8);
}

#[tokio::test(start_paused = true)]
async fn other_endings_are_taken_or_reported() {
    for (endings, expected, staying) in [
        (&["eml"][..], &["A.EML", "\u{fffd}.eml"][..], 3),
        (&[".txt"], &["email.txt"], 4),
        (&["*"], &["A.EML", "email.txt", "plain", "\u{fffd}.eml"], 1),
    ] {
        let (directory, mut folder) = watched(endings);
        for name in [&b"A.EML"[..], b"\xfc.eml", b"email.txt", b"plain", b"a.tmp", b".hidden", b"Thumbs.db"] {
            fs::write(directory.path().join(OsStr::from_bytes(name)), MESSAGE).unwrap();
        }
        assert_eq!(complete_after(&mut folder, 3600).await, expected);
        assert_eq!(folder.look().unwrap().staying, staying, "{endings:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn file_that_grows_while_it_is_accepted_is_put_back() {
    let test = TestFolder::new().await;
    test.drop_file("a.eml", MESSAGE);
    let seen = version_of(&test.path("a.eml"));
    test.drop_file("a.eml", &format!("{MESSAGE}more\n"));
    test.pickup.take(&test.folder(), "a.eml".as_ref(), seen).await.unwrap();
    assert_eq!(
        (test.files(""), test.arrivals().await),
        (["a.eml", "bad", "sending-n1"].map(String::from).into(), vec![])
    );
    test.stop().await;
}
