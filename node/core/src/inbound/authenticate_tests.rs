#![allow(clippy::unwrap_used)]

use std::time::Instant as StdInstant;

use posthouse_policy::credential::{NewSecret, hash};
use posthouse_policy::state::{ClusterState, Versioned};

use super::*;

const PASSWORD: &str = "right";

fn source(last: u8) -> IpAddr {
    IpAddr::from([10, 0, 0, last])
}

fn credential(user: &str) -> Credential {
    let mut credential = Credential::new(user);
    let phc = hash(PASSWORD.as_bytes(), &[7; 16]).unwrap();
    credential.set_secret(NewSecret { phc, scram: None, created_at_ms: 1 });
    credential
}

fn view_of(credentials: impl IntoIterator<Item = Credential>, revision: u64) -> StateView {
    let credentials = credentials
        .into_iter()
        .map(|credential| (credential.user.clone(), Versioned { revision, value: Arc::new(credential) }))
        .collect();
    StateView::build(ClusterState { credentials: Arc::new(credentials), ..ClusterState::default() }, revision, None)
}

async fn login(authenticator: &Authenticator, view: &StateView, from: IpAddr, user: &str, password: &str) -> Login {
    authenticator.check(view, from, "submission", user, password.as_bytes().to_vec()).await
}

fn is_verified(login: &Login) -> bool {
    matches!(login, Login::Verified(..))
}

const WRONG: Login = Login::Refused("unknown user or wrong password");

#[tokio::test]
async fn a_remembered_login_is_held_against_the_newest_state_each_time() {
    let authenticator = Authenticator::new();
    let view = view_of([credential("erp")], 1);
    assert!(is_verified(&login(&authenticator, &view, source(1), "ERP", PASSWORD).await));
    let began = StdInstant::now();
    for _ in 0..100 {
        assert!(is_verified(&login(&authenticator, &view, source(1), "erp", PASSWORD).await));
    }
    assert!(began.elapsed() < Duration::from_secs(1), "100 remembered logins took {:?}", began.elapsed());
    // The password's result is cached, but the credential may not be used any more.
    let changes: [fn(&mut Credential); 4] = [
        |c| c.enabled = false,
        |c| c.expires_at_ms = Some(1),
        |c| c.source_ranges = vec!["192.0.2.0/24".parse().unwrap()],
        |c| c.connectors = vec!["other".into()],
    ];
    for change in changes {
        let mut changed = credential("erp");
        change(&mut changed);
        // With the old revision, so that only the fresh check can refuse it.
        let view = view_of([changed], 1);
        let refused = login(&authenticator, &view, source(1), "erp", PASSWORD).await;
        assert_eq!(refused, Login::Refused("not usable here"));
    }
    let gone = view_of([], 2);
    assert_eq!(login(&authenticator, &gone, source(1), "erp", PASSWORD).await, WRONG);
}

#[tokio::test]
async fn both_passwords_of_a_rotation_log_in_until_the_old_one_ends() {
    let authenticator = Authenticator::new();
    let mut rotating = credential("erp");
    let phc = hash(b"new", &[8; 16]).unwrap();
    let until = now_ms() + 3_600_000;
    rotating.rotate(NewSecret { phc, scram: None, created_at_ms: 2 }, Some(until), 2).unwrap();
    let view = view_of([rotating.clone()], 1);
    for password in [PASSWORD, "new"] {
        assert!(is_verified(&login(&authenticator, &view, source(1), "erp", password).await), "{password}");
    }
    rotating.verifiers[0].expires_at_ms = Some(now_ms());
    // With the same revision, because the deadline passes without a change of the credential.
    let view = view_of([rotating], 1);
    assert_eq!(login(&authenticator, &view, source(1), "erp", PASSWORD).await, WRONG, "a remembered old password");
    assert!(is_verified(&login(&authenticator, &view, source(1), "erp", "new").await));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_printer_with_an_old_password_does_not_starve_the_others() {
    let authenticator = Arc::new(Authenticator::new());
    let view = Arc::new(view_of([credential("erp"), credential("printer")], 1));
    // One device tries different wrong passwords without pause, on many connections.
    let stop = Arc::new(std::sync::atomic::AtomicBool::new(false));
    let mut storm = tokio::task::JoinSet::new();
    for worker in 0..60 {
        let (authenticator, view, stop) = (Arc::clone(&authenticator), Arc::clone(&view), Arc::clone(&stop));
        storm.spawn(async move {
            let mut busy = 0_u32;
            for round in 0.. {
                if stop.load(std::sync::atomic::Ordering::Relaxed) {
                    break;
                }
                let guess = format!("{worker}-{round}");
                match login(&authenticator, &view, source(66), "printer", &guess).await {
                    Login::Busy => {
                        busy += 1;
                        tokio::time::sleep(Duration::from_millis(20)).await;
                    }
                    refused => assert_eq!(refused, WRONG),
                }
            }
            busy
        });
    }
    tokio::time::sleep(Duration::from_millis(300)).await;
    // Ten other devices log in for the first time meanwhile, and none is deferred.
    for other in 1..=10 {
        let outcome = login(&authenticator, &view, source(other), "erp", PASSWORD).await;
        assert!(is_verified(&outcome), "device {other}: {outcome:?}");
    }
    stop.store(true, std::sync::atomic::Ordering::Relaxed);
    let busy: u32 = storm.join_all().await.into_iter().sum();
    assert!(busy > 0, "the storm was not held back, so the others were not put to the test");
    assert!(authenticator.waiting_by_source.lock().unwrap().is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connections_that_ask_the_same_share_one_hash() {
    let authenticator = Arc::new(Authenticator::new());
    let view = Arc::new(view_of([credential("erp")], 1));
    let mut asking = tokio::task::JoinSet::new();
    for _ in 0..WAITING_PER_SOURCE_MAX {
        let (authenticator, view) = (Arc::clone(&authenticator), Arc::clone(&view));
        asking.spawn(async move { login(&authenticator, &view, source(1), "erp", "old password").await });
    }
    assert!(asking.join_all().await.iter().all(|outcome| *outcome == WRONG));
    assert_eq!(authenticator.cache().len(), (0, 1));
}

#[tokio::test]
async fn a_full_waiting_line_says_so_instead_of_growing() {
    let authenticator = Authenticator::new();
    let view = view_of([credential("erp")], 1);
    let taken = authenticator.waiting.try_acquire_many(u32::try_from(WAITING_MAX).unwrap()).unwrap();
    assert_eq!(login(&authenticator, &view, source(1), "erp", PASSWORD).await, Login::Busy);
    drop(taken);
    assert!(is_verified(&login(&authenticator, &view, source(1), "erp", PASSWORD).await));
}

/// The time of a refusal must not show whether the user exists. Both kinds alternate, so that other load on the machine
/// affects both. The medians are compared, and a noisy round may be repeated. The default is 100 logins of each kind;
/// POSTHOUSE_LOGINS=1000 measures more exactly.
#[tokio::test]
#[ignore = "extended: measures times, so it runs alone"]
async fn unknown_users_and_wrong_passwords_take_the_same_time() {
    const TOLERANCE: f64 = 0.05;
    let usual: usize = if std::env::var_os("POSTHOUSE_TEST_FULL").is_some() { 200 } else { 100 };
    let tries = std::env::var("POSTHOUSE_LOGINS").ok().and_then(|text| text.parse().ok()).unwrap_or(usual);
    let view = view_of([credential("known")], 1);
    let mut seen = Vec::new();
    for round in 0..5 {
        let authenticator = Authenticator::new();
        let mut times = [Vec::with_capacity(tries), Vec::with_capacity(tries)];
        for index in 0..tries {
            // The order alternates too, because the second login finds warmer caches.
            for turn in [index % 2, 1 - index % 2] {
                let user = ["known", "ghost"][turn];
                let password = format!("wrong-{round}-{index}");
                let began = StdInstant::now();
                assert_eq!(login(&authenticator, &view, source(1), user, &password).await, WRONG);
                times[turn].push(began.elapsed());
            }
        }
        let median = |times: &mut Vec<Duration>| {
            times.sort_unstable();
            times[times.len() / 2].as_secs_f64()
        };
        let [mut known, mut ghost] = times;
        let (known, ghost) = (median(&mut known), median(&mut ghost));
        let difference = (known - ghost).abs() / known.max(ghost);
        println!("{tries} each: known {:.2} ms, ghost {:.2} ms, {:.2} %", known * 1e3, ghost * 1e3, difference * 1e2);
        if difference < TOLERANCE {
            return;
        }
        seen.push(difference);
    }
    panic!("the medians differed in every round: {seen:?}");
}
