//! A node with `[join]` creates or joins its cluster by itself. `posthouse_policy::formation` decides; this file asks,
//! acts, and answers on the cluster port while the node is no member.

use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use futures_util::future::join_all;
use posthouse_admin::{Phase, failure, is_secret_of_setup};
use posthouse_core::pki::Identity;
use posthouse_core::raft::Removal;
use posthouse_core::records::journal::MemberStart;
use posthouse_core::rpc::serve_tls;
use posthouse_core::tls;
use posthouse_policy::advice::command;
use posthouse_policy::formation::{Answer, Asked, Membership, Own, Source, Standing, Step, next_step};
use posthouse_policy::state::MachineKind;
use posthouse_proto::problem::Exit;
use posthouse_proto::v1::{self, formation_server::FormationServer};
use posthouse_proto::words::LocalState;
use posthouse_runtime::join_section::JoinSection;
use posthouse_runtime::shutdown::run_blocking;
use posthouse_runtime::system::TcpListener;
use tokio::sync::watch;
use tonic::Status;
use tonic::transport::Server;

use super::Node;
use crate::app::ask::{ASK_INTERVAL, Asker, REFUSED_PAUSE, WaitLog, addresses_of, in_words};
use crate::app::{AppError, bootstrap, leave};

/// How long open questions may delay the start of the member.
const ANSWERS_TIMEOUT: Duration = Duration::from_secs(1);

/// Why a round has not made this node a member.
enum Setback {
    Waits(String),
    Refused(String),
    /// Parts of a member may run, so only a new process can try again.
    Fatal(AppError),
}

impl Node {
    /// Runs as long as the node, because a member that is removed may be allowed again. Returns why the process must end.
    pub(super) async fn keep_joined(&self) -> AppError {
        // A clone is not the machine that the cluster means.
        let is_clone = self.refused.get().is_some_and(|refused| refused.state == LocalState::Clone);
        let Some(join) = self.config.join.as_ref().filter(|_| !is_clone) else { return std::future::pending().await };
        let mut log = WaitLog::default();
        loop {
            let round = if self.formation.phase() == Phase::Member {
                self.ask_whether_removed(join).await;
                self.has_asked.store(true, Ordering::SeqCst);
                Ok(())
            } else {
                self.try_to_join(join).await
            };
            let (reason, pause) = match round {
                Ok(()) => (None, ASK_INTERVAL),
                Err(Setback::Waits(reason)) => (Some(reason), ASK_INTERVAL),
                Err(Setback::Refused(reason)) => (Some(reason), REFUSED_PAUSE),
                Err(Setback::Fatal(error)) => return error,
            };
            reason.iter().for_each(|reason| log.note(reason));
            self.facts.lock().unwrap_or_else(PoisonError::into_inner).waits_to_join = reason;
            tokio::time::sleep(pause).await;
        }
    }

    /// A member without a quorum may have a disk that was replaced. The cluster may have other members and another CA by
    /// now, so that only the addresses and the secret of `[join]` still reach it.
    async fn ask_whether_removed(&self, join: &JoinSection) {
        let Some(context) = self.slot.get().filter(|context| !context.raft.status().has_quorum_recently) else {
            return;
        };
        let Ok(asker) = Asker::new(join, MachineKind::Node, &context.node_name).await else { return };
        let asked = survey(&asker.for_member(context.node_id), join).await;
        let Some(facts) = context.view().state.facts.clone() else { return };
        let mut members = asked.iter().filter_map(Asked::membership);
        if let Some(member) = members.find(|member| member.has_dropped(&facts.id, facts.generation, facts.lineage)) {
            let removal = Removal { generation: member.generation, is_replaced: member.known_at.is_some() };
            context.raft.report_removal(removal).await;
        }
    }

    async fn try_to_join(&self, join: &JoinSection) -> Result<(), Setback> {
        let phase = {
            let _one_at_a_time = self.lifecycle.lock().await;
            self.open_for_questions().await?
        };
        if phase == Phase::Member {
            return Ok(());
        }
        // Under another name, a removed node would get back in, and a member would leave a dead voter behind.
        let refused = self.refused.get().map(|refused| &refused.identity.name);
        let former = self.slot.get().map(|context| &context.node_name).or(refused);
        if let Some(former) = former.filter(|former| **former != self.config.node.name) {
            let fix = "to join under the name in its file: sudo posthousectl node leave";
            return Err(Setback::Waits(format!("this node was {former} in the cluster; {fix}")));
        }
        let secret_file = join.secret_file.clone();
        let own = Own {
            name: &self.config.node.name,
            process: self.formation.process(),
            cluster_exists: join.cluster_exists,
            needs_token: run_blocking(move || is_secret_of_setup(&secret_file)).await,
        };
        let asker = Asker::new(join, MachineKind::Node, own.name).await.map_err(Setback::Waits)?;
        let asked = survey(&asker, join).await;
        let step = next_step(own, &asked);
        // Answers come at different times. If the same processes are empty twice, all were empty at one moment.
        if step == Step::Create && survey(&asker, join).await != asked {
            return Err(Setback::Waits("the answers of the other nodes have changed".to_owned()));
        }
        let _one_at_a_time = self.lifecycle.lock().await;
        // An administrator may have acted meanwhile.
        if self.formation.phase() != phase {
            return Ok(());
        }
        match step {
            Step::Wait(reason) => return Err(Setback::Waits(reason)),
            Step::Create => {
                tracing::info!(cluster = join.cluster, "all nodes are empty: this node creates the cluster");
                bootstrap::found(self).await.map_err(|status| fatal(&status))?;
            }
            Step::Join { .. } if self.running.get().is_some() || self.refused.get().is_some() => {
                tracing::info!("this node leaves its former membership and joins again; its queue is kept");
                self.is_leaving.store(true, Ordering::Relaxed);
                self.scope.end();
                return Ok(());
            }
            Step::Join { through, replaces } => {
                // It may be admitted from now on, and is not empty then.
                self.formation.set_phase(Phase::Busy);
                let replaces = if replaces { own.name.to_owned() } else { String::new() };
                let request = bootstrap::join_request(self, self.config.advertise(), replaces).await;
                let joined = asker.join(&through, request).await.map_err(Setback::Refused)?;
                let identity = bootstrap::keep_identity(self, &joined).await;
                let identity = identity.map_err(|status| Setback::Refused(in_words(&status)))?;
                self.start_member(identity, None, MemberStart::New).await.map_err(Setback::Fatal)?;
            }
        }
        self.open_for_questions().await.map(drop)
    }

    /// Refuses `cluster init` where the other nodes would not join its cluster, or may have one already.
    pub(super) async fn must_be_first(&self, cluster: &str) -> Result<(), Status> {
        let Some(join) = &self.config.join else { return Ok(()) };
        let refuse = |cause: String, fix: &str| {
            failure(Exit::Conflict, "PH-JOIN-012", "this node has [join], and creates no cluster now", cause, fix)
        };
        if !cluster.is_empty() && cluster != join.cluster {
            let fix = command!("posthousectl cluster init --name", join.cluster).to_string();
            return Err(refuse(format!("the other nodes look for cluster \"{}\"", join.cluster), &fix));
        }
        // Just after its start, this node would not answer its own question. If it cannot, the survey reports that.
        let _ = self.open_for_questions().await;
        let asker = Asker::new(join, MachineKind::Node, &self.config.node.name).await;
        let asker = asker.map_err(|cause| refuse(cause, "sudo posthouse check-config"))?;
        let cause = survey(&asker, join).await.into_iter().find_map(|Asked { address, answer, .. }| {
            match answer.map(|answer| answer.standing) {
                Ok(Standing::Empty | Standing::Former) => None,
                Ok(Standing::Busy | Standing::Member(_)) => Some(format!("{address} is a member, or is starting")),
                Err(cause) => Some(format!("{address} may be a member: {cause}")),
            }
        });
        let fix = "see what this node waits for: sudo posthousectl status. If a machine is gone for good, delete it from [join]";
        cause.map_or(Ok(()), |cause| Err(refuse(cause, fix)))
    }

    /// Finds the phase of this node, and serves the cluster port unless a member does. Needs the lock `lifecycle`.
    async fn open_for_questions(&self) -> Result<Phase, Setback> {
        let dir = self.config.node.data_dir.clone();
        let runs = self.running.get().is_some();
        // So the key also stops a first founder that lacks it.
        let cluster_exists = self.config.join.as_ref().is_some_and(|join| join.cluster_exists);
        let (has_identity, was_member) = run_blocking(move || {
            let has_identity = Identity::exists(&dir);
            if has_identity && runs {
                leave::note_membership(&dir);
            }
            (has_identity, leave::was_member(&dir))
        })
        .await;
        self.formation.set_phase(match (self.running.get(), self.refused.get()) {
            (Some(_), _) if has_identity => Phase::Member,
            (None, Some(_)) => Phase::Former,
            (None, None) if !has_identity && (was_member || cluster_exists) => Phase::Former,
            (None, None) if !has_identity => Phase::Empty,
            _ => return Err(Setback::Fatal(AppError::Join("the member has not started completely".to_owned()))),
        });
        if self.running.get().is_none() && self.waiting.lock().unwrap_or_else(PoisonError::into_inner).is_none() {
            self.listen_for_questions().await.map_err(Setback::Fatal)?;
        }
        Ok(self.formation.phase())
    }

    async fn listen_for_questions(&self) -> Result<(), AppError> {
        let address = self.config.cluster.listen;
        let failed = |source| AppError::Bind { what: "cluster port", address: address.to_string(), source };
        let listener = TcpListener::bind(address).await.map_err(failed)?;
        let router = Server::builder().add_service(FormationServer::new(self.formation.clone()));
        let (tls, scope) = (watch::channel(tls::waiting_server_config()?).1, self.scope.child());
        serve_tls(listener, tls, String::new(), Arc::default(), router, self.has_many_clients(), &scope);
        *self.waiting.lock().unwrap_or_else(PoisonError::into_inner) = Some(scope);
        Ok(())
    }

    /// Frees the cluster port for a member.
    pub(super) async fn stop_waiting(&self) {
        self.formation.set_phase(Phase::Busy);
        let waiting = self.waiting.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(scope) = waiting {
            scope.end();
            scope.join(ANSWERS_TIMEOUT).await;
        }
    }
}

/// Asks all addresses of `[join]`, and the address at which the cluster has this node's name.
async fn survey(asker: &Asker<'_>, join: &JoinSection) -> Vec<Asked> {
    let ask = async |address: String, source| Asked { answer: asker.ask(&address).await.map(answer), address, source };
    let founders = join_all(join.founders.iter().map(|address| ask(address.clone(), Source::Founder)));
    let further = join_all(asker.further.iter().map(|name| async {
        match addresses_of(name).await {
            Ok(addresses) => join_all(addresses.into_iter().map(|address| ask(address, Source::Discover))).await,
            Err(cause) => vec![Asked { address: name.clone(), source: Source::Discover, answer: Err(cause) }],
        }
    }));
    let (mut asked, further) = tokio::join!(founders, further);
    asked.extend(further.into_iter().flatten());
    let member = asked.iter().filter_map(Asked::membership).find(|member| member.has_quorum);
    let recorded = member.and_then(|member| member.known_at.clone());
    if let Some(address) = recorded.filter(|address| asked.iter().all(|one| one.address != *address)) {
        asked.push(ask(address, Source::Record).await);
    }
    asked
}

fn answer(reply: v1::AskReply) -> Answer {
    let v1::AskReply { process, founders, standing, cluster_id, has_quorum, known_at, is_removed, .. } = reply;
    let v1::AskReply { is_id_removed, generation, lineage, .. } = reply;
    let known_at = Some(known_at).filter(|address| !address.is_empty());
    let standing = match standing.as_str() {
        "empty" => Standing::Empty,
        "former" => Standing::Former,
        "member" => Standing::Member(Membership {
            cluster_id,
            has_quorum,
            known_at,
            is_removed,
            is_id_removed,
            generation,
            lineage,
        }),
        _ => Standing::Busy,
    };
    Answer { process, founders, standing }
}

fn fatal(status: &Status) -> Setback {
    Setback::Fatal(AppError::Join(in_words(status)))
}
