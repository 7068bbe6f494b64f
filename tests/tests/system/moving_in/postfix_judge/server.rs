//! Sends sessions to Postfix or to the cluster, while the clock of both moves on until their queues are empty.

use std::cell::Cell;
use std::net::SocketAddr;
use std::sync::Mutex;
use std::time::Duration;

use jiff::Timestamp;
use posthouse_tests::cluster::START;
use posthouse_tests::faults::netns::Lab;
use posthouse_tests::servers::postfix::Postfix;
use posthouse_tests::tools::Clocks;
use posthouse_tests::{TestCluster, until};

use super::next_hop::{Arrivals, GREYLISTING, Hops, OUTAGE};
use super::sessions::{Replies, SLOW_MESSAGES, Session};

/// Between the messages of a slow session. Both servers end a session that is idle for five minutes.
const PAUSE: Duration = Duration::from_secs(4 * 60);
const DAY: Duration = Duration::from_secs(86_400);

/// One of the two.
#[derive(Clone, Copy)]
pub(super) enum Server<'a> {
    Postfix(&'a Postfix, SocketAddr),
    Cluster(&'a TestCluster),
}

/// What became of the sessions at one server.
pub(super) struct Run {
    pub(super) replies: Vec<Vec<Replies>>,
    pub(super) arrivals: Arrivals,
    pub(super) most_at_once: usize,
}

/// The clients, the next hops and the clock.
pub(super) struct World<'a> {
    pub(super) lab: &'a Lab,
    pub(super) hops: &'a Mutex<Hops>,
    pub(super) clocks: &'a Clocks,
    /// How far the clock is ahead.
    pub(super) ahead: Cell<Duration>,
}

impl Server<'_> {
    fn address(self) -> SocketAddr {
        match self {
            Self::Postfix(_, address) => address,
            Self::Cluster(cluster) => cluster.nodes[0].smtp,
        }
    }

    /// Waits until no message is due at `now`. Returns whether messages are left.
    fn settle(self, now: Timestamp) -> bool {
        match self {
            Self::Postfix(postfix, _) => postfix.try_due_messages(now),
            Self::Cluster(cluster) => {
                cluster.wait_healthy();
                until(START, "the cluster has tried every message", || {
                    let list = cluster.ctl.json(&["queue", "list", "--limit", "1000"]);
                    let messages = list["messages"].as_array().unwrap();
                    let waits = |message: &serde_json::Value| {
                        let next = message["next_attempt_at"].as_str().and_then(|at| at.parse::<Timestamp>().ok());
                        message["state"] == "retry" && next.is_some_and(|next| next > now)
                    };
                    messages.iter().all(waits).then_some(!messages.is_empty())
                })
            }
        }
    }
}

impl World<'_> {
    pub(super) fn send(&self, sessions: &[Session], server: Server<'_>) -> Run {
        self.hops.lock().unwrap().passed = Duration::ZERO;
        let address = server.address();
        let mut replies: Vec<Vec<Replies>> = self.lab.at("world", || {
            std::thread::scope(|scope| {
                let one = move |session: &Session| if session.is_slow { Vec::new() } else { session.send(address) };
                let send = move |part: &[Session]| part.iter().map(one).collect::<Vec<_>>();
                let threads: Vec<_> = sessions.chunks(25).map(|part| scope.spawn(move || send(part))).collect();
                threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect()
            })
        });
        self.send_slowly(sessions, server, &mut replies);

        // In the middle of an outage, a message can expire.
        let mut has_messages = self.pass(Duration::ZERO, server);
        for time in [2 * GREYLISTING, OUTAGE - DAY, DAY] {
            if has_messages {
                has_messages = self.pass(time, server);
            }
        }
        assert!(!has_messages, "messages wait although the next hops refuse none");
        let mut hops = self.hops.lock().unwrap();
        Run {
            replies,
            arrivals: std::mem::take(&mut hops.arrivals),
            most_at_once: std::mem::take(&mut hops.most_at_once),
        }
    }

    fn send_slowly(&self, sessions: &[Session], server: Server<'_>, replies: &mut [Vec<Replies>]) {
        let address = server.address();
        let slow = sessions.iter().zip(replies).filter(|(session, _)| session.is_slow);
        let mut open: Vec<_> =
            slow.map(|(session, replies)| (session, replies, self.lab.at("world", || session.open(address)))).collect();
        if open.is_empty() {
            return;
        }
        for number in 0..SLOW_MESSAGES {
            if number > 0 {
                self.pass(Duration::ZERO, server);
                self.pass(PAUSE, server);
            }
            for (session, replies, dialog) in &mut open {
                replies.push(session.send_message(dialog, number));
            }
        }
    }

    /// Moves the clock, and lets the server do what is due. Returns whether it has messages left.
    fn pass(&self, time: Duration, server: Server<'_>) -> bool {
        self.hops.lock().unwrap().passed += time;
        let ahead = self.ahead.get() + time;
        self.ahead.set(ahead);
        self.clocks.move_by(ahead, ahead);
        server.settle(Timestamp::now() + ahead)
    }
}
