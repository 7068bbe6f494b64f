//! Makes a form that is sent twice harmless. After a double click a browser drops the first answer, which may have the
//! only copy of a token, so the second request gets that answer too.

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::Duration;

use http::StatusCode;
use maud::{Html, html};
use tokio::sync::oneshot;

use crate::failure::Failure;
use crate::kept_answers::{KeptAnswer, Slot};
use crate::limits::in_time;
use crate::visit::{Answer, Handler, Page, Visit};

/// The hidden field that differs each time that a form is shown.
pub(crate) const FIELD: &str = "submission";
/// How long an answer is kept in memory.
const KEPT: Duration = Duration::from_secs(60);

/// For a form that must have one effect, however often it is sent.
pub(crate) fn field() -> Html {
    let unique = RandomState::new().hash_one(posthouse_runtime::clock::now_ms());
    html! { input type="hidden" name=(FIELD) value=(unique); }
}

/// The answer of `handler`, or the answer that the same submission has got before.
pub(crate) async fn answer(visit: &Visit, handler: Handler<Answer>) -> Result<Answer, Failure> {
    if !visit.is_post || visit.params.exact(FIELD).is_none() {
        return handler(visit).await;
    }
    let submission = (visit.caller.address, &visit.visitor.user, &visit.path, &visit.params);
    let Some(slot) = visit.console.shared.kept_answers.slot(submission).await else { return handler(visit).await };

    // In a task, because the work of a request ends when its browser leaves.
    let (sender, receiver) = oneshot::channel();
    visit.console.scope.spawn_until_ended(answer_once(visit.clone(), handler, slot, sender));
    let ended = |_| Failure::new(StatusCode::INTERNAL_SERVER_ERROR, "the form got no answer", "it may have had effect");
    receiver.await.map_err(ended)?
}

async fn answer_once(
    visit: Visit,
    handler: Handler<Answer>,
    (key, slot): (u64, Slot),
    sender: oneshot::Sender<Result<Answer, Failure>>,
) {
    let mut kept = slot.lock().await;
    if let Some(earlier) = kept.clone().map(again) {
        return drop(sender.send(Ok(earlier)));
    }
    let answer = in_time(handler(&visit)).await;
    *kept = answer.as_ref().ok().and_then(to_keep);
    let is_kept = kept.is_some();
    drop(kept);
    drop(sender.send(answer));

    let shared = Arc::clone(&visit.console.shared);
    drop(visit);
    if is_kept {
        tokio::time::sleep(KEPT).await;
    }
    shared.kept_answers.forget(key).await;
}

/// A failure is not kept, so that the person can try again.
fn to_keep(answer: &Answer) -> Option<KeptAnswer> {
    match answer {
        Answer::Page(page) if page.is_result => {
            let Page { title, content, source, address, .. } = page.clone();
            Some(KeptAnswer::Result { title, content, source, address })
        }
        Answer::Redirect(to, cookie) => Some(KeptAnswer::Redirect(to.clone(), cookie.clone())),
        _ => None,
    }
}

fn again(kept: KeptAnswer) -> Answer {
    match kept {
        KeptAnswer::Result { title, content, source, address } => {
            Answer::Page(Page { source, address, is_result: true, ..Page::new(title, content) })
        }
        KeptAnswer::Redirect(to, cookie) => Answer::Redirect(to, cookie),
    }
}
