#![allow(clippy::unwrap_used)]

use posthouse_smtp::mail::{Domain, ForwardPath};
use posthouse_storage::spool::RecipientsDigest;

use super::*;
use crate::queue::scheduling::refusal::Refusal;

fn mail(client: u64, sender: &str, recipient: &str) -> MailScope {
    let sender = ReversePath::try_from(sender.to_owned()).unwrap();
    let recipient = ForwardPath::try_from(recipient.to_owned()).unwrap();
    let domain: &Domain = recipient.filed_under();
    MailScope::of([10, 0, 0, client as u8].into(), &sender, Some(domain), RecipientsDigest::of(&recipient))
}

/// A watch with a clock. The hundreds of a message's number are its client.
#[derive(Default)]
struct Route {
    watch: FailureWatch,
    now_ms: i64,
    /// All messages are for this recipient. Otherwise each has its own.
    recipient: Option<&'static str>,
}

impl Route {
    fn message(&mut self, number: u64) -> Answered<'static> {
        self.now_ms += 1;
        let recipient = self.recipient.map_or_else(|| format!("r{number}@far.example"), str::to_owned);
        let scope = mail(number / 100, "scan@corp.example", &recipient);
        Answered { id: MessageId(number), next_hop: "hub:25", scope, began_ms: self.now_ms }
    }

    fn refuses_as(&mut self, number: u64, change: impl FnOnce(&mut Refused<'_>)) -> bool {
        let message = self.message(number);
        let reply = Reply::new(554, None, format!("Closed [id={number}]"));
        let mut refused = Refused {
            reply: &reply,
            reason: None,
            subject: ReplySubject::Unclear,
            came_to_rcpt: true,
            has_waited: self.watch.holds(message.id),
            is_trusted: true,
        };
        change(&mut refused);
        self.watch.refused(&message, &refused, self.now_ms)
    }

    /// Returns the messages that wait.
    fn refuses(&mut self, numbers: impl IntoIterator<Item = u64>) -> Vec<u64> {
        numbers.into_iter().filter(|number| self.refuses_as(*number, |_| {})).collect()
    }

    fn accepts(&mut self, number: u64) {
        let message = self.message(number);
        self.watch.accepted(&message);
        self.watch.delivered(message.id);
    }

    fn probes_after(&mut self, ms: i64) -> Vec<u64> {
        let mut probes = Vec::new();
        self.now_ms += ms;
        self.watch.probe(self.now_ms, &mut |id| {
            probes.push(id.0);
            true
        });
        probes
    }

    fn named(&self) -> Vec<(String, u64, bool)> {
        let client = |one: &RefusedMail| one.scope.client.map(|client| client.to_string()).unwrap_or_default();
        self.watch.refused_mail(self.now_ms).iter().map(|one| (client(one), one.messages, one.may_be_block)).collect()
    }
}

#[test]
fn a_block_is_probed_in_turn_and_ends_at_once() {
    let mut route = Route::default();
    let under_way = route.message(9);
    assert_eq!(route.refuses([1, 102, 3, 104, 5]), [3, 104, 5]);
    route.watch.accepted(&under_way);
    assert_eq!(route.named(), [(String::new(), 3, true)]);
    assert!(route.probes_after(59_000).is_empty());
    assert_eq!((route.probes_after(1000), route.refuses([3])), (vec![3], vec![3]));
    assert_eq!(route.probes_after(60_000), [104]);
    route.accepts(104);
    assert_eq!(route.probes_after(0), [5, 3]);
}

#[test]
fn refused_clients_are_named_beside_other_mail() {
    let mut route = Route::default();
    for number in [1, 101, 2, 102, 3, 103] {
        assert_eq!(route.refuses([number]).len(), usize::from(number % 100 == 3));
        route.accepts(200 + number % 100);
    }
    assert_eq!(route.named(), [("10.0.0.0".to_owned(), 1, false), ("10.0.0.1".to_owned(), 1, false)]);
    assert!(route.probes_after(0).is_empty());
}

#[test]
fn a_message_fails_once_a_like_one_is_accepted() {
    let mut route = Route::default();
    assert_eq!(route.refuses(1..=4), [3, 4]);
    route.accepts(5);
    assert_eq!(route.probes_after(0), [3, 4]);
    assert_eq!(route.refuses([3, 4]), [0; 0]);
    assert_eq!(route.refuses([6, 107, 8]), [8]);
    assert!(!route.named()[0].2, "these words were about content, and mail flows");
}

#[test]
fn mail_of_another_client_fails_only_a_dead_address() {
    use ReplySubject::{Later, SenderAddress, SenderOrLimit, SendingLimit, Unclear};
    for (came_to_rcpt, subject, accepted, waits) in [
        (true, Unclear, "anna@far.example", false),
        (true, Later, "anna@far.example", false),
        (true, Unclear, "r2@far.example", true),
        (true, Unclear, "anna@other.example", true),
        (false, Unclear, "anna@far.example", true),
        (true, SenderAddress, "anna@far.example", true),
        (true, SenderOrLimit, "anna@far.example", true),
        (true, SendingLimit, "anna@far.example", true),
    ] {
        let mut route = Route::default();
        assert_eq!(route.refuses([1, 101, 2, 102]), [2, 102]);
        route.recipient = Some(accepted);
        route.accepts(200);
        route.recipient = None;
        let as_given = |refused: &mut Refused<'_>| (refused.came_to_rcpt, refused.subject) = (came_to_rcpt, subject);
        assert_eq!(route.refuses_as(2, as_given), waits, "{came_to_rcpt} {subject:?} {accepted}");
    }
}

#[test]
fn neither_an_accepted_probe_nor_earlier_mail_shows_a_dead_address() {
    let mut route = Route::default();
    assert_eq!(route.refuses([1, 101, 2, 102]), [2, 102]);
    let under_way = route.message(200);
    assert_eq!(route.refuses([2]), [2]);
    route.watch.accepted(&under_way);
    route.accepts(102);
    assert_eq!(route.refuses([2]), [2]);
}

#[test]
fn a_bad_message_fails_when_its_block_has_ended() {
    let mut route = Route::default();
    assert_eq!(route.refuses(1..=9).len(), 7);
    route.accepts(3);
    assert_eq!(route.refuses([4]), [4], "an unnamed limit may have had room for one");
    (5..=9).for_each(|number| route.accepts(number));
    assert_eq!(route.refuses([4]), [0; 0]);
}

#[test]
fn a_limit_with_little_room_fails_nothing() {
    let mut route = Route::default();
    assert!((1..50).all(|number| route.refuses_as(number, |refused| refused.subject = ReplySubject::SendingLimit)));
    route.accepts(50);
    let probes = route.probes_after(0);
    assert!(
        probes.iter().all(|number| route.refuses_as(*number, |refused| refused.subject = ReplySubject::SendingLimit))
    );
    assert_eq!((probes, route.probes_after(0)), (vec![1, 2], vec![]));
}

#[test]
fn neither_strangers_nor_one_recipient_make_a_block() {
    let mut route = Route::default();
    assert!((0..9).all(|number| !route.refuses_as(number, |refused| refused.is_trusted = false)));
    route.recipient = Some("all@far.example");
    assert_eq!(route.refuses(0..9), [0; 0]);
    route.recipient = None;
    assert_eq!(route.refuses([9]), [9]);
    assert!(route.refuses_as(10, |refused| refused.is_trusted = false), "a block spares their mail too");
}

/// A provider that counts refusals, and the messages that wait for it.
#[derive(Default)]
struct Provider {
    sparing: Sparing,
    messages: Vec<MailScope>,
    now_ms: i64,
    /// The messages that it was sent, with the second.
    refused: Vec<(u64, i64)>,
    accepted: Vec<(u64, i64)>,
}

impl Provider {
    /// Sends one new message a second, and runs for `secs`.
    fn run(mut messages: impl Iterator<Item = MailScope>, secs: i64, refuses: impl Fn(&MailScope) -> bool) -> Self {
        let mut provider = Self::default();
        for second in 0..secs {
            provider.now_ms = second * 1000;
            if let Some(mail) = messages.next() {
                provider.messages.push(mail);
                provider.offer(provider.messages.len() as u64 - 1, &refuses);
            }
            let mut ready = provider.sparing.take_ready(provider.now_ms);
            while !ready.is_empty() {
                ready.into_iter().for_each(|(_, id)| provider.offer(id.0, &refuses));
                ready = provider.sparing.take_released();
            }
        }
        provider
    }

    fn offer(&mut self, number: u64, refuses: &impl Fn(&MailScope) -> bool) {
        let (id, mail) = (MessageId(number), &self.messages[number as usize]);
        if self.sparing.keep_back(([10, 0, 0, 1].into(), id), mail, false, self.now_ms).is_some() {
            return;
        }
        if refuses(mail) {
            let meaning = ReplyMeaning { class: ReplyClass::Quota, reason: "no" };
            self.sparing.refused((id, mail), Refusal::new("hub:25", meaning), true, self.now_ms);
            self.refused.push((number, self.now_ms / 1000));
        } else {
            self.sparing.answered(mail, self.now_ms);
            self.accepted.push((number, self.now_ms / 1000));
        }
    }
}

fn is_from(mail: &MailScope, start: &str) -> bool {
    mail.sender.as_ref().is_some_and(|sender| sender.text().starts_with(start))
}

#[test]
fn a_blocked_account_is_tried_sparingly() {
    let messages =
        (0..).map(|n: u64| mail(n % 50, &format!("s{}@corp.example", n % 70), &format!("r{n}@d{}.example", n % 90)));
    let Provider { refused, .. } = Provider::run(messages, 2 * 3600, |_| true);
    let in_second_hour = refused.iter().filter(|(_, second)| *second >= 3600).count();
    assert!(refused.len() <= 20 && in_second_hour == 4, "{refused:?}");
}

#[test]
fn a_limit_for_the_outside_holds_no_colleague() {
    let outside = (0..900).map(|n| mail(n % 50, &format!("s{n}@corp.example"), &format!("r@d{n}.example")));
    let messages = outside.chain([mail(1, "s1@corp.example", "anna@corp.example")]);
    let is_outside = |mail: &MailScope| mail.domain.as_ref().is_some_and(|domain| domain.as_str() != "corp.example");
    assert_eq!(Provider::run(messages, 1000, is_outside).accepted, [(900, 900)]);
}

#[test]
fn a_refused_domain_holds_no_other_for_a_minute() {
    // A message to several domains does not show which of them is refused.
    let mut several = mail(1, "s0@corp.example", "r@bad.example");
    (several.domain, several.domains) = (None, Some(0));
    let bad = (1..20).map(|n| mail(n, &format!("s{n}@corp.example"), &format!("r{n}@bad.example")));
    let messages = [several].into_iter().chain(bad).chain([mail(1, "s99@corp.example", "r@good.example")]);
    let is_bad = |mail: &MailScope| mail.domain.as_ref().is_none_or(|domain| domain.as_str() == "bad.example");
    let Provider { accepted, .. } = Provider::run(messages, 100, is_bad);
    assert!(matches!(accepted[..], [(20, ..60)]), "{accepted:?}");
}

#[test]
fn two_refused_senders_delay_a_third_by_little() {
    let sender = |n| if n == 300 { "good".to_owned() } else { format!("over{}", n % 2) };
    let messages = (0..).map(|n| mail(n % 2, &format!("{}@corp.example", sender(n)), &format!("r@d{n}.example")));
    let provider = Provider::run(messages, 360, |mail| is_from(mail, "over"));
    assert!(matches!(provider.accepted[..], [(300, ..=330)]), "{:?}", provider.accepted);
}

#[test]
fn two_refused_senders_hold_a_third_only_once() {
    let sender = |n| if n % 10 == 9 { "good".to_owned() } else { format!("over{}", n % 2) };
    let messages = (0..).map(|n| mail(1, &format!("{}@corp.example", sender(n)), &format!("r{n}@far.example")));
    let Provider { refused, accepted, .. } = Provider::run(messages, 800, |mail| is_from(mail, "over"));
    assert!(accepted.iter().all(|(number, second)| *number < 40 || *number as i64 == *second), "{accepted:?}");
    assert!(accepted.len() == 80 && refused.len() <= 12, "{refused:?}");
}

#[test]
fn accepted_mail_sends_no_counted_refusal_again() {
    let mut route = Route::default();
    let refuse = |route: &mut Route| route.refuses_as(1, |refused| refused.reason = Some("not this sender"));
    assert!(refuse(&mut route));
    route.accepts(2);
    assert!(route.probes_after(0) == [1] && refuse(&mut route));
    route.accepts(3);
    assert_eq!(route.probes_after(PROBE_MS), [0; 0]);
}

#[test]
fn many_refused_senders_are_probed_in_turn() {
    let sender = |n: u64| if n % 2 == 1 { "good".to_owned() } else { format!("wrong{}", n % 200) };
    let messages = (0..400).map(|n| mail(1, &format!("{}@corp.example", sender(n)), "r@far.example"));
    let Provider { refused, accepted, .. } = Provider::run(messages, 900 + 3600, |mail| is_from(mail, "wrong"));
    assert!(accepted.len() == 200 && accepted.iter().all(|(number, second)| *number as i64 == *second));
    let probes: Vec<u64> = refused.iter().skip(100).map(|(number, _)| *number).collect();
    assert_eq!(probes, Vec::from_iter((200..224).step_by(2)), "refusals in an hour");
}

#[test]
fn the_refused_message_is_not_the_next_probe() {
    let same = mail(1, "shared@corp.example", "r@far.example");
    let Provider { mut sparing, .. } = Provider::run([same.clone(), same.clone()].into_iter(), 2, |_| true);
    let message = |number| ([10, 0, 0, 1].into(), MessageId(number));
    assert_eq!(sparing.take_ready(REFUSED_RETRY_MS), [message(1)]);
    assert!(sparing.keep_back(message(0), &same, true, REFUSED_RETRY_MS).is_some());
    assert_eq!(sparing.keep_back(message(1), &same, false, REFUSED_RETRY_MS), None);
    assert!(!sparing.answered(&same, 0), "it was under way before the refusal");
    assert!(sparing.answered(&same, REFUSED_RETRY_MS));
    assert_eq!(sparing.take_released(), [message(0)]);
}
