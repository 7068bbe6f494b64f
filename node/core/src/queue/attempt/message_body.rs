//! The bytes of a message on their way to a next hop.

use std::collections::VecDeque;

use memchr::memmem;
use posthouse_outbound::{BodySource, Downgrade};
use posthouse_storage::spool::{BodyReader, SpoolError};

use super::fence::FinalStep;

/// Longer than the header of any accepted message: `max_header_size` is 4 MiB at most.
const HEADER_BYTES_MAX: usize = 5 << 20;

/// Reads a message from the spool with the changes for its next hop.
pub(in crate::queue) struct MessageBody {
    reader: BodyReader,
    /// Pieces that were read to see the header, and are still to be returned.
    read: VecDeque<Vec<u8>>,
    /// Why it could not be read.
    pub(in crate::queue) error: Option<SpoolError>,
    pub(in crate::queue) downgrade: Option<Downgrade>,
    pub(in crate::queue) header: HeaderChange,
    /// Asked before the end of mail data.
    pub(in crate::queue) final_step: Option<FinalStep>,
    /// The end of mail data was withheld, because this node had no delivery lease.
    pub(super) was_fenced: bool,
}

/// A new header, and fields to be put before it.
#[derive(Clone, Debug, Default)]
pub(in crate::queue) struct HeaderChange {
    /// Length of the stored header that is still to be left out.
    pub(in crate::queue) replaced: usize,
    pub(in crate::queue) header: Vec<u8>,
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
        Self {
            reader,
            read: VecDeque::new(),
            error: None,
            downgrade: None,
            header,
            final_step: None,
            was_fenced: false,
        }
    }

    /// Another reader of the stored message, if that needs no disk.
    pub(super) fn share(&self) -> Option<BodyReader> {
        self.reader.share()
    }

    /// Whether any bytes were read. The reader cannot start again after that.
    pub(super) fn has_begun(&self) -> bool {
        self.reader.has_begun()
    }

    /// The stored header without the empty line that ends it. The message can still be read from its beginning.
    ///
    /// # Errors
    /// When the message cannot be read.
    pub(super) async fn read_header(&mut self) -> Result<Vec<u8>, SpoolError> {
        let mut header = Vec::new();
        while header.len() < HEADER_BYTES_MAX {
            let Some(piece) = self.reader.next_chunk().await? else { break };
            // The end may lie across two pieces.
            let searched = header.len().saturating_sub(3);
            header.extend_from_slice(&piece);
            self.read.push_back(piece);
            if let Some(at) = memmem::find(&header[searched..], b"\r\n\r\n") {
                header.truncate(searched + at + 2);
                break;
            }
        }
        Ok(header)
    }
}

impl BodySource for MessageBody {
    async fn next_piece(&mut self) -> Result<Option<Vec<u8>>, String> {
        let piece = match self.read.pop_front() {
            Some(piece) => Ok(Some(piece)),
            None => self.reader.next_chunk().await,
        };
        let piece = match piece {
            // The end of mail data follows. Another node may have begun to deliver the message.
            Ok(None) if self.final_step.as_mut().is_some_and(|step| !step.begin()) => {
                self.was_fenced = true;
                return Err("no quorum has confirmed that this node still delivers its messages".to_owned());
            }
            Ok(piece) => piece.map(|piece| self.header.replace(piece)),
            Err(error) => {
                let text = error.to_string();
                self.error = Some(error);
                return Err(text);
            }
        };
        let Some(downgrade) = &mut self.downgrade else { return Ok(piece.map(|piece| self.header.sign(piece))) };
        // The conversion was tried before (`body_conversion`): an error here means that the message has changed since.
        let mut out = Vec::new();
        match piece {
            Some(piece) => downgrade.add(&piece, &mut out),
            None => std::mem::take(&mut self.downgrade).map_or(Ok(()), |mut downgrade| downgrade.finish(&mut out)),
        }
        .map_err(|error| error.to_string())?;
        let out = self.header.sign(out);
        Ok((!out.is_empty() || self.downgrade.is_some()).then_some(out))
    }
}
