//! The test of a route that is not saved: how far it came, and which step to repeat.

use maud::{Html, html};
use posthouse_client::words::Tone;
use posthouse_policy::advice::Warning;
use posthouse_proto::rpc;
use posthouse_proto::v1;
use posthouse_proto::words::TestStage;

use super::wanted::chosen;
use crate::failure::Failure;
use crate::pages::sending::routes::test_recipient;
use crate::ui::next_hop::stages;
use crate::ui::parts::{answer, answered, check, class, gap, mark, shape};
use crate::ui::text::{sentence, text};
use crate::visit::Visit;

pub(super) struct Trial {
    route: v1::Route,
    pub(super) reply: v1::TestReply,
}

impl Trial {
    pub(super) async fn run(visit: &Visit, put: &v1::PutRouteRequest) -> Result<Self, Failure> {
        let mut route = put.route.clone().unwrap_or_default();
        let domain = if route.mx() { visit.params.owned("try") } else { test_recipient(visit, &route.address_spaces) };
        let request = v1::TestChangeRequest { route: Some(put.clone()), domain, ..Default::default() };
        let reply = visit.send(rpc::TestChange, &request).await?;
        // The node may have found another host in the DNS.
        let found = reply.results.iter().map(|result| result.server.clone()).find(|server| !server.is_empty());
        route.smart_hosts = Some(v1::StringList { values: Vec::from_iter(found) });
        Ok(Self { route, reply })
    }

    pub(super) fn failure(&self) -> Option<&v1::TestResult> {
        self.reply.results.iter().find(|result| !result.ok)
    }

    /// The number of the step in the guide that a failure points to.
    pub(super) fn step_to_repeat(&self, visit: &Visit) -> Option<usize> {
        match (chosen(visit).1, self.failure()?.failed_at()) {
            ("", TestStage::Login) | (_, TestStage::Token) => Some(2),
            (_, TestStage::Login) => Some(3),
            (_, TestStage::Recipient | TestStage::Ehlo) => None,
            ("" | "connector", _) => Some(1),
            _ => None,
        }
    }

    pub(super) fn verdict(&self, visit: &Visit) -> Html {
        let Some(v1::TestResult { node, failed_at, .. }) = self.failure() else {
            if !self.reply.unreachable.is_empty() {
                return gap(&self.reply.unreachable, "The test passed on the other nodes.");
            }
            let passed = format!("{} passed the test.", answered(visit, &[]));
            return answer(Tone::Good, &passed, "Only a test message shows whether the next hop takes your mail.");
        };
        let what = match TestStage::of(failed_at) {
            TestStage::Token => format!("{node} got no access token."),
            TestStage::Login => format!("{node} could not log in as {}.", self.route.auth_user()),
            TestStage::Tls => format!("TLS from {node} failed."),
            TestStage::Recipient | TestStage::Ehlo => format!("The next hop refuses the mail of {node}."),
            _ => format!("{node} could not use the next hop."),
        };
        let next = match (self.step_to_repeat(visit), chosen(visit).0) {
            (Some(3), "microsoft") => {
                "The client ID and the secret are right. Repeat step 3; Microsoft may then need two hours.".to_owned()
            }
            (None, _) if failed_at == "recipient" => "Check the recipient, and that the nodes may relay.".to_owned(),
            (None, _) if failed_at == "ehlo" => {
                "Set fqdn in each node file to a full host name in your domain.".to_owned()
            }
            (Some(1), "other") if failed_at == "tls" => {
                "Check step 1. If your own CA has signed the server’s certificate, enter that CA there.".to_owned()
            }
            (Some(2), "google") => "Check steps 2 and 3.".to_owned(),
            (Some(step), _) => format!("Check step {step}."),
            (None, _) => "Check the firewall between the nodes and the provider.".to_owned(),
        };
        answer(Tone::Bad, &what, &next)
    }

    /// Lines for the review. Nodes with the same result share a line.
    pub(super) fn checks(&self) -> Html {
        html! { @for same in self.reply.results.chunk_by(|one, other| one.detail == other.detail) {
            @let nodes = same.iter().map(|result| result.node.as_str()).collect::<Vec<_>>().join(", ");
            (check(if same[0].ok { Tone::Good } else { Tone::Bad }, &format!("From {nodes}: {}", same[0].detail)))
        } }
    }

    /// The stages that every node has passed, and the failures.
    pub(super) fn timeline(&self) -> Html {
        let (stages, failures) = (stages(&self.route), self.reply.results.iter().filter(|result| !result.ok));
        let place = |result: &v1::TestResult| {
            stages.iter().position(|stage| stage.title.eq_ignore_ascii_case(&result.failed_at))
        };
        let passed = failures
            .clone()
            .filter(|result| !matches!(result.failed_at(), TestStage::Recipient | TestStage::Ehlo))
            .map(|result| place(result).unwrap_or(0))
            .min()
            .unwrap_or(stages.len());
        let line = |tone, title: &str, detail: Html| html! { li class=(class(tone)) { (mark(Some(tone), shape(tone))) div { strong { (text(title)) } p { (detail) } } } };
        let failures: Vec<_> = failures.collect();
        html! {
            ol.timeline.short {
                @for stage in stages.iter().take(passed) { (line(Tone::Good, stage.title, text(&stage.passed))) }
                @for same in failures.chunk_by(|one, other| one.detail == other.detail) {
                    @let nodes = same.iter().map(|result| result.node.as_str()).collect::<Vec<_>>().join(", ");
                    @let stage = place(same[0]).map_or("The test", |place| stages[place].title);
                    (line(Tone::Bad, &format!("{stage} failed on {nodes}"), html! { samp { (text(&same[0].detail)) } }))
                }
            }
            @if !self.reply.warnings.is_empty() { ul.checks { @for warning in &self.reply.warnings {
                (check(Tone::Warning, &sentence(&Warning::of_sentence(warning).text())))
            } } }
        }
    }
}
