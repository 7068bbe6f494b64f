//! A dry run returns the messages that the real change does, in each state, and changes nothing.

use posthouse_policy::route::{QueueAction, SmartHost};

use super::*;
use crate::queue::results::outcomes::retry_at;

const STATES: [&str; 8] = ["ready", "retry", "active", "held", "ruled", "held-and-ruled", "redirected", "gone"];

impl TestQueue {
    /// Queues a message in each of [`STATES`]. No attempt may begin, so that the states last.
    async fn one_in_each_state(&self, other: &SmartHost) -> Vec<MessageId> {
        let mut ids = Vec::new();
        for state in STATES {
            let to = if state.ends_with("ruled") { "ruled.example" } else { "free.example" };
            let id = self.put("a@corp.example", &[&format!("x@{to}"), &format!("y@{to}")], MESSAGE).await;
            let settled = if state.ends_with("ruled") { MessageState::Held } else { MessageState::Ready };
            wait("it was due", || self.state_of(id) == Some(settled)).await;
            match state {
                "retry" => {
                    let job = self.queue.index().take_message(id).unwrap();
                    retry_at(self.queue.shared(), &job, posthouse_runtime::clock::now_ms() + 3_600_000);
                }
                "active" => assert!(self.queue.index().take_message(id).is_some()),
                "held" | "held-and-ruled" => drop(self.queue.hold(&[id], true, "admin", Run::Real).await.unwrap()),
                "redirected" => {
                    self.queue.redirect(&[id], Some(other), &[], "admin", Run::Real).await.unwrap();
                    wait("it is due again", || self.state_of(id) == Some(MessageState::Ready)).await;
                }
                "gone" => drop(self.queue.delete(&[id], &QueueFilter::default(), "admin", Run::Real).await.unwrap()),
                _ => {}
            }
            ids.push(id);
        }
        ids
    }

    fn state_of(&self, id: MessageId) -> Option<MessageState> {
        let filter = QueueFilter { ids: vec![id], ..QueueFilter::default() };
        self.queue.index().page(&filter, None, 1, 1).0.first().map(|found| found.state)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dry_run_finds_what_the_change_changes() {
    let dir = tempfile::tempdir().unwrap();
    let test = TestQueue::start(dir.path(), Vec::new(), outbound(None)).await;
    test.queue.shared().begun.store(false, Ordering::Relaxed);
    test.rule(&[(QueueAction::Hold, r#"{"domain":"ruled.example"}"#, 3_600_000)]);
    test.obeyed().await;
    let other: SmartHost = "other.example:25".parse().unwrap();
    let one_recipient =
        QueueFilter { recipient: AddressFilter::recipient("x@free.example").ok(), ..QueueFilter::default() };
    let whole = QueueFilter::default();
    for (verb, filter, expected) in [
        ("retry", &whole, "ready retry redirected"),
        ("hold", &whole, "ready retry active ruled redirected"),
        ("release", &whole, "held held-and-ruled"),
        ("redirect", &whole, "ready retry active held ruled held-and-ruled"),
        ("back", &whole, "redirected"),
        ("bounce", &whole, "ready retry held ruled held-and-ruled redirected"),
        ("bounce", &one_recipient, "ready retry held redirected"),
        ("delete", &whole, "ready retry active held ruled held-and-ruled redirected"),
        ("delete", &one_recipient, "ready retry active held redirected"),
    ] {
        let (queue, ids) = (&test.queue, test.one_in_each_state(&other).await);
        assert_eq!(queue.held_by_rules(&ids), BTreeMap::from([(1, 2)]));
        let change = async |run| {
            let changed = match verb {
                "retry" => Ok(queue.retry(&ids, run)),
                "hold" | "release" => queue.hold(&ids, verb == "hold", "admin", run).await,
                "redirect" | "back" => {
                    queue.redirect(&ids, (verb == "redirect").then_some(&other), &[], "admin", run).await
                }
                "bounce" => queue.bounce(&ids, filter, "", "admin", run).await,
                _ => queue.delete(&ids, filter, "admin", run).await,
            };
            let state = |id: &MessageId| STATES[ids.iter().position(|own| own == id).unwrap()];
            changed.unwrap().iter().map(state).collect::<Vec<_>>().join(" ")
        };
        let stored = async || {
            let states: Vec<_> = ids.iter().map(|id| test.state_of(*id)).collect();
            (states, test.spool.records(ids.clone()).await.unwrap())
        };
        let before = stored().await;
        assert_eq!(change(Run::Dry).await, expected, "dry run of {verb}");
        assert_eq!(stored().await, before, "dry run of {verb}");
        assert_eq!(change(Run::Real).await, expected, "{verb}");
    }
    test.stop().await;
}
