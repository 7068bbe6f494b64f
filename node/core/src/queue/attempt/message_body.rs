//! The bytes of a message on their way to a next hop.

use std::sync::Arc;

use memchr::memmem;
use posthouse_outbound::BodySource;
use posthouse_smtp::mail::convert::{ConvertError, Converter, HEADER_BYTES_MAX, Plan};
use posthouse_storage::spool::{BodyReader, MessageId, Spool, SpoolError};

use super::fence::FinalStep;

/// Reads a message from the spool with the changes for its next hop.
pub(in crate::queue) struct MessageBody {
    reader: BodyReader,
    /// Why it could not be read.
    pub(in crate::queue) error: Option<SpoolError>,
    plan: Option<Arc<Plan>>,
    /// Follows the plan, until the last piece.
    converter: Option<Box<Converter>>,
    pub(in crate::queue) header: HeaderChange,
    /// Asked before the end of mail data.
    pub(in crate::queue) final_step: Option<FinalStep>,
    /// The end of mail data was withheld, because this node had no delivery lease.
    pub(super) was_fenced: bool,
}

/// Why a next hop does not get a message.
#[derive(Debug, thiserror::Error)]
pub(super) enum BodyError {
    #[error(transparent)]
    Unreadable(#[from] SpoolError),
    #[error(transparent)]
    Inconvertible(#[from] ConvertError),
}

/// A new header, and fields to be put before it.
#[derive(Clone, Debug, Default)]
pub(in crate::queue) struct HeaderChange {
    /// Length of the stored header that is still to be left out.
    pub(in crate::queue) replaced: usize,
    pub(in crate::queue) header: Vec<u8>,
    /// Fields that the route would change if the client had not signed them.
    pub(super) spared: Vec<String>,
    /// DKIM signatures. They stand first and are not converted.
    pub(in crate::queue) signatures: String,
}

impl HeaderChange {
    fn replace(&mut self, piece: Vec<u8>) -> Vec<u8> {
        if self.replaced == 0 && self.header.is_empty() {
            return piece;
        }
        let left_out = self.replaced.min(piece.len());
        self.replaced -= left_out;
        let mut changed = std::mem::take(&mut self.header);
        changed.extend_from_slice(&piece[left_out..]);
        changed
    }

    fn sign(&mut self, piece: Vec<u8>) -> Vec<u8> {
        if self.signatures.is_empty() {
            return piece;
        }
        let mut signed = std::mem::take(&mut self.signatures).into_bytes();
        signed.extend_from_slice(&piece);
        signed
    }
}

impl MessageBody {
    pub(in crate::queue) fn new(reader: BodyReader) -> Self {
        let header = HeaderChange::default();
        Self { reader, error: None, plan: None, converter: None, header, final_step: None, was_fenced: false }
    }

    /// Sets the conversion, before the first piece.
    pub(super) fn convert(&mut self, plan: Option<Arc<Plan>>) {
        self.converter = plan.clone().map(|plan| Box::new(Converter::new(plan)));
        self.plan = plan;
    }

    pub(super) fn plan(&self) -> Option<&Plan> {
        self.plan.as_deref()
    }

    /// The conversion and the spared fields, for tracking. Empty if the next hop has read nothing.
    pub(super) fn changes(&self) -> String {
        let spared = &self.header.spared;
        let spared =
            (!spared.is_empty()).then(|| format!("signed by the client, so not changed: {}", spared.join(", ")));
        let all = self.plan().map(Plan::to_string).into_iter().chain(spared).filter(|_| self.has_begun());
        all.collect::<Vec<_>>().join("; ")
    }

    /// Another reader of message `id` with the same changes. This reader must not have begun.
    pub(super) async fn again(&self, spool: &Spool, id: MessageId) -> Result<Self, SpoolError> {
        let reader = match self.reader.share() {
            Some(reader) => reader,
            None => spool.open_message(id).await?.ok_or(SpoolError::Gone { id })?.body,
        };
        let mut again = Self { header: self.header.clone(), ..Self::new(reader) };
        again.convert(self.plan.clone());
        Ok(again)
    }

    /// Whether any bytes were read. The reader cannot start again after that.
    pub(super) fn has_begun(&self) -> bool {
        self.reader.has_begun()
    }

    /// The stored header without the empty line that ends it.
    ///
    /// # Errors
    /// When the message cannot be read.
    pub(super) async fn into_header(mut self) -> Result<Vec<u8>, SpoolError> {
        let mut header = Vec::new();
        while header.len() < HEADER_BYTES_MAX {
            let Some(piece) = self.reader.next_chunk().await? else { break };
            // The end may lie across two pieces.
            let searched = header.len().saturating_sub(3);
            header.extend_from_slice(&piece);
            if let Some(at) = memmem::find(&header[searched..], b"\r\n\r\n") {
                header.truncate(searched + at + 2);
                break;
            }
        }
        Ok(header)
    }

    /// Passes each piece to `take`.
    pub(super) async fn read_all(mut self, mut take: impl FnMut(&[u8])) -> Result<(), BodyError> {
        while let Some(piece) = self.read().await? {
            take(&piece);
            // A large message in memory must not keep a thread from the sessions.
            if piece.len() > YIELD_BYTES {
                tokio::task::yield_now().await;
            }
        }
        Ok(())
    }

    async fn read(&mut self) -> Result<Option<Vec<u8>>, BodyError> {
        let piece = self.reader.next_chunk().await?.map(|piece| self.header.replace(piece));
        let piece = match (piece, &mut self.converter) {
            (Some(piece), Some(converter)) => Some(converter.add(&piece)?),
            (None, converter) => converter.take().map(|converter| converter.finish()),
            (piece, None) => piece,
        };
        Ok(piece.map(|piece| self.header.sign(piece)))
    }
}

/// Other tasks get a turn after a piece of this size.
const YIELD_BYTES: usize = 64 * 1024;

impl BodySource for MessageBody {
    async fn next_piece(&mut self) -> Result<Option<Vec<u8>>, String> {
        match self.read().await {
            // The end of mail data follows. Another node may have begun to deliver the message.
            Ok(None) if self.final_step.as_mut().is_some_and(|step| !step.begin()) => {
                self.was_fenced = true;
                Err("no quorum has confirmed that this node still delivers its messages".to_owned())
            }
            Ok(piece) => Ok(piece),
            Err(BodyError::Unreadable(error)) => Err(self.error.insert(error).to_string()),
            Err(error) => Err(error.to_string()),
        }
    }
}
