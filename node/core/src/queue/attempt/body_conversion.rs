//! Fits a message's body to the extensions that a next hop offers. 8-bit text is converted to 7-bit where 8BITMIME is
//! missing; what cannot be converted without loss is returned to the sender.

use memchr::memmem;
use posthouse_outbound::{Downgrade, Extensions};
use posthouse_smtp::mail::{BodyType, EnhancedCode, Reply};
use posthouse_storage::spool::{MessageRecord, SpoolError};

use crate::queue::shared::QueueShared;

/// How a message is sent to a next hop.
pub(in crate::queue) enum Conversion {
    /// Unchanged.
    None,
    /// With its 8-bit parts in quoted-printable.
    SevenBit { size: u64 },
    /// Not at all, for this reason.
    Impossible(Reply),
}

/// Whether a message can be sent unchanged, as far as that is certain without reading it.
pub(super) fn needs_no_conversion(record: &MessageRecord, offers: &Extensions) -> bool {
    record.body != BodyType::BinaryMime && offers.eight_bit_mime
}

/// Finds the conversion that a message needs. Reads the message only if the next hop does not offer 8BITMIME.
///
/// # Errors
/// When the message cannot be read.
pub(super) async fn find_conversion(
    shared: &QueueShared,
    record: &MessageRecord,
    offers: &Extensions,
) -> Result<Conversion, SpoolError> {
    if record.body == BodyType::BinaryMime {
        if offers.takes_binary() {
            return Ok(Conversion::None);
        }
        // RFC 3030 §3: binary content cannot be sent as lines, and conversion to base64 would need to parse all of it.
        let text = "the message was sent as BINARYMIME, which the next hop does not take";
        return Ok(Conversion::Impossible(Reply::new(554, Some(EnhancedCode::new(5, 6, 3)), text)));
    }
    if needs_no_conversion(record, offers) {
        return Ok(Conversion::None);
    }
    let Some(message) = shared.spool.open_message(record.id).await? else { return Ok(Conversion::None) };
    let mut reader = message.body;
    let (mut downgrade, mut out, mut bytes, mut ascii) = (Downgrade::default(), Vec::new(), 0, true);
    let (mut problem, mut is_first) = (None, true);
    while let Some(piece) = reader.next_chunk().await? {
        // Only bodies need 8BITMIME. A header is hardly ever longer than the first piece.
        let header = if std::mem::take(&mut is_first) { memmem::find(&piece, b"\r\n\r\n") } else { None };
        ascii &= piece[header.unwrap_or(0)..].is_ascii();
        if problem.is_none() {
            problem = downgrade.add(&piece, &mut out).err();
        }
        bytes += out.len() as u64;
        out.clear();
    }
    if ascii {
        return Ok(Conversion::None);
    }
    problem = problem.or_else(|| downgrade.finish(&mut out).err());
    bytes += out.len() as u64;
    Ok(match problem {
        // Only the header of a part is not ASCII: leave the body alone, it may be signed.
        None if !downgrade.was_needed() => Conversion::None,
        None => Conversion::SevenBit { size: bytes },
        Some(problem) => {
            // RFC 3463 §3.7: X.6.3, conversion required but not supported.
            let text = format!("the next hop does not offer 8BITMIME, and the message cannot be made 7-bit: {problem}");
            Conversion::Impossible(Reply::new(554, Some(EnhancedCode::new(5, 6, 3)), text))
        }
    })
}
