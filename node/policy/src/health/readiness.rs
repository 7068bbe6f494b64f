//! Decides from facts about this node whether it is ready for new connections, with the reason. Pure.

/// Facts reported by the components of the node.
#[derive(Clone, Debug, Default)]
pub struct Facts {
    /// The node belongs to a cluster and its state has been read.
    pub is_member: bool,
    /// Why this machine runs no member although it is one: its Raft data are lost, or it is a clone.
    pub refused: Option<String>,
    /// The cluster has removed this node.
    pub removed: bool,
    /// Why a node with `[join]` has not joined its cluster.
    pub waits_to_join: Option<String>,
    /// SMTP sockets are bound.
    pub listening: bool,
    /// The problem of the spool, if any.
    pub spool_failing: Option<String>,
    /// An administrator drains this node.
    pub draining: bool,
    /// The process is stopping.
    pub stopping: bool,
    /// At least one connector is enabled.
    pub has_connector: bool,
    /// A leader is known.
    pub has_leader: bool,
    /// Why mail is refused while no quorum confirms the state; `None` if it is accepted.
    pub quorum_lost: Option<String>,
    /// Why this node cannot apply further changes: its store failed, or a newer version wrote the log.
    pub raft_failed: Option<String>,
    /// The node has not caught up with the cluster since this process started.
    pub catching_up: bool,
    /// The node had caught up and has been behind for a while.
    pub behind: bool,
    /// The problem found by the disk check: full, read-only, or a hanging sync.
    pub disk: Option<String>,
    /// The resource at level medium or above, as text.
    pub pressure: Option<String>,
    /// The server certificate for clients that has expired.
    pub certificate: Option<String>,
    /// A connector whose certificate is missing.
    pub tls: Option<String>,
    /// A front signs with a key that this node does not have: the node is behind the cluster.
    pub front_key: Option<String>,
    /// The node has replaced a disk, and it is not proved yet that the messages have their copies again: why not.
    pub restoring: Option<String>,
    /// Meanwhile no other node is known to accept mail.
    pub is_last_resort: bool,
    /// The node has just joined, and tries the routes and directories.
    pub tests_routes: bool,
    /// The routes and directories that this node cannot use, while a node that is ready can.
    pub lacks_ways: Option<String>,
}

/// One line of `/readyz?verbose`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Check {
    /// Stable name.
    pub name: &'static str,
    /// The problem, if any.
    pub trouble: Option<String>,
    /// What a problem means for new connections.
    pub weight: Weight,
}

/// What a problem means for new connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Weight {
    /// Nothing; it is only shown.
    Shown,
    /// Fronts should choose another node. Connections are still accepted, because a degraded node is better than none.
    Unready,
    /// The same, and also for a load balancer that uses no node if all are unready.
    Avoided,
    /// They are refused. Connections of fronts are closed without a reply, so that the front tries another node.
    Refuses,
}

/// The result of all checks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Readiness {
    /// All checks, in a fixed order.
    pub checks: Vec<Check>,
}

impl Readiness {
    /// Whether fronts should send new connections.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.reason().is_none()
    }

    /// For a load balancer that uses no node if all are unready: only what refuses mail counts. An expired certificate
    /// or a filling disk affects all nodes at once.
    #[must_use]
    pub fn of_serving(mut self) -> Self {
        for check in self.checks.iter_mut().filter(|check| check.weight == Weight::Unready) {
            check.weight = Weight::Shown;
        }
        self
    }

    /// The first reason why not, if any.
    #[must_use]
    pub fn reason(&self) -> Option<String> {
        self.checks
            .iter()
            .filter(|check| check.weight != Weight::Shown)
            .find_map(|check| check.trouble.as_ref().map(|trouble| format!("{}: {trouble}", check.name)))
    }

    /// Whether the check `name` has no problem.
    #[must_use]
    pub fn is_well(&self, name: &str) -> bool {
        self.checks.iter().all(|check| check.name != name || check.trouble.is_none())
    }

    /// Why new connections are refused, if they are.
    #[must_use]
    pub fn refuses(&self) -> Option<String> {
        self.refusals().find_map(|check| check.trouble.as_ref().map(|trouble| format!("{}: {trouble}", check.name)))
    }

    /// Whether draining or shutdown is the only reason for refusing, so that the node can still serve clients that have
    /// no other node.
    #[must_use]
    pub fn draining_only(&self) -> bool {
        self.refuses().is_some() && self.refusals().all(|check| matches!(check.name, "drain" | "shutdown"))
    }

    fn refusals(&self) -> impl Iterator<Item = &Check> {
        self.checks.iter().filter(|check| check.weight == Weight::Refuses && check.trouble.is_some())
    }

    /// The text of `/readyz?verbose`, in the format of Kubernetes.
    #[must_use]
    pub fn verbose(&self) -> String {
        let mut text = String::new();
        for check in &self.checks {
            match (&check.trouble, check.weight != Weight::Shown) {
                (None, _) => text.push_str(&format!("[+]{} ok\n", check.name)),
                (Some(trouble), true) => text.push_str(&format!("[-]{} failed: {trouble}\n", check.name)),
                (Some(trouble), false) => text.push_str(&format!("[!]{} degraded: {trouble}\n", check.name)),
            }
        }
        text.push_str(if self.is_ready() { "readyz check passed\n" } else { "readyz check failed\n" });
        text
    }
}

/// Evaluates all checks.
#[must_use]
pub fn assess(facts: &Facts) -> Readiness {
    use Weight::{Avoided, Refuses, Shown, Unready};
    let found = |name, trouble: &Option<String>, weight| Check { name, trouble: trouble.clone(), weight };
    let membership = match (&facts.refused, facts.removed, facts.is_member) {
        (Some(reason), ..) => Some(reason.clone()),
        (None, true, _) => Some("the cluster has removed this node".to_owned()),
        (None, false, false) => Some("this node belongs to no cluster yet".to_owned()),
        (None, false, true) => None,
    };
    let membership = membership.map(|trouble| match &facts.waits_to_join {
        Some(reason) => format!("{trouble}, and waits to join: {reason}"),
        None => trouble,
    });
    let check = |name, bad: bool, trouble: &str, weight| found(name, &bad.then(|| trouble.to_owned()), weight);
    let leader = match facts.quorum_lost {
        None => "no leader is known: changes wait, mail goes on",
        Some(_) => "no leader is known: changes wait",
    };
    let way_out = match &facts.lacks_ways {
        Some(ways) => Some(format!("other nodes can use {ways}, and this node cannot")),
        None => {
            facts.tests_routes.then(|| "this node has just joined, and tries the routes and directories".to_owned())
        }
    };
    Readiness {
        checks: vec![
            found("member", &membership, Refuses),
            check("listeners", !facts.listening, "smtp sockets are not bound", Refuses),
            found("spool", &facts.spool_failing, Refuses),
            check("drain", facts.draining, "an administrator drains this node", Refuses),
            check("shutdown", facts.stopping, "this process is stopping", Refuses),
            check("connector", !facts.has_connector, "no connector is enabled", Refuses),
            // A node that does not apply changes would keep using revoked rights.
            found("raft", &facts.raft_failed, Refuses),
            // A node restored from an old copy would use rights revoked since.
            check("catching-up", facts.catching_up, "this node does not have the cluster's newest state yet", Refuses),
            // With these problems the node can still serve: fronts use it last, and it accepts connections if all nodes
            // are affected.
            check("state", facts.behind, "what the leader has committed is not applied here", Unready),
            found("quorum", &facts.quorum_lost, Avoided),
            // A tool that replaces one disk after another takes "ready" for "go on".
            found("restoring", &facts.restoring, if facts.is_last_resort { Unready } else { Avoided }),
            found("way-out", &way_out, Avoided),
            found("disk", &facts.disk, Unready),
            found("pressure", &facts.pressure, Unready),
            found("certificate", &facts.certificate, Unready),
            found("front-key", &facts.front_key, Unready),
            // So it is on all nodes, and the connectors beside it still work.
            found("tls", &facts.tls, Shown),
            check("leader", !facts.has_leader, leader, Shown),
        ],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn well() -> Facts {
        Facts { is_member: true, listening: true, has_connector: true, has_leader: true, ..Facts::default() }
    }

    #[test]
    fn a_node_without_a_leader_stays_ready() {
        let readiness = assess(&Facts { has_leader: false, ..well() });
        assert!(readiness.is_ready());
        assert!(readiness.verbose().contains("[!]leader degraded"));
    }

    #[test]
    fn a_failing_spool_is_named() {
        let readiness = assess(&Facts { spool_failing: Some("no space left".to_owned()), ..well() });
        assert_eq!(readiness.reason().as_deref(), Some("spool: no space left"));
    }

    #[test]
    fn degraded_node_is_unready_but_serves() {
        let ill = |disk: &str| Some(disk.to_owned());
        for facts in [
            Facts { behind: true, ..well() },
            Facts { quorum_lost: ill("on_quorum_loss is refuse"), has_leader: false, ..well() },
            Facts { disk: ill("full"), ..well() },
            Facts { pressure: ill("disk_space 91% is medium"), ..well() },
            Facts { certificate: ill("expired"), ..well() },
            Facts { front_key: ill("unknown"), ..well() },
        ] {
            let readiness = assess(&facts);
            assert!(!readiness.is_ready() && readiness.refuses().is_none(), "{readiness:?}");
        }
        assert!(assess(&Facts { draining: true, ..well() }).refuses().is_some());
        assert!(assess(&Facts { catching_up: true, ..well() }).refuses().is_some());
        assert!(assess(&Facts { removed: true, ..well() }).refuses().is_some());
        assert!(assess(&Facts { refused: ill("missing"), ..well() }).refuses().is_some());
        assert!(assess(&Facts { spool_failing: ill("i/o error"), ..well() }).refuses().is_some());
        assert!(assess(&Facts { raft_failed: ill("i/o error"), ..well() }).refuses().is_some());
    }

    #[test]
    fn pressure_is_named_after_whatever_refuses() {
        let facts = Facts { pressure: Some("disk_space 91% is medium".to_owned()), ..well() };
        assert_eq!(assess(&facts).reason().as_deref(), Some("pressure: disk_space 91% is medium"));
        let readiness = assess(&Facts { draining: true, ..facts });
        assert!(readiness.reason().is_some_and(|reason| reason.starts_with("drain: ")));
    }

    #[test]
    fn draining_makes_a_node_unready() {
        assert!(!assess(&Facts { draining: true, ..well() }).is_ready());
    }

    #[test]
    fn draining_only_is_distinguished() {
        assert!(!assess(&well()).draining_only());
        assert!(assess(&Facts { draining: true, stopping: true, ..well() }).draining_only());
        assert!(!assess(&Facts { draining: true, catching_up: true, ..well() }).draining_only());
        let ill = Facts { draining: true, certificate: Some("expired".to_owned()), ..well() };
        assert!(assess(&ill).draining_only(), "an expired certificate does not stop it");
    }

    #[test]
    fn serving_ignores_what_may_affect_all_nodes() {
        let well =
            Facts { is_member: true, listening: true, has_connector: true, has_leader: true, ..Facts::default() };
        let (trouble, serves) = (Some("trouble".to_owned()), |facts| assess(&facts).of_serving().is_ready());
        assert!(serves(Facts {
            certificate: trouble.clone(),
            disk: trouble.clone(),
            pressure: trouble.clone(),
            ..well.clone()
        }));
        assert!(!serves(Facts { quorum_lost: trouble.clone(), ..well.clone() }));
        assert!(!serves(Facts { spool_failing: trouble, ..well.clone() }));
        assert!(!serves(Facts { draining: true, ..well.clone() }));
        assert!(!serves(Facts { stopping: true, ..well }));
    }
}
