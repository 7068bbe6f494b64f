//! What an administrator's change of a message would do. The conditions here are also those of the real changes, so a
//! dry run cannot count other messages. Nothing is written, and the content of messages is not read.

use std::sync::Arc;

use posthouse_runtime::shutdown::run_blocking;

use super::copies::state::CopyState;
use super::db::store::Store;
use super::{MessageId, MessageRecord, Recipient, Redirect, ResendOrder, Spool, SpoolError, TrackingFilter};

/// Each method returns whether the change of the same name would change the message, or the error that it would have.
#[derive(Clone, Copy)]
pub struct DryRun<'a> {
    spool: &'a Spool,
}

impl Spool {
    /// Tries changes without making them.
    #[must_use]
    pub fn dry_run(&self) -> DryRun<'_> {
        DryRun { spool: self }
    }
}

impl DryRun<'_> {
    /// See [`Spool::delete`].
    pub async fn delete(self, id: MessageId) -> Result<bool, SpoolError> {
        Ok(self.own_record(id).await?.is_some())
    }

    /// See [`Spool::hold`].
    pub async fn hold(self, id: MessageId, held: bool) -> Result<bool, SpoolError> {
        Ok(self.own_record(id).await?.is_some_and(|record| record.is_changed_by_hold(held)))
    }

    /// See [`Spool::redirect`].
    pub async fn redirect(self, id: MessageId, redirect: &Redirect) -> Result<bool, SpoolError> {
        Ok(self.own_record(id).await?.is_some_and(|record| !redirect.changes_nothing(record.redirect.as_ref())))
    }

    /// See [`super::Quarantine::resolve`].
    pub async fn resolve(self, id: MessageId, release: bool) -> Result<bool, SpoolError> {
        self.spool.check_writes()?;
        let spool = self.spool.clone();
        run_blocking(move || match release {
            true => Ok(spool.store.releasable(id, &spool.state.copies)?.is_some()),
            false => spool.store.is_quarantined(id),
        })
        .await
    }

    /// See [`super::Tracking::resend`].
    pub async fn resend_delivered(
        self,
        id: MessageId,
        filter: &TrackingFilter,
        order: ResendOrder<'_>,
    ) -> Result<bool, SpoolError> {
        self.spool.check_writes()?;
        Ok(self.spool.tracking().prepare_resend(id, filter, order).await?.is_some())
    }

    /// See [`super::Failed::resend`].
    pub async fn resend_failed(
        self,
        id: MessageId,
        filter: &TrackingFilter,
        order: ResendOrder<'_>,
    ) -> Result<bool, SpoolError> {
        self.spool.check_writes()?;
        Ok(self.spool.failed().prepare_resend(id, filter, order).await?.is_some())
    }

    /// See [`super::Failed::purge`].
    pub async fn purge(self, id: MessageId, filter: &TrackingFilter) -> Result<bool, SpoolError> {
        Ok(self.own_record(id).await?.is_some_and(|record| record.is_kept_for(|one| filter.means_kept(one))))
    }

    async fn own_record(self, id: MessageId) -> Result<Option<MessageRecord>, SpoolError> {
        self.spool.check_writes()?;
        let store = Arc::clone(&self.spool.store);
        Ok(run_blocking(move || store.record(id)).await?.filter(|record| self.spool.state.copies.is_own(record)))
    }
}

impl MessageRecord {
    pub(super) fn is_changed_by_hold(&self, held: bool) -> bool {
        self.held.is_some() != held
    }

    /// Whether the message has failed, and is kept for a recipient that is meant.
    pub(super) fn is_kept_for(&self, is_meant: impl Fn(&Recipient) -> bool) -> bool {
        self.kept_since_ms.is_some() && self.recipients.iter().any(is_meant)
    }
}

impl Store {
    /// The record of a quarantined message that this node may release, and whether the message is beyond repair.
    pub(super) fn releasable(
        &self,
        id: MessageId,
        copies: &CopyState,
    ) -> Result<Option<(MessageRecord, bool)>, SpoolError> {
        let Some(found) = self.quarantined(id)? else { return Ok(None) };
        let damaged = || SpoolError::Damaged { id, reason: "its record cannot be read".to_owned() };
        let is_beyond_repair = found.is_beyond_repair();
        let record = found.record.ok_or_else(damaged)?;
        let is_taken_over = record.owner == self.node_id && !copies.is_own(&record) && !found.is_parked;
        Ok((!is_taken_over).then_some((record, is_beyond_repair)))
    }
}
