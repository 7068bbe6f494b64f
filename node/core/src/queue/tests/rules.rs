//! Queue rules: their effect on waiting and new messages, and their end.

use posthouse_policy::route::{QueueAction, QueueRule, RuleFilter};

use super::*;
use crate::queue::scheduling::rules::ActiveRules;

impl TestQueue {
    /// Replaces the queue rules. The last one is the newest.
    pub(super) fn rule(&self, rules: &[(QueueAction, &str, i64)]) {
        let now = posthouse_runtime::clock::now_ms();
        let mut state = self.view.borrow().state.clone();
        let rules = (1..).zip(rules).map(|(id, (action, filter, lasts_ms))| {
            let rule = QueueRule {
                id,
                action: action.clone(),
                filter: serde_json::from_str::<RuleFilter>(filter).unwrap(),
                made_by: "admin".to_owned(),
                reason: "ticket 7".to_owned(),
                made_at_ms: now,
                expires_at_ms: now + lasts_ms,
            };
            (id, Versioned { revision: id, value: Arc::new(rule) })
        });
        state.queue_rules = Arc::new(rules.collect());
        self.view.send_replace(Arc::new(StateView::build(state, 2, None)));
    }

    pub(super) async fn obeyed(&self) {
        let published = ActiveRules::in_force(&self.view.borrow().state, 0);
        wait("the rules are obeyed", || *self.queue.index().rules() == published).await;
    }

    async fn held(&self, messages: u64) {
        wait("they are held", || self.queue.index().count(MessageState::Held) == messages).await;
    }
}

const LONG: i64 = 3_600_000;

#[tokio::test(flavor = "multi_thread")]
async fn hold_rule_covers_waiting_and_new_messages() {
    let dir = tempfile::tempdir().unwrap();
    let scope = Scope::new();
    let hop = FakeNextHop::start(&scope, FakeReplies { after_dot: "451 not yet", ..FakeReplies::default() }).await;
    let test = TestQueue::start(dir.path(), vec![hourly(&hop)], outbound(None)).await;
    let waits = test.put("a@corp.example", &["x@partner.example"], MESSAGE).await;
    wait("it waits for a retry", || test.queue.index().count(MessageState::Retry) == 1).await;
    hop.replies.lock().unwrap().after_dot = "250 ok";
    let partner = r#"{"domain":"partner.example"}"#;
    test.rule(&[(QueueAction::Hold, partner, LONG)]);
    test.held(1).await;
    // Only the recipients that match the rule are held.
    let comes = test.put("b@corp.example", &["y@partner.example", "y@x.example"], MESSAGE).await;
    test.held(2).await;
    assert_eq!(hop.taken().iter().flat_map(|taken| taken.to.clone()).collect::<Vec<_>>(), ["y@x.example"]);
    for id in [waits, comes] {
        let record = test.queue.show(id, false).await.unwrap().unwrap().record;
        assert_eq!(test.queue.rule_about(&record).map(|rule| rule.id), Some(1));
    }
    assert!(test.queue.retry(&[waits], Run::Real).is_empty(), "a retry does not release it");
    let released = test.queue.hold(&[waits, comes], false, "admin", Run::Real).await.unwrap();
    assert!(released.is_empty(), "only the end of the rule releases it");
    // A message that an administrator holds too stays held after the rule.
    test.queue.hold(&[waits], true, "admin", Run::Real).await.unwrap();
    test.rule(&[]);
    wait("the other one leaves", || hop.taken().len() == 2).await;
    test.held(1).await;
    test.queue.hold(&[waits], false, "admin", Run::Real).await.unwrap();
    test.emptied().await;
    assert_eq!(hop.taken().len(), 3);
    test.stop().await;
    scope.end();
}

#[tokio::test(flavor = "multi_thread")]
async fn retry_covers_domains_that_a_rule_had_held() {
    let dir = tempfile::tempdir().unwrap();
    let scope = Scope::new();
    let hop = FakeNextHop::start(&scope, FakeReplies { after_dot: "451 not yet", ..FakeReplies::default() }).await;
    let test = TestQueue::start(dir.path(), vec![hourly(&hop)], outbound(None)).await;
    test.rule(&[(QueueAction::Hold, r#"{"domain":"y.example"}"#, LONG)]);
    test.obeyed().await;
    let id = test.put("a@corp.example", &["x@x.example", "y@y.example"], MESSAGE).await;
    let waits = |attempts: usize| {
        hop.received.load(Ordering::SeqCst) == attempts && test.queue.index().count(MessageState::Retry) == 1
    };
    wait("x was tried", || waits(1)).await;
    assert_eq!(test.queue.retry(&[id], Run::Real), [id]);
    wait("x was tried again", || waits(2)).await;
    test.rule(&[]);
    wait("y was tried", || waits(3)).await;
    hop.replies.lock().unwrap().after_dot = "250 ok";
    assert_eq!(test.queue.retry(&[id], Run::Real), [id]);
    // A domain that the retry missed would wait for an hour.
    test.emptied().await;
    test.stop().await;
    scope.end();
}

#[tokio::test(flavor = "multi_thread")]
async fn newest_rule_decides_until_it_expires() {
    let dir = tempfile::tempdir().unwrap();
    let scope = Scope::new();
    let (first, other) = (
        FakeNextHop::start(&scope, FakeReplies::default()).await,
        FakeNextHop::start(&scope, FakeReplies::default()).await,
    );
    let test = TestQueue::start(dir.path(), vec![route(&[first.addr], SendTls::Off)], outbound(None)).await;
    let to_other = QueueAction::Redirect(other.addr.to_string().parse().unwrap());
    // The second rule lasts long enough to be seen on a slow machine.
    test.rule(&[
        (to_other, r#"{"sender":"@corp.example"}"#, LONG),
        (QueueAction::Hold, r#"{"connector":"printers"}"#, 4_000),
    ]);
    // The new rules apply at the latest with the first message.
    test.put("a@corp.example", &["x@x.example"], MESSAGE).await;
    test.put("a@else.example", &["y@x.example"], MESSAGE).await;
    test.held(2).await;
    assert!(first.taken().is_empty() && other.taken().is_empty());
    test.emptied().await;
    let to = |hop: &FakeNextHop| hop.taken().into_iter().flat_map(|taken| taken.to).collect::<Vec<_>>();
    assert_eq!((to(&other), to(&first)), (vec!["x@x.example".to_owned()], vec!["y@x.example".to_owned()]));
    test.stop().await;
    scope.end();
}

#[tokio::test(flavor = "multi_thread")]
async fn bounce_rule_sends_one_report_per_message() {
    let dir = tempfile::tempdir().unwrap();
    let scope = Scope::new();
    let away = FakeNextHop::start(&scope, FakeReplies { after_dot: "451 not yet", ..FakeReplies::default() }).await;
    let home = FakeNextHop::start(&scope, FakeReplies::default()).await;
    let routes = vec![hourly(&away), only_for("corp.example", &home)];
    let test = TestQueue::start(dir.path(), routes, outbound(None)).await;
    for index in 0..40 {
        test.put(&format!("s{index}@corp.example"), &["x@bad.example", "x@good.example"], MESSAGE).await;
    }
    wait("all wait", || test.queue.index().count(MessageState::Retry) == 40).await;
    away.replies.lock().unwrap().after_dot = "250 ok";
    test.rule(&[(QueueAction::Bounce, r#"{"domain":"bad.example"}"#, LONG)]);
    wait("every sender is reported", || home.taken().len() == 40).await;
    test.put("late@corp.example", &["x@bad.example"], MESSAGE).await;
    wait("also those that come later", || home.taken().len() == 41).await;
    let all = test.chosen(&QueueFilter { all: true, ..QueueFilter::default() }).await;
    assert!(!test.queue.retry(&all, Run::Real).is_empty());
    test.emptied().await;
    let to: Vec<_> = away.taken().into_iter().flat_map(|taken| taken.to).collect();
    assert_eq!(to, vec!["x@good.example"; 40], "other recipients get the message");
    let report = String::from_utf8(home.taken()[0].data.clone()).unwrap();
    assert!(report.contains(" returned by an administrator: ticket 7"), "{report}");
    assert_eq!(home.taken().len(), 41, "one report each");
    test.stop().await;
    scope.end();
}

#[tokio::test(flavor = "multi_thread")]
async fn rule_returns_many_domains_with_one_report() {
    let dir = tempfile::tempdir().unwrap();
    let scope = Scope::new();
    let home = FakeNextHop::start(&scope, FakeReplies::default()).await;
    let test = TestQueue::start(dir.path(), vec![route(&[home.addr], SendTls::Off)], outbound(None)).await;
    test.rule(&[(QueueAction::Bounce, r#"{"sender":"@corp.example"}"#, LONG)]);
    test.obeyed().await;
    let to: Vec<String> = (0..5).map(|index| format!("r@x{index}.example")).collect();
    test.put("scan@corp.example", &to.iter().map(String::as_str).collect::<Vec<_>>(), MESSAGE).await;
    test.emptied().await;
    let reports: Vec<String> = home.taken().into_iter().map(|taken| String::from_utf8(taken.data).unwrap()).collect();
    assert_eq!(reports.len(), 1);
    assert!(to.iter().all(|recipient| reports[0].contains(recipient)), "{}", reports[0]);
    test.stop().await;
    scope.end();
}

#[tokio::test(flavor = "multi_thread")]
async fn bounce_rule_spares_reports_unless_it_names_them() {
    let dir = tempfile::tempdir().unwrap();
    let scope = Scope::new();
    let hop = FakeNextHop::start(&scope, FakeReplies::default()).await;
    let test = TestQueue::start(dir.path(), vec![route(&[hop.addr], SendTls::Off)], outbound(None)).await;
    let bounce = |filter| (QueueAction::Bounce, filter, LONG);
    let mut rules = Vec::new();
    // The reports match too, because they go to the senders' domain.
    for (filter, reported) in [(r#"{"domain":"corp.example"}"#, 1), ("{}", 2)] {
        rules.push(bounce(filter));
        test.rule(&rules);
        test.obeyed().await;
        test.put("scan@corp.example", &["x@corp.example"], MESSAGE).await;
        wait("the sender is reported", || hop.taken().len() == reported).await;
        let report = hop.taken().pop().unwrap();
        assert_eq!((report.from.as_str(), &report.to[..]), ("", &["scan@corp.example".to_owned()][..]), "{filter}");
    }
    test.emptied().await;
    rules.push(bounce(r#"{"sender":"<>"}"#));
    test.rule(&rules);
    test.obeyed().await;
    test.put("", &["x@corp.example"], MESSAGE).await;
    test.emptied().await;
    assert_eq!(hop.taken().len(), 2, "a rule for the sender <> applies to reports");
    test.stop().await;
    scope.end();
}

#[tokio::test(flavor = "multi_thread")]
async fn senders_hear_nothing_from_a_node_whose_messages_may_be_elsewhere() {
    let dir = tempfile::tempdir().unwrap();
    let scope = Scope::new();
    let away = FakeNextHop::start(&scope, FakeReplies { after_dot: "451 not yet", ..FakeReplies::default() }).await;
    let home = FakeNextHop::start(&scope, FakeReplies::default()).await;
    let routes = vec![hourly(&away), only_for("corp.example", &home)];
    let test = TestQueue::start(dir.path(), routes, outbound(None)).await;
    let envelope = |from: &str| {
        let to = ForwardPath::try_from("x@bad.example".to_owned()).unwrap();
        Envelope::new(ReversePath::try_from(from.to_owned()).unwrap(), [to])
    };
    let copied = NewMessage { shadow: ShadowPolicy::Prefer, ..new_message(envelope("copied@corp.example")) };
    let copied = test.put_new(MESSAGE, copied).await;
    let single = test.put_new(MESSAGE, new_message(envelope("single@corp.example"))).await;
    wait("both wait", || test.queue.index().count(MessageState::Retry) == 2).await;
    test.has_lease.store(false, Ordering::Relaxed);
    test.rule(&[(QueueAction::Bounce, r#"{"domain":"bad.example"}"#, LONG)]);
    wait("the other one is returned", || test.queue.index().origin(single).is_none()).await;
    assert!(test.queue.index().origin(copied).is_some());
    let refused = test.queue.bounce(&[copied], &QueueFilter::default(), "", "admin", Run::Real).await;
    assert!(matches!(refused, Err(QueueError::Spool(SpoolError::NoLease))), "{refused:?}");
    test.has_lease.store(true, Ordering::Relaxed);
    wait("now it is, too, and both reports leave", || home.taken().len() == 2).await;
    test.stop().await;
    scope.end();
}
