//! The bytes of a message on their way to a next hop.

use std::collections::VecDeque;
use std::sync::Arc;

use aws_lc_rs::digest::{SHA256, digest};
use memchr::memmem;
use posthouse_outbound::BodySource;
use posthouse_runtime::turns::copy_cost;
use posthouse_smtp::mail::ReversePath;
use posthouse_smtp::mail::convert::{ConvertError, Converter, HEADER_BYTES_MAX, Plan, Transport};
use posthouse_storage::spool::{BodyReader, MessageId, MessageRecord, SpoolError};

use super::fence::FinalStep;
use super::forms::Form;
use super::shared_content::SharedContent;
use super::workload::AttemptWork;

/// Bytes that are converted in one step. They can become three times as many, and wait in memory for the next hop.
const CONVERTED_BYTES_MAX: usize = 64 * 1024;

/// Reads a message from the spool with the changes for its next hop.
pub(in crate::queue) struct MessageBody {
    reader: BodyReader,
    pub(super) work: AttemptWork,
    /// Why it could not be read.
    pub(in crate::queue) error: Option<SpoolError>,
    plan: Option<Arc<Plan>>,
    /// Follows the plan, until the last piece.
    converter: Option<Box<Converter>>,
    /// The rest of a chunk.
    unconverted: VecDeque<Vec<u8>>,
    /// Takes the place of reader, header and converter.
    shared: Option<Arc<SharedContent>>,
    /// Pieces of `shared` that were read.
    shared_read: usize,
    pub(in crate::queue) header: HeaderChange,
    /// The stored record and the new sender, if the message follows the rewrites of today.
    pub(super) new_sender: Option<(Arc<MessageRecord>, ReversePath)>,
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
    /// SHA-256 of the new header.
    digest: Vec<u8>,
    /// Fields that the route would change if the client had not signed them.
    pub(super) spared: Vec<String>,
    /// DKIM signatures. They stand first and are not converted.
    pub(in crate::queue) signatures: String,
}

impl HeaderChange {
    pub(super) fn new(replaced: usize, header: Vec<u8>, spared: Vec<String>) -> Self {
        let digest = digest(&SHA256, &header).as_ref().to_vec();
        Self { replaced, header, digest, spared, signatures: String::new() }
    }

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
    pub(super) fn new(reader: BodyReader, work: AttemptWork) -> Self {
        let header = HeaderChange::default();
        Self {
            reader,
            work,
            error: None,
            plan: None,
            converter: None,
            unconverted: VecDeque::new(),
            shared: None,
            shared_read: 0,
            header,
            new_sender: None,
            final_step: None,
            was_fenced: false,
        }
    }

    /// Sets the conversion, before the first piece.
    pub(super) fn convert(&mut self, plan: Option<Arc<Plan>>) {
        self.converter = plan.clone().map(|plan| Box::new(Converter::new(plan)));
        self.plan = plan;
        self.shared = None;
    }

    /// Lets the attempts of a large mailing read one content in memory, if there is room. Call it when header and
    /// conversion are set.
    ///
    /// # Errors
    /// When the message cannot be read or converted.
    pub(super) async fn share(&mut self, record: &MessageRecord) -> Result<(), BodyError> {
        let Some((siblings, room)) = self.work.sharing() else { return Ok(()) };
        let mut source = self.again();
        let read = async {
            let mut content = room.begin(record.length);
            while let Some(begun) = content {
                let Some(piece) = source.read().await? else { return Ok(Some(Arc::new(begun))) };
                content = begun.with(&piece);
            }
            Ok::<_, BodyError>(None)
        };
        let form = self.form(record.id, self.plan().map(Plan::transport));
        self.shared = siblings.contents.find_or_make(form, Box::pin(read)).await?;
        Ok(())
    }

    pub(super) fn plan(&self) -> Option<&Plan> {
        self.plan.as_deref()
    }

    /// The conversion, the spared fields and a new sender, for tracking. Empty if the next hop has read nothing.
    pub(super) fn changes(&self) -> String {
        if !self.has_begun() {
            return String::new();
        }
        let spared = &self.header.spared;
        let spared =
            (!spared.is_empty()).then(|| format!("signed by the client, so not changed: {}", spared.join(", ")));
        let new_sender = self.new_sender.iter().filter(|(stored, sender)| stored.reverse_path != *sender);
        let new_sender = new_sender.map(|(_, sender)| format!("sender rewritten to {}", sender.text()));
        let all = self.plan().map(Plan::to_string).into_iter().chain(spared).chain(new_sender);
        all.collect::<Vec<_>>().join("; ")
    }

    /// Another reader with the same changes. This reader must not have begun.
    pub(super) fn again(&self) -> Self {
        let mut again = Self { header: self.header.clone(), ..Self::new(self.reader.share(), self.work.clone()) };
        again.convert(self.plan.clone());
        again.shared = self.shared.clone();
        again
    }

    /// The form that message `id` has with this header, converted for `transport`.
    pub(super) fn form(&self, id: MessageId, transport: Option<Transport>) -> Form {
        Form { id, header_digest: self.header.digest.clone(), transport }
    }

    /// Whether any bytes were read. The reader cannot start again after that.
    pub(super) fn has_begun(&self) -> bool {
        self.reader.has_begun() || self.shared_read > 0
    }

    /// The stored header without the empty line that ends it.
    ///
    /// # Errors
    /// When the message cannot be read.
    pub(super) async fn into_header(mut self) -> Result<Vec<u8>, SpoolError> {
        let mut header = Vec::new();
        while header.len() < HEADER_BYTES_MAX {
            let Some(piece) = self.work.next_chunk(&mut self.reader).await? else { break };
            // The end may lie across two pieces.
            let searched = header.len().saturating_sub(3);
            header.extend_from_slice(&piece);
            if let Some(at) = memmem::find(&header[searched..], b"\r\n\r\n") {
                header.truncate(searched + at + 2);
                header.shrink_to_fit();
                break;
            }
        }
        Ok(header)
    }

    /// Adds each piece to `state`, in turns with other messages.
    pub(super) async fn fold<S: Send + 'static>(
        mut self,
        mut state: S,
        add: fn(&mut S, &[u8]),
    ) -> Result<S, BodyError> {
        while let Some(piece) = self.read().await? {
            let cost = piece.len();
            let step = move || {
                add(&mut state, &piece);
                state
            };
            state = self.work.run(cost, step).await;
        }
        Ok(state)
    }

    async fn read(&mut self) -> Result<Option<Vec<u8>>, BodyError> {
        let piece = match self.converter.take() {
            // In a box, because plain messages need neither.
            _ if self.shared.is_some() => Box::pin(self.read_shared()).await,
            Some(converter) => Some(Box::pin(self.read_converted(converter)).await?),
            None => self.read_stored().await?,
        };
        Ok(piece.map(|piece| self.header.sign(piece)))
    }

    /// Waits for the turn to dot-stuff and encrypt the next piece.
    async fn read_shared(&mut self) -> Option<Vec<u8>> {
        let piece = self.shared.as_ref()?.piece(self.shared_read)?;
        self.shared_read += 1;
        self.work.wait(copy_cost(piece.len())).await;
        Some(piece.to_vec())
    }

    async fn read_stored(&mut self) -> Result<Option<Vec<u8>>, SpoolError> {
        Ok(self.work.next_chunk(&mut self.reader).await?.map(|piece| self.header.replace(piece)))
    }

    /// Puts `converter` back unless the message has ended.
    async fn read_converted(&mut self, mut converter: Box<Converter>) -> Result<Vec<u8>, BodyError> {
        if self.unconverted.is_empty() {
            let Some(chunk) = self.read_stored().await? else { return Ok(converter.finish()) };
            self.unconverted.extend(chunk.chunks(CONVERTED_BYTES_MAX).map(<[u8]>::to_vec));
        }
        let piece = self.unconverted.pop_front().unwrap_or_default();
        let (converted, converter) = self.work.run(piece.len(), move || (converter.add(&piece), converter)).await;
        self.converter = Some(converter);
        Ok(converted?)
    }
}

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
