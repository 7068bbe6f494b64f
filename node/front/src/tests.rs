#![allow(clippy::unwrap_used)]

use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::AsyncWriteExt;
use tokio::time::Instant;
use tonic::transport::{Channel, Endpoint};

use super::fake::{Fake, HELLO, Manner, PATIENCE, config, device, eventually, key, line, quit};
use super::*;
use crate::backends::known::{Known, KnownSet};

/// No node can be reached, so these fronts use the set of backends from disk.
struct NoCluster;

impl Dial for NoCluster {
    fn channel(&self, _: &str, _: &str) -> Channel {
        Endpoint::from_static("http://127.0.0.1:1").connect_lazy()
    }
}

/// A running front and its backends.
struct House {
    scope: Scope,
    handle: FrontHandle,
    _dir: tempfile::TempDir,
}

impl House {
    async fn open(backends: Vec<Known>, up: usize) -> Self {
        Self::open_with(backends, up, "").await
    }

    /// Returns when `up` backends are up.
    async fn open_with(backends: Vec<Known>, up: usize, more: &str) -> Self {
        Self::open_as(backends, up, more, |_| ()).await
    }

    /// Changes the configuration before the start.
    async fn open_as(backends: Vec<Known>, up: usize, more: &str, change: impl FnOnce(&mut FrontConfig)) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let set = KnownSet { cluster_id: "c".to_owned(), revision: 1, backends };
        std::fs::write(backends::watch::known_path(dir.path()), serde_json::to_vec(&set).unwrap()).unwrap();
        let mut config = config(dir.path(), more);
        change(&mut config);
        let options = FrontOptions {
            config,
            key: key(),
            dial: Arc::new(NoCluster),
            seeds: vec![],
            keep_key: Arc::new(|_| Ok(())),
            inherited: Inherited::default(),
        };
        let front = Front::bind(options).await.unwrap();
        let (handle, scope) = (front.handle(), Scope::new());
        let inner = scope.clone();
        scope.spawn(async move { front.run(&inner).await.unwrap() });
        let house = Self { scope, handle, _dir: dir };
        let is_up = || house.handle.status().backends.iter().filter(|backend| backend.up).count() == up;
        eventually("the backends are up", is_up).await;
        house
    }

    /// With rare checks: after the start, only device connections change a backend's state.
    async fn open_rarely_checked(backends: Vec<Known>, up: usize, change: impl FnOnce(&mut FrontConfig)) -> Self {
        Self::open_as(backends, up, "", |config| {
            (config.check.inter, config.check.fastinter) = (PATIENCE * 6, PATIENCE * 6);
            (config.check.timeout, config.check.slowstart) = (PATIENCE, Duration::ZERO);
            change(config);
        })
        .await
    }

    fn address(&self, service: u16) -> SocketAddr {
        self.handle.listeners().iter().find(|(_, port)| *port == service).unwrap().0
    }

    async fn device(&self) -> tokio::net::TcpStream {
        device("127.0.31.7", self.address(25)).await
    }
}

/// The text of the front's own refusal, without the session id at its end.
#[track_caller]
fn refusal(answer: &str) -> &str {
    let told = answer.strip_suffix("]\r\n").and_then(|told| told.rsplit_once(" ["));
    let (words, id) = told.unwrap_or_else(|| panic!("{answer:?} has no session id"));
    assert!(id.len() == 16 && id.bytes().all(|byte| byte.is_ascii_hexdigit()), "{answer:?}");
    words
}

#[tokio::test]
async fn a_node_sees_the_device_and_believes_it() {
    let scope = Scope::new();
    let node = Fake::start("n1", Manner::Good, &scope).await;
    let house = House::open(vec![node.known("active")], 1).await;
    let mut device = house.device().await;
    assert_eq!(line(&mut device).await, "220 n1 ESMTP\r\n");
    let seen = node.devices().remove(0);
    assert_eq!(seen.header.source, Some(device.local_addr().unwrap()));
    assert_eq!(seen.header.destination, Some(house.address(25)));
    assert_eq!((seen.front.front.as_str(), seen.front.service_port), ("f1", 25));
    assert_eq!(seen.from.ip().to_string(), "127.0.0.2");
    let id = String::from_utf8(seen.header.unique_id.unwrap()).unwrap();
    assert!(id.len() == 16 && id.bytes().all(|byte| byte.is_ascii_hexdigit()), "{id}");
    assert_eq!(quit(device).await, "221 bye\r\n");
    assert!(node.checks() > 0);
    scope.end();
}

/// The main promise of a front: whatever the first backends do, the device gets one greeting, from the working one.
#[tokio::test]
async fn a_device_sees_exactly_one_greeting_whatever_the_others_do() {
    let scope = Scope::new();
    for manner in [Manner::Closes, Manner::Resets, Manner::Silent] {
        let sick = [Fake::start("a1", Manner::Good, &scope).await, Fake::start("a2", Manner::Good, &scope).await];
        let absent = Fake::absent("a3");
        let good = Fake::start("n1", Manner::Good, &scope).await;
        let backends = [&sick[0], &sick[1], &good].map(|fake| fake.known("active")).to_vec();
        let house = House::open_rarely_checked([backends, vec![absent.known("active")]].concat(), 3, |_| ()).await;
        sick.iter().for_each(|fake| fake.behave(manner));
        for _ in 0..6 {
            let mut device = house.device().await;
            assert_eq!(line(&mut device).await, "220 n1 ESMTP\r\n", "{manner:?}");
            assert_eq!(quit(device).await, "221 bye\r\n", "{manner:?}");
        }
        assert!(sick.iter().any(|fake| !fake.devices().is_empty()), "{manner:?}: nobody was sent to the sick ones");
        house.scope.end();
    }
    scope.end();
}

#[tokio::test]
async fn a_sick_node_is_out_after_one_check_interval_and_back_when_it_is_well() {
    let scope = Scope::new();
    let (one, two) = (Fake::start("n1", Manner::Good, &scope).await, Fake::start("n2", Manner::Good, &scope).await);
    // A long deadline, because a busy machine may greet slowly, and that must not count as a failure.
    let patient = |config: &mut FrontConfig| config.check.banner_timeout = PATIENCE;
    let house = House::open_as(vec![one.known("active"), two.known("active")], 2, "", patient).await;
    for manner in [Manner::Silent, Manner::Closes, Manner::Refuses421, Manner::Refuses554, Manner::Refuses502] {
        one.behave(manner);
        // Port 25, which is used below, because each service is checked separately.
        let is_down = || {
            let backends = house.handle.status().backends;
            backends.iter().flat_map(|backend| &backend.services).any(|service| service.port == 25 && !service.up)
        };
        eventually("n1 is down", is_down).await;
        let before = one.devices().len();
        for _ in 0..4 {
            assert_eq!(line(&mut house.device().await).await, "220 n2 ESMTP\r\n");
        }
        assert_eq!(one.devices().len(), before, "{manner:?}: a backend that is down was used");
        one.behave(Manner::Good);
        eventually("n1 is up", || house.handle.status().backends.iter().all(|backend| backend.up)).await;
    }
    scope.end();
}

#[tokio::test]
async fn a_service_that_is_dead_leaves_the_rotation_and_the_others_of_its_node_stay() {
    let scope = Scope::new();
    let (one, two) = (Fake::start("n1", Manner::Good, &scope).await, Fake::start("n2", Manner::Good, &scope).await);
    let absent = Fake::absent("n1");
    let mut half = one.known("active");
    half.services.iter_mut().filter(|service| service.port == 465).for_each(|service| {
        service.address = absent.address.to_string();
    });
    let house = House::open(vec![half, two.known("active")], 1).await;
    let in_rotation = || {
        let backends = house.handle.status().backends;
        let services = backends.iter().flat_map(|backend| backend.services.iter().map(|service| service.eligible));
        services.collect::<Vec<_>>()
    };
    eventually("25 is in on both, 465 on one", || in_rotation() == [true, false, true, true]).await;
    let text = house.handle.status().verbose();
    assert!(text.contains("[!]backend/n1 down, active, in rotation for 25,"), "{text}");
    let mut greeted = Vec::new();
    for _ in 0..4 {
        greeted.push(line(&mut house.device().await).await);
    }
    assert!(greeted.iter().any(|line| line.contains("n1")), "{greeted:?}");
    let status = house.handle.status();
    assert!(status.ready && status.backends[0].last_failure.contains("refused"), "{status:?}");
    scope.end();
}

#[tokio::test]
async fn a_front_that_starts_sends_nobody_to_a_node_that_it_has_not_looked_at() {
    let scope = Scope::new();
    // Greets every connection and fails its checks.
    let sick = Fake::start("a1", Manner::Refuses502, &scope).await;
    let good = Fake::start("n1", Manner::Good, &scope).await;
    let backends = [&sick, &good].map(|fake| {
        let mut known = fake.known("active");
        known.services.retain(|service| service.port == 25);
        known
    });
    // Long deadlines, so that a slow machine does not make the good backend fail.
    let patient = |config: &mut FrontConfig| (config.check.timeout, config.check.banner_timeout) = (PATIENCE, PATIENCE);
    let house = House::open_as(backends.to_vec(), 0, "", patient).await;
    let mut devices = Vec::new();
    for _ in 0..6 {
        devices.push(house.device().await);
    }
    for device in &mut devices {
        assert_eq!(line(device).await, "220 n1 ESMTP\r\n");
    }
    scope.end();
}

#[tokio::test]
async fn devices_that_meet_a_dead_service_count_against_it() {
    let scope = Scope::new();
    let good = Fake::start("n1", Manner::Good, &scope).await;
    let sick = Fake::start("n2", Manner::Good, &scope).await;
    let house = House::open_rarely_checked(vec![good.known("active"), sick.known("active")], 2, |config| {
        config.check.banner_timeout = Duration::from_secs(2);
    })
    .await;
    sick.behave(Manner::Silent);
    let of = |port: u16| {
        let backend = house.handle.status().backends.remove(1);
        backend.services.into_iter().find(|service| service.port == port).unwrap()
    };
    for _ in 0..8 {
        assert_eq!(line(&mut house.device().await).await, "220 n1 ESMTP\r\n");
    }
    let (smtp, submissions) = (of(25), of(465));
    assert!(!smtp.up && smtp.failures == 2 && smtp.last_failure == "silent", "{smtp:?}");
    assert!(submissions.up && submissions.failures == 0, "{submissions:?}");
    assert_eq!(sick.devices().len(), 2, "whoever came later was spared");
    scope.end();
}

#[tokio::test]
async fn devices_that_are_refused_a_connection_count_against_the_service() {
    let (scope, own) = (Scope::new(), Scope::new());
    let good = Fake::start("n1", Manner::Good, &scope).await;
    let dead = Fake::start("n2", Manner::Good, &own).await;
    let patient = |config: &mut FrontConfig| config.check.banner_timeout = PATIENCE;
    let house = House::open_rarely_checked(vec![good.known("active"), dead.known("active")], 2, patient).await;
    own.end();
    assert!(own.join(PATIENCE).await, "its socket is closed");
    for _ in 0..8 {
        assert_eq!(line(&mut house.device().await).await, "220 n1 ESMTP\r\n");
    }
    let smtp = house.handle.status().backends.remove(1).services.remove(0);
    assert!(smtp.port == 25 && !smtp.up && smtp.failures == 2, "whoever came later was spared: {smtp:?}");
    assert!(smtp.last_failure.starts_with("connection failed: "), "{smtp:?}");
    scope.end();
}

#[tokio::test]
async fn a_service_is_checked_at_its_pace_and_faster_while_its_state_is_changing() {
    let scope = Scope::new();
    let node = Fake::start("n1", Manner::Good, &scope).await;
    let mut known = node.known("active");
    known.services.retain(|service| service.port == 25);
    let inter = Duration::from_millis(600);
    let house = House::open_as(vec![known], 1, "", |config| {
        (config.check.inter, config.check.fastinter, config.check.fall) = (inter, Duration::from_millis(20), 5);
        config.check.timeout = PATIENCE;
    })
    .await;
    let next_check = async || {
        let before = node.checks();
        eventually("another check", || node.checks() > before).await;
        Instant::now()
    };
    let first = next_check().await;
    let pause = next_check().await - first;
    assert!(pause > inter / 2, "settled, and checked again after {pause:?}");
    node.behave(Manner::Refuses554);
    eventually("it fails", || house.handle.status().backends[0].failures > 0).await;
    let mut pauses = Vec::new();
    for failures in 2..=5 {
        let began = Instant::now();
        eventually("it fails again", || house.handle.status().backends[0].failures >= failures).await;
        pauses.push(began.elapsed());
    }
    pauses.sort();
    // The second shortest, because a stalled test machine makes one pause long and the next one short.
    assert!(pauses[1] < inter / 2, "it fails, and is checked again after {pauses:?}");
    scope.end();
}

#[tokio::test]
async fn a_421_from_a_node_is_meant_for_the_device() {
    let scope = Scope::new();
    let node = Fake::start("n1", Manner::Good, &scope).await;
    let other = Fake::start("n2", Manner::Good, &scope).await;
    // Only the replies to devices could count as failures here.
    let patient = |config: &mut FrontConfig| config.check.banner_timeout = PATIENCE;
    let house = House::open_rarely_checked(vec![node.known("active"), other.known("active")], 2, patient).await;
    node.behave(Manner::RefusesDevices);
    other.behave(Manner::RefusesDevices);
    for count in 1..=6 {
        let answer = quit(house.device().await).await;
        assert!(answer.starts_with("421 4.3.2 n") && answer.ends_with(" says no\r\n"), "{answer}");
        assert_eq!(node.devices().len() + other.devices().len(), count, "it was not offered to the other one");
        let backends = house.handle.status().backends;
        assert!(backends.iter().all(|backend| backend.eligible && backend.failures == 0), "{backends:?}");
    }
    scope.end();
}

#[tokio::test]
async fn a_device_is_offered_to_so_many_backends_and_no_more() {
    let scope = Scope::new();
    let mut sick = Vec::new();
    for name in ["a1", "a2", "a3", "a4"] {
        sick.push(Fake::start(name, Manner::Good, &scope).await);
    }
    let backends = sick.iter().map(|fake| fake.known("active")).collect();
    let house = House::open_as(backends, 4, "", |config| config.check.max_attempts = 3).await;
    sick.iter().for_each(|fake| fake.behave(Manner::Closes));
    let answer = quit(house.device().await).await;
    assert_eq!(refusal(&answer), "421 4.3.2 Service not available, closing transmission channel");
    assert_eq!(sick.iter().map(|fake| fake.devices().len()).sum::<usize>(), 3);
    scope.end();
}

#[tokio::test]
async fn one_address_has_a_number_of_connections_and_a_rate_of_its_own() {
    let scope = Scope::new();
    let node = Fake::start("n1", Manner::Good, &scope).await;
    let house = House::open_as(vec![node.known("active")], 1, "", |config| {
        config.limits.max_connections = 100;
        config.limits.max_connections_per_source = 2;
        config.limits.connections_per_source_per_second = 5;
    })
    .await;
    let mut first = [house.device().await, house.device().await];
    for device in &mut first {
        assert!(line(device).await.starts_with("220"));
    }
    let answer = line(&mut house.device().await).await;
    let words = "421 4.3.2 The maximum number of concurrent server connections has exceeded a per-source limit, \
                 closing transmission channel";
    assert_eq!(refusal(&answer), words);
    assert!(line(&mut device("127.0.31.8", house.address(25)).await).await.starts_with("220"), "its neighbour");
    let mut told = Vec::new();
    for _ in 0..40 {
        told.push(line(&mut house.device().await).await);
    }
    let refused = told.iter().find(|answer| answer.contains("The rate")).unwrap_or_else(|| panic!("{told:?}"));
    let words = "421 4.3.2 The rate of new server connections has exceeded a per-source limit, closing transmission \
                 channel";
    assert_eq!(refusal(refused), words);
    assert_eq!(node.devices().len(), 3, "a flood costs a node nothing");
    scope.end();
}

#[tokio::test]
async fn slow_backends_are_waited_for_when_there_is_nobody_else() {
    let scope = Scope::new();
    let (one, two) = (Fake::start("n1", Manner::Good, &scope).await, Fake::start("n2", Manner::Good, &scope).await);
    let absent = Fake::absent("n3");
    let backends = [&one, &two, &absent].map(|fake| fake.known("active")).to_vec();
    let house = House::open_as(backends, 2, "", |config| config.check.banner_timeout_max = PATIENCE).await;
    // Longer than banner_timeout, shorter than banner_timeout_max.
    for fake in [&one, &two] {
        fake.behave(Manner::Slow(Duration::from_millis(700)));
    }
    let mut devices = vec![house.device().await, house.device().await, house.device().await];
    for device in &mut devices {
        assert!(line(device).await.starts_with("220 n"));
    }
    for device in devices {
        assert_eq!(quit(device).await, "221 bye\r\n", "a second greeting was heard");
    }
    scope.end();
}

#[tokio::test]
async fn under_overload_devices_wait_longer_and_are_not_offered_to_more_backends() {
    let (scope, mut slow) = (Scope::new(), Vec::new());
    for name in ["n1", "n2", "n3"] {
        slow.push(Fake::start(name, Manner::Good, &scope).await);
    }
    let backends = slow.iter().map(|fake| fake.known("active")).collect();
    let house = House::open_rarely_checked(backends, 3, |config| {
        (config.check.banner_timeout, config.check.banner_timeout_max) = (Duration::from_millis(200), PATIENCE);
    })
    .await;
    slow.iter().for_each(|fake| fake.behave(Manner::Slow(Duration::from_millis(500))));
    let offers = || slow.iter().map(|fake| fake.devices().len()).sum::<usize>();
    // One device after the other, so that nothing else delays the backends. The deadline doubles to 800 ms.
    for _ in 0..3 {
        assert!(line(&mut house.device().await).await.starts_with("220 n"));
    }
    assert!(offers() > 3, "nobody was late: this shows nothing");
    for look in 1.. {
        let (before, began) = (offers(), Instant::now());
        let mut devices = Vec::new();
        for _ in 0..6 {
            devices.push(house.device().await);
        }
        for device in &mut devices {
            assert!(line(device).await.starts_with("220 n"));
        }
        if offers() - before == devices.len() {
            break;
        }
        // A stalled test machine may make them late once more, but not each time.
        assert!(look < 5 && began.elapsed() >= Duration::from_millis(800), "each is offered to one");
        drop(devices);
        eventually("their places are free", || house.handle.status().sessions == 0).await;
    }
    scope.end();
}

#[tokio::test]
async fn nobody_waits_for_ever_when_all_backends_hang() {
    let scope = Scope::new();
    let hung = [Fake::start("n1", Manner::Good, &scope).await, Fake::start("n2", Manner::Good, &scope).await];
    let house = House::open(hung.iter().map(|fake| fake.known("active")).collect(), 2).await;
    hung.iter().for_each(|fake| fake.behave(Manner::Silent));
    let began = Instant::now();
    let answer = quit(house.device().await).await;
    assert_eq!(refusal(&answer), "421 4.3.2 Service not available, closing transmission channel");
    // One banner_timeout for each, then banner_timeout_max for both.
    assert!(began.elapsed() >= Duration::from_millis(900), "{:?}", began.elapsed());
    assert!(hung.iter().all(|fake| fake.devices().len() == 1), "each was asked once");
    scope.end();
}

#[tokio::test]
async fn backends_that_are_slow_to_connect_are_waited_for_when_there_is_nobody_else() {
    let (scope, relief) = (Scope::new(), Arc::new(tokio::sync::Semaphore::new(0)));
    let one = Fake::overrun("n1", Arc::clone(&relief), &scope).await;
    let two = Fake::overrun("n2", Arc::clone(&relief), &scope).await;
    let backends = [&one, &two].map(|fake| fake.known("active")).to_vec();
    let house = House::open_as(backends, 0, "", |config| config.check.banner_timeout_max = PATIENCE).await;
    let mut device = house.device().await;
    // Much longer than twice the connect_timeout. The kernel repeats the SYN after one second.
    tokio::time::sleep(Duration::from_millis(800)).await;
    relief.add_permits(2);
    let greeting = line(&mut device).await;
    assert!(greeting.starts_with("220 n"), "{greeting:?}");
    assert_eq!(quit(device).await, "221 bye\r\n", "a second greeting was heard");
    eventually("they pass again", || house.handle.status().backends.iter().all(|backend| backend.up)).await;
    scope.end();
}

#[tokio::test]
async fn a_node_that_is_back_gets_the_waiting_device() {
    let (scope, relief) = (Scope::new(), Arc::new(tokio::sync::Semaphore::new(0)));
    let (off, (restarting, start)) = (Fake::overrun("n1", relief, &scope).await, Fake::restarting("n2", &scope));
    let backends = [&off, &restarting].map(|fake| fake.known("active")).to_vec();
    let house = House::open_as(backends, 0, "", |config| config.check.banner_timeout_max = PATIENCE).await;
    let mut device = house.device().await;
    tokio::time::sleep(Duration::from_millis(800)).await;
    start();
    assert_eq!(line(&mut device).await, "220 n2 ESMTP\r\n");
    scope.end();
}

#[tokio::test]
async fn the_panic_floor_keeps_the_only_one_in() {
    let scope = Scope::new();
    let node = Fake::start("n1", Manner::Slow(Duration::from_millis(500)), &scope).await;
    let patient = |config: &mut FrontConfig| config.check.banner_timeout_max = PATIENCE;
    let house = House::open_as(vec![node.known("active")], 0, "", patient).await;
    eventually("n1 fails its checks", || house.handle.status().backends[0].failures > 2).await;
    assert_eq!(line(&mut house.device().await).await, "220 n1 ESMTP\r\n");
    scope.end();
}

#[tokio::test]
async fn a_device_that_leaves_before_the_greeting_frees_its_place() {
    let scope = Scope::new();
    let node = Fake::start("n1", Manner::Good, &scope).await;
    // How long the session would last if the front did not notice that the device left.
    let patient = |config: &mut FrontConfig| config.check.banner_timeout_max = PATIENCE * 6;
    let house = House::open_as(vec![node.known("active")], 1, "", patient).await;
    node.behave(Manner::Slow(PATIENCE * 6));
    let device = house.device().await;
    eventually("it has a place", || house.handle.status().sessions == 1).await;
    drop(device);
    eventually("its place is free", || house.handle.status().sessions == 0).await;
    scope.end();
}

#[tokio::test]
async fn nobody_is_said_only_when_nobody_can_be_had() {
    let scope = Scope::new();
    let draining = Fake::start("n1", Manner::Good, &scope).await;
    let house = House::open(vec![draining.known("draining"), Fake::absent("n2").known("active")], 1).await;
    let started = Instant::now();
    let answer = quit(house.device().await).await;
    assert_eq!(refusal(&answer), "421 4.3.2 Service not available, closing transmission channel");
    assert!(started.elapsed() < PATIENCE / 2);
    assert!(draining.devices().is_empty(), "a draining node was used");
    assert_eq!(quit(device("127.0.31.7", house.address(465)).await).await, "", "a TLS device understands no 421");
    let status = house.handle.status();
    assert!(!status.ready && status.reasons.len() == 2, "{status:?}");
    assert!(status.verbose().contains("[-]service 25: no backend is up and ready\n"), "{}", status.verbose());
    scope.end();
}

#[tokio::test]
async fn a_client_hello_is_said_again_to_the_next_backend() {
    let scope = Scope::new();
    for manner in [Manner::Closes, Manner::Silent, Manner::Resets] {
        let sick = Fake::start("a1", Manner::Good, &scope).await;
        let good = Fake::start("n1", Manner::Good, &scope).await;
        let house = House::open_rarely_checked(vec![sick.known("active"), good.known("active")], 2, |_| ()).await;
        sick.behave(manner);
        good.behave(Manner::Tls);
        for _ in 0..2 {
            let mut device = device("127.0.31.7", house.address(465)).await;
            device.write_all(&HELLO[..7]).await.unwrap();
            tokio::time::sleep(Duration::from_millis(30)).await;
            device.write_all(&HELLO[7..]).await.unwrap();
            assert_eq!(line(&mut device).await, "220 n1 ESMTP\r\n", "{manner:?}");
        }
        assert!(!sick.devices().is_empty(), "{manner:?}: nobody was sent to the sick one");
        house.scope.end();
    }
    scope.end();
}

/// The next regular handshake is due only after `PATIENCE`.
#[tokio::test]
async fn a_failure_on_port_25_brings_the_next_handshake_forward() {
    let scope = Scope::new();
    let node = Fake::start("n1", Manner::Good, &scope).await;
    let house = House::open_as(vec![node.known("active")], 1, "", |config| {
        (config.check.inter, config.check.fall) = (PATIENCE / 10, 1);
    })
    .await;
    // Both services have had their handshakes.
    let before = node.checks();
    eventually("the services are settled", || node.checks() >= before + 4).await;
    node.behave(Manner::Refuses421);
    let is_down = || house.handle.status().backends[0].services.iter().all(|service| !service.up);
    eventually("port 465 is down too", is_down).await;
    scope.end();
}

#[tokio::test]
async fn a_device_that_does_not_say_hello_is_not_the_nodes_fault() {
    let scope = Scope::new();
    let node = Fake::start("n1", Manner::Good, &scope).await;
    let house = House::open(vec![node.known("active")], 1).await;
    node.behave(Manner::Tls);
    let mut device = device("127.0.31.7", house.address(465)).await;
    // Much longer than banner_timeout_max.
    tokio::time::sleep(Duration::from_millis(1_200)).await;
    assert_eq!(node.devices().len(), 1, "it was given to another one");
    device.write_all(&HELLO).await.unwrap();
    assert_eq!(line(&mut device).await, "220 n1 ESMTP\r\n");
    scope.end();
}

#[tokio::test]
async fn a_device_that_never_says_hello_is_given_up_and_nobody_is_blamed() {
    let scope = Scope::new();
    let (one, two) = (Fake::start("n1", Manner::Good, &scope).await, Fake::start("n2", Manner::Good, &scope).await);
    // Longer than banner_timeout.
    let patience = Duration::from_millis(800);
    let change = |config: &mut FrontConfig| (config.limits.hello_timeout, config.check.timeout) = (patience, PATIENCE);
    let house = House::open_as(vec![one.known("active"), two.known("active")], 2, "", change).await;
    one.behave(Manner::Tls);
    two.behave(Manner::Tls);
    // No data, and the start of a record that is no handshake: a server waits for the rest of it.
    for said in [&[][..], &[23]] {
        let (began, before) = (Instant::now(), one.devices().len() + two.devices().len());
        let mut device = device("127.0.31.7", house.address(465)).await;
        device.write_all(said).await.unwrap();
        assert_eq!(line(&mut device).await, "", "a TLS device understands no 421");
        assert!(began.elapsed() >= patience, "{said:?}: {:?}", began.elapsed());
        assert_eq!(one.devices().len() + two.devices().len(), before + 1, "{said:?}: it was given to another one");
        eventually("its place is free", || house.handle.status().sessions == 0).await;
        let backends = house.handle.status().backends;
        let mut services = backends.iter().flat_map(|backend| &backend.services);
        assert!(services.all(|service| service.port == 25 || service.failures == 0), "{said:?}: {backends:?}");
    }
    scope.end();
}

#[tokio::test]
async fn a_device_that_talks_too_early_is_still_heard_once() {
    let scope = Scope::new();
    let sick = Fake::start("a1", Manner::Good, &scope).await;
    let good = Fake::start("n1", Manner::Good, &scope).await;
    let house = House::open(vec![sick.known("active"), good.known("active")], 2).await;
    sick.behave(Manner::Closes);
    for _ in 0..3 {
        let mut device = house.device().await;
        device.write_all(b"EHLO early\r\nQUIT\r\n").await.unwrap();
        let mut bytes = Vec::new();
        tokio::io::AsyncReadExt::read_to_end(&mut device, &mut bytes).await.unwrap();
        let text = String::from_utf8(bytes).unwrap();
        assert_eq!(text, "220 n1 ESMTP\r\n250-fake\r\n250-SIZE 1000\r\n250 PIPELINING\r\n221 bye\r\n");
    }
    assert!(good.devices().iter().chain(&sick.devices()).all(|seen| seen.early.is_empty()));
    scope.end();
}

#[tokio::test]
async fn one_device_too_many_is_answered_421() {
    let scope = Scope::new();
    let node = Fake::start("n1", Manner::Good, &scope).await;
    let house = House::open(vec![node.known("active")], 1).await;
    let mut devices = Vec::new();
    for _ in 0..8 {
        let mut device = house.device().await;
        assert!(line(&mut device).await.starts_with("220"));
        devices.push(device);
    }
    assert_eq!(house.handle.status().sessions, 8);
    let answer = line(&mut house.device().await).await;
    assert_eq!(refusal(&answer), "421 4.3.2 Service not available, closing transmission channel");
    drop(devices.pop());
    eventually("a place is free", || house.handle.status().sessions < 8).await;
    assert!(line(&mut house.device().await).await.starts_with("220"));
    scope.end();
}

#[tokio::test]
async fn stopping_lets_sessions_finish_and_takes_no_new_ones() {
    let scope = Scope::new();
    let node = Fake::start("n1", Manner::Good, &scope).await;
    let house = House::open(vec![node.known("active")], 1).await;
    let mut device = house.device().await;
    assert!(line(&mut device).await.starts_with("220"));
    house.scope.end();
    eventually("the front drains", || house.handle.status().draining).await;
    let refused = tokio::net::TcpStream::connect(house.address(25));
    let until = Instant::now() + PATIENCE;
    let mut refused = refused.await;
    while refused.is_ok() {
        assert!(Instant::now() < until, "a stopping front accepts");
        tokio::time::sleep(Duration::from_millis(10)).await;
        refused = tokio::net::TcpStream::connect(house.address(25)).await;
    }
    assert_eq!(quit(device).await, "221 bye\r\n");
    assert!(house.scope.join(PATIENCE).await);
    scope.end();
}

#[tokio::test]
async fn stopping_cuts_sessions_at_the_deadline() {
    let scope = Scope::new();
    let node = Fake::start("n1", Manner::Good, &scope).await;
    let house = House::open_with(vec![node.known("active")], 1, "drain_timeout = \"200ms\"").await;
    let mut device = house.device().await;
    assert!(line(&mut device).await.starts_with("220"));
    house.scope.end();
    assert!(house.scope.join(PATIENCE).await);
    assert_eq!(line(&mut device).await, "", "the session is closed");
    scope.end();
}

#[tokio::test]
async fn an_address_that_is_taken_is_named() {
    let dir = tempfile::tempdir().unwrap();
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut config = config(dir.path(), "");
    config.listen[0].address = taken.local_addr().unwrap();
    let options = FrontOptions {
        config,
        key: key(),
        dial: Arc::new(NoCluster),
        seeds: vec![],
        keep_key: Arc::new(|_| Ok(())),
        inherited: Inherited::default(),
    };
    let Err(error) = Front::bind(options).await else { panic!("bound twice") };
    assert!(error.to_string().contains(&taken.local_addr().unwrap().to_string()), "{error}");
}
