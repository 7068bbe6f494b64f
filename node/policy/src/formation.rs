//! What a node with `[join]` does while it is in no cluster: create one, join one, or wait. Pure.
//!
//! A second cluster is worse than none. So only the first founder creates a cluster, and only if every other address
//! answers that its node was never a member. Silence is no answer.

use std::collections::BTreeSet;

use crate::advice::command;

/// The node that decides.
#[derive(Clone, Copy, Debug)]
pub struct Own<'a> {
    pub name: &'a str,
    /// Random for each start. By it the node recognises the addresses that lead to itself, whatever their spelling.
    pub process: &'a str,
    /// `join.cluster_exists` in its file.
    pub cluster_exists: bool,
    /// Its secret is that of `posthouse setup`, which admits no machine.
    pub needs_token: bool,
}

/// An address that was asked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Asked {
    pub address: String,
    pub source: Source,
    /// The error says why there is no answer with a proof of the secret.
    pub answer: Result<Answer, String>,
}

/// Why an address is asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    Founder,
    Discover,
    /// The cluster has a node with our name there.
    Record,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answer {
    pub process: String,
    /// `join.founders` in its file.
    pub founders: Vec<String>,
    pub standing: Standing,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Standing {
    /// It has never been a member.
    Empty,
    /// It is creating or joining a cluster, or starting.
    Busy,
    /// It was removed, has left, or has lost its Raft data; or its file says that the cluster exists.
    Former,
    Member(Membership),
}

/// What a member has about its cluster and about the name of the node that asks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Membership {
    pub cluster_id: String,
    pub has_quorum: bool,
    /// The address of the member with this name.
    pub known_at: Option<String>,
    pub is_removed: bool,
    /// Whether the member that asks was removed or replaced.
    pub is_id_removed: bool,
    /// How often the cluster was rebuilt.
    pub generation: u64,
    pub lineage: u64,
}

impl Membership {
    /// Whether the member that asks, whose state has this cluster id, generation and lineage, is no member any more. A
    /// rebuilt cluster has only members that have its generation. Another rebuild of the same state is a stranger.
    #[must_use]
    pub fn has_dropped(&self, cluster_id: &str, generation: u64, lineage: u64) -> bool {
        let is_same = (self.generation, self.lineage) == (generation, lineage);
        self.cluster_id == cluster_id && (self.generation > generation || is_same && self.is_id_removed)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    Create,
    /// Through the member at this address; `replaces`: in place of the member with the own name.
    Join {
        through: String,
        replaces: bool,
    },
    /// The reason, for the log and `/readyz`.
    Wait(String),
}

/// Decides on the answers of all addresses. The founders come first, in their order.
#[must_use]
pub fn next_step(own: Own<'_>, asked: &[Asked]) -> Step {
    let members: Vec<(&Asked, &Membership)> = asked.iter().filter_map(|one| Some((one, one.membership()?))).collect();
    let Some(&(first, cluster)) = members.first() else { return without_members(own, asked) };
    if let Some((other, _)) = members.iter().find(|(_, other)| other.cluster_id != cluster.cluster_id) {
        let (first, other) = (&first.address, &other.address);
        return Step::Wait(format!(
            "{first} and {other} are members of two different clusters; on each node of the wrong one: sudo posthousectl node leave --force"
        ));
    }
    let Some((member, cluster)) = members.iter().find(|(_, cluster)| cluster.has_quorum) else {
        return Step::Wait(format!(
            "the cluster of {} has no quorum; start its other nodes, or if they are lost: posthouse recover --help",
            first.address
        ));
    };
    let name = own.name;
    if own.needs_token {
        let replaces = cluster.known_at.as_ref().map(|_| name);
        let add = command!("sudo posthousectl node add").option("--replaces", replaces);
        return Step::Wait(format!(
            "{name} needs a join token, unless a volume with its data can be mounted; on a member: posthousectl cluster \
             join-token create; then here: {add}"
        ));
    }
    if cluster.is_removed {
        let allow = command!("posthousectl node allow", name);
        return Step::Wait(format!("{name} was removed; to let it join again: {allow}"));
    }
    // The first founder would not find this node, and could create a second cluster beside it.
    if !asked.iter().any(|one| one.source != Source::Record && one.is(own)) {
        return unlisted(asked);
    }
    match &cluster.known_at {
        Some(address) if !asked.iter().any(|one| one.address == *address && one.is(own)) => {
            let is_alive = asked.iter().any(|one| one.address == *address && one.answer.is_ok());
            Step::Wait(if is_alive {
                format!("another machine answers at {address}, the address of {name}; give this node another name")
            } else {
                format!(
                    "the cluster has {name} at {address}, which does not answer and may only be cut off; if it is lost: {}",
                    command!("sudo posthousectl node add --replaces", name)
                )
            })
        }
        known_at => Step::Join { through: member.address.clone(), replaces: known_at.is_some() },
    }
}

fn without_members(own: Own<'_>, asked: &[Asked]) -> Step {
    let has_no_data = |one: &Asked| {
        one.answer.as_ref().is_ok_and(|answer| matches!(answer.standing, Standing::Empty | Standing::Former))
    };
    if own.cluster_exists && asked.iter().all(has_no_data) {
        return Step::Wait(
            "join.cluster_exists is set, and no node has the cluster's data; mount the data directories, and restart the \
             nodes; if the disks are lost: posthouse restore --help"
                .to_owned(),
        );
    }
    let missing: Vec<String> = asked.iter().filter_map(|one| one.is_not_empty(own)).collect();
    if !missing.is_empty() {
        return Step::Wait(missing.join("; "));
    }
    let founders = || asked.iter().filter(|one| one.source == Source::Founder);
    // With another order, another node would be the first founder, too.
    let differs = |theirs: &Answer| !theirs.founders.iter().eq(founders().map(|one| &one.address));
    if let Some((one, theirs)) =
        asked.iter().find_map(|one| Some((one, one.answer.as_ref().ok().filter(|theirs| differs(theirs))?)))
    {
        return Step::Wait(format!(
            "{} has the founders {}; give all nodes the same join.founders in the same order, and restart them",
            one.address,
            theirs.founders.join(", ")
        ));
    }
    let processes: BTreeSet<&str> = founders().flat_map(|one| &one.answer).map(|one| one.process.as_str()).collect();
    match founders().next() {
        _ if processes.len() < founders().count() => {
            Step::Wait("two of join.founders lead to the same node".to_owned())
        }
        Some(first) if first.is(own) => Step::Create,
        Some(first) if asked.iter().any(|one| one.is(own)) => {
            Step::Wait(format!("{}, the first founder, has not created the cluster yet", first.address))
        }
        _ => unlisted(asked),
    }
}

fn unlisted(asked: &[Asked]) -> Step {
    let silent = asked.iter().filter_map(|one| Some(format!("; {}: {}", one.address, one.answer.as_ref().err()?)));
    let silent: String = silent.collect();
    Step::Wait(format!(
        "no address of join.founders or join.discover leads to this node; add its cluster port there, and restart it{silent}"
    ))
}

impl Asked {
    #[must_use]
    pub fn membership(&self) -> Option<&Membership> {
        match &self.answer {
            Ok(Answer { standing: Standing::Member(membership), .. }) => Some(membership),
            _ => None,
        }
    }

    fn is(&self, own: Own<'_>) -> bool {
        self.answer.as_ref().is_ok_and(|answer| answer.process == own.process)
    }

    /// Why no cluster may be created because of this address.
    fn is_not_empty(&self, own: Own<'_>) -> Option<String> {
        let node = if self.is(own) { "this node" } else { &self.address };
        match self.answer.as_ref().map(|answer| &answer.standing) {
            Ok(Standing::Empty) => None,
            Ok(Standing::Former) if self.is(own) && own.cluster_exists => Some("join.cluster_exists is set".to_owned()),
            Ok(Standing::Former) => Some(format!(
                "{node} was a member or has join.cluster_exists, so only an administrator creates a new cluster"
            )),
            Ok(Standing::Busy | Standing::Member(_)) => Some(format!("{node} is starting")),
            Err(cause) => Some(format!("{node}: {cause}")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What node `own` does. Each letter is the answer of the next address: empty, busy, former, silent, member, member
    /// without a quorum, member of another cluster. The first three are founders.
    fn step(own: usize, letters: &str, about_name: impl Fn(&mut Membership)) -> Step {
        let founders = ["a1", "a2", "a3"].map(str::to_owned).to_vec();
        let ask = |(number, letter): (usize, char)| {
            let cluster_id = if letter == 'o' { "other" } else { "ours" }.to_owned();
            let mut member = Membership { cluster_id, has_quorum: letter != 'q', ..Membership::default() };
            about_name(&mut member);
            let standing = match letter {
                'e' => Ok(Standing::Empty),
                'b' => Ok(Standing::Busy),
                'f' => Ok(Standing::Former),
                's' => Err("no answer".to_owned()),
                _ => Ok(Standing::Member(member)),
            };
            let source = if number <= 3 { Source::Founder } else { Source::Discover };
            let answer =
                standing.map(|standing| Answer { process: number.to_string(), founders: founders.clone(), standing });
            Asked { address: format!("a{number}"), source, answer }
        };
        let asked: Vec<Asked> = (1..).zip(letters.chars()).map(ask).collect();
        next_step(Own { name: "n", process: &own.to_string(), cluster_exists: false, needs_token: false }, &asked)
    }

    #[track_caller]
    fn waits(step: &Step, reason: &str) {
        assert!(matches!(step, Step::Wait(text) if text.contains(reason)), "{step:?}");
    }

    #[test]
    fn only_the_first_of_all_empty_nodes_creates() {
        let letters = ['e', 'b', 'f', 's', 'm', 'q', 'o'];
        for number in 0..letters.len().pow(4) {
            let answers: String = (0..4).map(|place| letters[number / letters.len().pow(place) % 7]).collect();
            for own in 1..=5 {
                let creates = step(own, &answers, |_| ()) == Step::Create;
                assert_eq!(creates, own == 1 && answers == "eeee", "{own} {answers}");
            }
        }
    }

    #[test]
    fn a_node_that_waits_names_the_cause() {
        for (own, letters, reason) in [
            (1, "ees", "a3: no answer"),
            (1, "eees", "a4: no answer"),
            (1, "fee", "this node was a member"),
            (2, "eee", "a1, the first founder"),
            (1, "eeq", "the cluster of a3 has no quorum"),
            (1, "emo", "a2 and a3 are members of two different clusters"),
            (4, "mmm", "no address of join.founders or join.discover leads to this node"),
        ] {
            waits(&step(own, letters, |_| ()), reason);
        }
        waits(&step(3, "mme", |member| member.is_removed = true), "posthousectl node allow n");
    }

    #[test]
    fn a_name_is_replaced_only_at_its_own_address() {
        let at = |address: &'static str| move |member: &mut Membership| member.known_at = Some(address.to_owned());
        let join = |replaces| Step::Join { through: "a2".to_owned(), replaces };
        assert_eq!(step(4, "qmse", |_| ()), join(false));
        assert_eq!(step(4, "qmsf", at("a4")), join(true));
        waits(&step(4, "qmse", at("a3")), "may only be cut off");
        waits(&step(4, "qmse", at("a1")), "another machine answers at a1");
    }

    #[test]
    fn only_its_own_cluster_drops_a_member() {
        let drops = |cluster_id: &str, generation, is_id_removed| {
            let theirs =
                Membership { cluster_id: cluster_id.to_owned(), generation, is_id_removed, ..Default::default() };
            theirs.has_dropped("ours", 1, 0)
        };
        let other_rebuild = Membership {
            cluster_id: "ours".to_owned(),
            generation: 1,
            lineage: 7,
            is_id_removed: true,
            ..Default::default()
        };
        assert!(!other_rebuild.has_dropped("ours", 1, 8));
        assert!(drops("ours", 1, true) && drops("ours", 2, false));
        assert!(!drops("ours", 1, false) && !drops("ours", 0, true) && !drops("other", 2, true));
    }

    /// What the first of two empty founders does, if the second has this process and these founders.
    fn beside(process: &str, founders: [&str; 2]) -> Step {
        let asked = [("a", "1", ["a", "b"]), ("b", process, founders)].map(|(address, process, founders)| {
            let (process, founders) = (process.to_owned(), founders.map(str::to_owned).to_vec());
            let answer = Ok(Answer { process, founders, standing: Standing::Empty });
            Asked { address: address.to_owned(), source: Source::Founder, answer }
        });
        next_step(Own { name: "n", process: "1", cluster_exists: false, needs_token: false }, &asked)
    }

    #[test]
    fn a_cluster_that_exists_is_not_created_again() {
        let answer = Ok(Answer { process: "1".to_owned(), founders: vec!["a".to_owned()], standing: Standing::Empty });
        let asked = [Asked { address: "a".to_owned(), source: Source::Founder, answer }];
        let step =
            |cluster_exists| next_step(Own { name: "n", process: "1", cluster_exists, needs_token: false }, &asked);
        assert_eq!(step(false), Step::Create);
        waits(&step(true), "mount the data directories");
    }

    #[test]
    fn founders_are_different_nodes_with_one_list() {
        assert_eq!(beside("2", ["a", "b"]), Step::Create);
        waits(&beside("1", ["a", "b"]), "lead to the same node");
        waits(&beside("2", ["b", "a"]), "b has the founders b, a");
    }
}
