//! Decides how a message reaches a next hop with certain extensions: unchanged, converted, or not at all.

use std::sync::Arc;

use posthouse_outbound::Extensions;
use posthouse_smtp::mail::BodyType;
use posthouse_smtp::mail::convert::{Plan, Survey, Transport};
use posthouse_storage::spool::MessageRecord;

use super::message_body::{BodyError, MessageBody};

/// Whether a message can be sent unchanged by `DATA`, as far as that is certain without reading it.
pub(super) fn needs_no_conversion(record: &MessageRecord, offers: &Extensions) -> bool {
    transport(record, offers, false).carries(record.form)
}

fn transport(record: &MessageRecord, offers: &Extensions, binary: bool) -> Transport {
    Transport {
        was_binary: record.body == BodyType::BinaryMime,
        was_smtp_utf8: record.smtp_utf8,
        binary,
        eight_bit: offers.eight_bit_mime || binary,
        smtp_utf8: offers.smtp_utf8,
    }
}

/// The conversion that `body` needs, and whether it is sent as `BINARYMIME`.
///
/// # Errors
/// When the message cannot be read, or not be converted without loss.
pub(super) async fn find_conversion(
    record: &MessageRecord,
    offers: &Extensions,
    body: &MessageBody,
) -> Result<(Option<Arc<Plan>>, bool), BodyError> {
    let binary = record.body == BodyType::BinaryMime && offers.takes_binary();
    let plan = survey(record, transport(record, offers, binary), body).await?;
    // `BINARYMIME` has no limit for lines, so it may save the client's signature.
    if !binary && offers.takes_binary() && plan.as_deref().is_some_and(Plan::touches_signed) {
        let other = survey(record, transport(record, offers, true), body).await?;
        if !other.as_deref().is_some_and(Plan::touches_signed) {
            return Ok((other, true));
        }
    }
    Ok((plan, binary))
}

async fn survey(
    record: &MessageRecord,
    transport: Transport,
    body: &MessageBody,
) -> Result<Option<Arc<Plan>>, BodyError> {
    if transport.carries(record.form) {
        return Ok(None);
    }
    let read = async {
        let survey = body.again().fold(Survey::new(transport), Survey::add).await?;
        Ok::<_, BodyError>(survey.finish().map(|plan| plan.map(Arc::new)))
    };
    Ok(body.work.forms().plans.find_or_make(body.form(record.id, Some(transport)), Box::pin(read)).await??)
}
