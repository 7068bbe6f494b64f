//! A queue in which sources take turns: a device that floods the relay delays only itself.

use std::collections::{HashMap, VecDeque};
use std::net::{IpAddr, Ipv6Addr};

use posthouse_storage::spool::MessageId;

/// Messages in turn by source, and in order within a source.
#[derive(Debug, Default)]
pub(in crate::queue) struct FairQueue {
    by_source: HashMap<IpAddr, VecDeque<MessageId>>,
    turns: VecDeque<IpAddr>,
    len: usize,
}

impl FairQueue {
    /// Adds a message of `source`, unless it is the last one there already.
    pub(in crate::queue) fn push(&mut self, source: IpAddr, id: MessageId) {
        let source = device(source);
        let messages = self.by_source.entry(source).or_insert_with(|| {
            self.turns.push_back(source);
            VecDeque::new()
        });
        if messages.back() != Some(&id) {
            messages.push_back(id);
            self.len += 1;
        }
    }

    pub(in crate::queue) fn pop(&mut self) -> Option<MessageId> {
        let source = self.turns.pop_front()?;
        let messages = self.by_source.get_mut(&source)?;
        let id = messages.pop_front();
        self.len -= usize::from(id.is_some());
        if messages.is_empty() {
            self.by_source.remove(&source);
        } else {
            self.turns.push_back(source);
        }
        id
    }

    pub(in crate::queue) fn len(&self) -> usize {
        self.len
    }

    pub(in crate::queue) fn is_empty(&self) -> bool {
        self.turns.is_empty()
    }

    pub(in crate::queue) fn clear(&mut self) {
        *self = Self::default();
    }
}

/// The address, or its /64 for IPv6: one machine may use a whole /64 (RFC 4291 §2.5.4) and gets one turn.
fn device(source: IpAddr) -> IpAddr {
    match source.to_canonical() {
        IpAddr::V6(ip) => IpAddr::V6(Ipv6Addr::from(u128::from(ip) & !u128::from(u64::MAX))),
        v4 => v4,
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    #[test]
    fn flooding_device_delays_only_itself() {
        let mut queue = FairQueue::default();
        for id in 0..1000 {
            queue.push(ip("10.0.0.1"), MessageId(id));
        }
        for (id, source) in [(5000, "10.0.0.2"), (5001, "10.0.0.3"), (5002, "10.0.0.2")] {
            queue.push(ip(source), MessageId(id));
        }
        let first: Vec<u64> = std::iter::from_fn(|| queue.pop()).take(7).map(|id| id.0).collect();
        assert_eq!(first, [0, 5000, 5001, 1, 5002, 2, 3]);
        assert_eq!(queue.len(), 996);
        assert_eq!(std::iter::from_fn(|| queue.pop()).count(), 996);
        assert!(queue.is_empty() && queue.by_source.is_empty());
        assert_eq!(queue.len(), 0);
    }

    #[test]
    fn an_ipv6_64_is_one_source() {
        let mut queue = FairQueue::default();
        for id in 0..10 {
            queue.push(ip(&format!("2001:db8::{id}")), MessageId(id));
        }
        queue.push(ip("2001:db8:0:1::1"), MessageId(99));
        assert_eq!([queue.pop(), queue.pop()], [Some(MessageId(0)), Some(MessageId(99))]);
    }
}
