//! One question to the records. The answer comes from the journals on this node, and names what they lack.

use std::ops::Range;
use std::time::Duration;

use posthouse_core::records::journal::Coverage;
use posthouse_proto::rpc::{Payload, Rpc};
use posthouse_proto::v1;
use posthouse_runtime::clock::{now_ms, rfc3339};
use posthouse_storage::journal::{Gap, GapCause, JournalError, JournalStore, Kind, Tail};

use crate::context::Context;
use crate::context::silent_nodes::patience;
use crate::peers::ask_some;
use crate::words;

/// Gaps up to this length in all do not stop the removal of unused ranges.
const TOLERATED_MS: i64 = 60_000;
/// Of a read from a disk that has just taken a write.
const READ_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) struct Reading<'a> {
    context: &'a Context,
    pub(crate) coverage: Coverage,
    /// The node whose journals alone are wanted, because the caller adds the answers of all nodes.
    pub(crate) only: Option<String>,
    pub(crate) is_unreadable: bool,
    unreachable: Vec<String>,
}

impl<'a> Reading<'a> {
    pub(crate) async fn begin(context: &'a Context, this_node_only: bool) -> Self {
        let coverage = match this_node_only {
            true => context.journal.catch_up_alone(patience()).await,
            false => context.journal.catch_up(patience()).await,
        };
        let only = this_node_only.then(|| context.node_name.clone());
        Self { context, coverage, only, is_unreadable: false, unreachable: Vec::new() }
    }

    /// If the database cannot be read, the result is empty and the whole time is a gap.
    pub(crate) async fn read<T: Default + Send + 'static>(
        &mut self,
        read: impl FnOnce(&JournalStore) -> Result<T, JournalError> + Send + 'static,
    ) -> T {
        self.wait_for(self.context.journal.read(read)).await
    }

    /// The same for a read that the caller has prepared.
    pub(crate) async fn wait_for<T: Default>(&mut self, read: impl Future<Output = Result<T, JournalError>>) -> T {
        let is_well = self.coverage.complete_to_ms(&self.context.node_name).is_some();
        let found = tokio::time::timeout(if is_well { READ_TIMEOUT } else { patience() }, read);
        let found = found.await.ok().and_then(Result::ok);
        self.is_unreadable |= found.is_none();
        found.unwrap_or_default()
    }

    pub(crate) fn is(&self, node: &str, cause: GapCause) -> bool {
        self.coverage.members.get(node) == Some(&Tail::Open(cause))
    }

    /// Asks these nodes themselves, and notes which of them do not answer.
    pub(crate) async fn ask<Q: Payload, R: Payload>(
        &mut self,
        nodes: &[String],
        rpc: Rpc<Q, R>,
        request: &Q,
    ) -> Vec<R> {
        let is_wanted = |name: &str| nodes.iter().any(|node| node == name);
        let (came, unreachable, _) = ask_some(self.context, &is_wanted, rpc, request).await;
        self.unreachable.extend(unreachable);
        came
    }

    /// What the answer may lack of these kinds in a period.
    pub(crate) fn scope(&self, kinds: &[Kind], period: &Range<i64>) -> v1::UsageScope {
        let (own, now_ms, created_ms) = (&self.context.node_name, now_ms(), self.coverage.created_ms);
        let mut gaps: Vec<Gap> = kinds.iter().flat_map(|kind| self.coverage.gaps(*kind, period)).collect();
        if self.is_unreadable {
            gaps = vec![Gap { node: own.clone(), from_ms: 0, to_ms: i64::MAX, cause: GapCause::Unreadable }];
        }
        gaps.retain(|gap| gap.to_ms > gap.from_ms.max(period.start));
        gaps.retain(|gap| gap.node.is_empty() || self.only.as_ref().is_none_or(|only| *only == gap.node));
        gaps.sort();
        gaps.dedup();
        let silent = gaps.iter().filter(|gap| matches!(gap.cause, GapCause::Silent | GapCause::Unreadable));
        let mut unreachable: Vec<String> = silent.map(|gap| &gap.node).chain(&self.unreachable).cloned().collect();
        unreachable.sort();
        unreachable.dedup();
        let mut missing_ms = 0;
        let last = gaps.iter().rfind(|gap| {
            missing_ms += (gap.to_ms.min(now_ms) - gap.from_ms).max(0);
            missing_ms > TOLERATED_MS
        });
        v1::UsageScope {
            since: rfc3339(last.map_or(created_ms, |gap| gap.to_ms.min(now_ms))),
            since_node: last.map(|gap| &gap.node).filter(|node| !node.is_empty()).unwrap_or(own).clone(),
            answered_at: rfc3339(now_ms),
            unreachable,
            gaps: gaps.into_iter().map(|gap| gap_out(gap, created_ms)).collect(),
        }
    }
}

pub(crate) fn gap_out(Gap { node, from_ms, to_ms, cause }: Gap, created_ms: i64) -> v1::RecordGap {
    v1::RecordGap {
        node,
        from: if from_ms > created_ms { rfc3339(from_ms) } else { String::new() },
        to: if to_ms < i64::MAX { rfc3339(to_ms) } else { String::new() },
        cause: words::gap_cause(cause).into(),
    }
}
