//! A new next hop: Microsoft 365, Google, another smart host, or MX records. It is tested before it is saved. If a route
//! has the same mail already, that route is changed, because a second one would get no messages.

mod guides;
mod trial;
mod wanted;

use maud::{Html, html};
use posthouse_client::connector::values;
use posthouse_client::words::Tone;
use posthouse_proto::rpc;
use posthouse_proto::v1;

use self::guides::Guide;
use self::trial::Trial;
use self::wanted::{Wanted, chosen, in_use};
use super::call::Call;
use super::plan::{Form, Plan};
use crate::failure::Failure;
use crate::params::url;
use crate::ui::forms::{Field, from_setup, radio, ticks};
use crate::ui::next_hop::{PROVIDERS, destination};
use crate::ui::parts::{answer, check, problem};

use crate::ui::tested;
use crate::ui::text::sentence;
use crate::visit::Visit;

pub(super) const UNTESTABLE: &str = "PH-TEST-001";

pub(super) async fn form(visit: &Visit) -> Result<Form, Failure> {
    let (routes, domains, certificates, connectors) = tokio::try_join!(
        visit.ask(rpc::ListRoutes, &v1::ListRequest::default()),
        visit.ask(rpc::ListDomains, &v1::ListRequest::default()),
        visit.ask(rpc::ListCertificates, &v1::ListRequest::default()),
        visit.connectors(),
    )?;
    let ((provider, way), wanted) = (chosen(visit), Wanted::read(visit, &routes.routes));
    let command = wanted.as_ref().ok().map(|wanted| wanted.command.clone());
    let trial = match wanted {
        _ if !visit.is_post || visit.params.text("step") != "test" => None,
        Ok(wanted) => Some(Trial::run(visit, &wanted.request).await),
        Err(failure) => Some(Err(failure)),
    };
    let domains: Vec<&str> = domains.domains.iter().map(|domain| domain.name.as_str()).collect();
    let failed = trial.iter().flatten().find_map(|trial| trial.step_to_repeat(visit));
    let domain = domains.first().map_or("", |domain| domain.trim_start_matches("*."));
    let guide = Guide { visit, domain, certificates: &certificates.certificates, failed };
    let has_passed = trial.iter().flatten().any(|trial| trial.failure().is_none());
    let page = html! {
        nav.tabs aria-label="Provider" { @for [name, title, _] in PROVIDERS {
            a href=(url(&visit.path, &[("provider", name), ("from", visit.params.text("from"))])) aria-current=[(name == provider).then_some("true")] { (title) }
        } }
        form.stack.route method="post" action=(visit.path) {
            (guide.ways())
            // A link can fill these fields.
            @if !way.is_empty() && ["hosts", "token_url"].iter().any(|name| !visit.params.text(name).is_empty()) {
                (answer(Tone::Warning, "Mail and secret go to the servers under Other endpoints.", "Check that they are the provider’s."))
            }
            @if trial.is_some() { p.small.phone { a href="#test" { "See the result of the test" } } }
            div.beside {
                (guide.card())
                aside.stack aria-label="Test" {
                    section.card #test {
                        header { h2 { "Test" } span.muted.small { "It sends no message" } }
                        div.pad {
                            @match &trial {
                                Some(Ok(trial)) => div class={ "stack for-" (way) } { div.small { (trial.verdict(visit)) } (trial.timeline()) },
                                Some(Err(failure)) => div.small { (problem(failure)) },
                                None => p.muted.small { "Not tested yet. Every node connects, and nothing is saved." },
                            }
                            @if provider != "direct" { (recipient_field(visit)) }
                            div.row { button.primary[!has_passed] name="step" value="test" { "Test" @if trial.is_some() { " again" } } }
                        }
                    }
                    section.card {
                        header { h2 { "Use it for" } }
                        div.pad {
                            (mail(visit, &routes.routes, &domains, &connectors))
                            div.row {
                                button.primary[has_passed] name="step" value="review" { "Review…" }
                                a.small href=(if visit.params.text("from") == "setup" { "/setup" } else { "/routes" }) { "Cancel" }
                            }
                        }
                    }
                }
            }
            @if let Some(command) = command { div class={ "for-" (way) } { (command) } }
            input type="hidden" name="provider" value=(provider);
            input type="hidden" name="seen" value=(routes.revision);
            (from_setup(visit))
        }
    };
    let lead =
        "Devices send to Posthouse, and Posthouse logs in for them. Nothing changes before the review.".to_owned();
    Ok(Form { is_whole: true, lead, ..Form::new("Where should mail go?", page) })
}

/// The address with which the test of a smart host goes on to `RCPT`.
pub(super) fn recipient_field(visit: &Visit) -> Html {
    Field::new("try", "Recipient for the test", "it gets no message; empty: the postmaster of the route’s domain")
        .show(visit)
}

/// The choice of the mail that the route gets.
fn mail(visit: &Visit, routes: &[v1::Route], domains: &[&str], connectors: &[v1::Connector]) -> Html {
    let instead = in_use(routes, &["*".to_owned()], &[])
        .map(|route| format!("Instead of {}, in the route {}", destination(route), route.name));
    let usual = if visit.params.or("domains", "*") == "*" { "all" } else { "some" };
    let connectors: Vec<_> = connectors.iter().map(|one| (one.name.as_str(), one.name.clone())).collect();
    html! {
        @if chosen(visit).0 == "microsoft" { div.for-hve {
            (Field { value: &domains.join(", "), ..Field::new("hve.domains", "Mail to your own domains", "other mail stays on its route") }.show(visit))
        } }
        fieldset.not-hve {
            legend.unseen { "Use it for" }
            (radio(visit, ["use", "all", usual], "All mail", &instead.unwrap_or_default()))
            (radio(visit, ["use", "some", usual], "Some domains or connectors only", ""))
        }
        div.stack.not-hve.for-some {
            (Field::new("domains", "For recipients in", "domains, separated by commas; empty: all").show(visit))
            fieldset { legend { "Only from these connectors" } (ticks(visit, "connectors", &connectors, &[])) }
            (Field::new("name", "Name of the route", "empty: its first connector or domain").show(visit))
        }
    }
}

pub(super) async fn plan(visit: &Visit) -> Result<Plan, Failure> {
    let routes = visit.ask(rpc::ListRoutes, &v1::ListRequest::default()).await?.routes;
    let Wanted { request, command, replaced } = Wanted::read(visit, &routes)?;
    let untested = |why: &str| (answer(Tone::Warning, "The route is not tested.", why), Html::default());
    // The fields may have changed since Test.
    let mut test_warnings = Vec::new();
    let (verdict, results) = if visit.is_post && visit.params.text("step") == "review" {
        match Trial::run(visit, &request).await {
            Ok(trial) => {
                test_warnings.clone_from(&trial.reply.warnings);
                (review_verdict(visit, &trial), trial.checks())
            }
            Err(failure) if failure.problem.code == UNTESTABLE => untested(&sentence(&failure.problem.cause)),
            Err(failure) => return Err(failure),
        }
    } else {
        untested("Go back to the form to test it.")
    };
    let name = request.route.as_ref().map_or("", |route| &route.name);
    let checks = html! {
        @if let Some(new) = request.route.as_ref().filter(|_| request.create) {
            (check(Tone::Good, &format!("The route is for {}.", values(&new.address_spaces).join(", "))))
        }
        @if let Some(old) = &replaced {
            (check(Tone::Warning, &format!("The route {name} has this mail now, and sends it to {}. Its waiting messages follow the change.", destination(old))))
        }
        (results)
    };
    let [verb, done] = if replaced.is_some() { ["Change", "changed"] } else { ["Add", "added"] };
    let (title, done, connects) =
        (format!("{verb} route {name}"), format!("Route {name} is {done}"), !request.microsoft_domain.is_empty());
    Ok(Plan {
        checks,
        test_warnings,
        verdict: Some(verdict),
        connects,
        ..Plan::new(title, done, command, Call::write(rpc::PutRoute, request), "/routes")
    })
}

fn review_verdict(visit: &Visit, trial: &Trial) -> Html {
    match trial.failure() {
        Some(_) => answer(Tone::Bad, "The test failed.", tested::fate_of_mail(&trial.reply)),
        None => trial.verdict(visit),
    }
}
