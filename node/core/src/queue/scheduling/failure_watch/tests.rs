#![allow(clippy::unwrap_used)]

use posthouse_outbound::Outcome;
use posthouse_smtp::mail::EnhancedCode;

use super::*;

fn reply(code: u16, enhanced: Option<(u16, u16)>, text: &str) -> Reply {
    let enhanced = enhanced.map(|(subject, detail)| EnhancedCode::new(5, subject, detail));
    let mut reply = Reply::new(code, enhanced, text.to_owned());
    reply.is_received = true;
    reply
}

/// A watch with a clock. The hundreds of a message's number are its client.
#[derive(Default)]
struct Route {
    watch: FailureWatch,
    now_ms: i64,
}

impl Route {
    fn message(&mut self, number: u64) -> Answered<'static> {
        self.now_ms += 1;
        let scope = MailScope { client: Some([10, 0, 0, (number / 100) as u8].into()), ..MailScope::default() };
        Answered { id: MessageId(number), next_hop: "hub:25", scope, began_ms: self.now_ms }
    }

    fn refuses_as(&mut self, number: u64, change: impl FnOnce(&mut Refused<'_>)) -> bool {
        let (message, reply) = (self.message(number), reply(554, None, &format!("Closed [id={number}]")));
        let has_waited = self.watch.holds(message.id);
        let mut refused = Refused { reply: &reply, is_limit: false, recipient: None, has_waited, is_trusted: true };
        change(&mut refused);
        self.watch.is_block(&message, refused, self.now_ms)
    }

    /// Returns the messages that wait.
    fn refuses(&mut self, numbers: impl IntoIterator<Item = u64>) -> Vec<u64> {
        numbers.into_iter().filter(|number| self.refuses_as(*number, |_| {})).collect()
    }

    fn accepts(&mut self, number: u64) {
        let message = self.message(number);
        self.watch.delivered(&message);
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
        self.watch
            .refused(self.now_ms)
            .iter()
            .map(|one| {
                (one.scope.client.map(|client| client.to_string()).unwrap_or_default(), one.messages, one.may_be_block)
            })
            .collect()
    }
}

#[test]
fn a_block_is_probed_in_turn_and_ends_at_once() {
    let mut route = Route::default();
    let under_way = route.message(9);
    assert_eq!(route.refuses([1, 102, 3, 4, 5]), [3, 4, 5]);
    route.watch.delivered(&under_way);
    assert_eq!(route.named(), [(String::new(), 3, true)]);
    assert!(route.probes_after(59_000).is_empty());
    assert_eq!((route.probes_after(1000), route.refuses([3])), (vec![3], vec![3]));
    assert_eq!(route.probes_after(60_000), [4]);
    route.accepts(4);
    assert_eq!((route.probes_after(0), route.named()), (vec![5, 3], vec![]));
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
    for number in [3, 4] {
        assert_eq!((route.probes_after(0), route.refuses([number])), (vec![number], vec![]));
    }
    assert_eq!(route.refuses([6, 107, 8]), [8]);
    assert_eq!(route.named(), [(String::new(), 1, false)], "these words were about content, and mail flows");
}

#[test]
fn a_limit_with_little_room_fails_nothing() {
    let mut route = Route::default();
    assert!((1..50).all(|number| route.refuses_as(number, |refused| refused.is_limit = true)));
    route.accepts(50);
    assert_eq!(route.probes_after(0), [1]);
    assert!(route.refuses_as(1, |refused| refused.is_limit = true) && route.probes_after(0).is_empty());
}

#[test]
fn neither_strangers_nor_one_recipient_make_a_block() {
    let mut route = Route::default();
    assert!((0..9).all(|number| !route.refuses_as(number, |refused| refused.is_trusted = false)));
    assert!((0..9).all(|number| !route.refuses_as(number, |refused| refused.recipient = Some("all".into()))));
    assert!(route.refuses_as(9, |refused| refused.recipient = Some("jane".into())));
    assert!(route.refuses_as(110, |refused| refused.is_trusted = false), "a block spares their mail too");
}

#[test]
fn sending_limits_are_told_from_other_limits() {
    for (text, expected) in [
        ("User scan@corp.example has exceeded its 24-hour sending limit", true),
        ("User has exceeded outgoing email quota", true),
        ("Domain corp.example has exceeded the max emails per hour (200/200) allowed", true),
        ("<relay@corp.example>: quota exceeded", false),
        ("Outgoing message size exceeds the limit", false),
        ("Too many recipients", false),
    ] {
        assert_eq!(is_sending_limit(&Outcome::refused(&reply(550, None, text))), expected, "{text}");
    }
}

#[test]
fn refusals_of_a_recipient_or_of_a_size_are_no_block() {
    for (code, enhanced, text, is_about_recipient, expected) in [
        (554, Some((7, 1)), "Relay access denied", true, true),
        (550, None, "relaying denied", true, true),
        (550, Some((1, 8)), "Bad sender", true, true),
        (550, None, "Go away", false, true),
        (554, Some((2, 0)), "Exception", false, true),
        (550, Some((1, 1)), "User unknown, access denied", true, false),
        (550, Some((4, 1)), "Recipient address rejected: Access denied", true, false),
        (550, None, "No such user", true, false),
        (550, None, "<relay@corp.example> unknown", true, false),
        (550, None, "Kontingent aufgebraucht", true, true),
        (552, Some((3, 4)), "Too large", false, false),
        (552, Some((2, 2)), "Mailbox full", false, false),
        (550, Some((1, 1)), "User unknown", false, false),
        (552, None, "Too large", false, false),
        (554, Some((6, 0)), "Corrupt content", false, false),
    ] {
        let outcome = Outcome::Failed { reply: reply(code, enhanced, text), is_about_recipient };
        assert_eq!(may_be_block(&outcome), expected, "{code} {text}");
    }
}
