//! What is around every page: the navigation, the search field and who is signed in.

use maud::{DOCTYPE, Html, html};
use posthouse_client::time_zone;
use posthouse_client::words::{Tone, printable};

use super::assets::{self, ICON, ICONS, SCRIPT, STYLE};
use super::parts::{answer, icon, problem};
use super::text::{capital, cut, text};
use crate::failure::Failure;
use crate::progress::Progress;
use crate::response::{Response, response};
use crate::sitemap::{DAILY, GROUPS, Section};
use crate::visit::{Page, Visit};

pub(crate) fn failure_page(failure: &Failure, section: Option<Section>) -> Page {
    let (address, title) = section.unwrap_or(Section::Overview).entry();
    let content = html! { h1 { "That did not work" } (problem(failure)) p { a href=(address) { "Back to " (title) } } };
    Page { status: failure.status, ..Page::new(capital(&failure.problem.message), content) }
}

/// A page for a person who is signed in. `refused` is the number of refused devices.
pub(crate) fn framed(visit: &Visit, section: Option<Section>, refused: u64, setup: Progress, page: &Page) -> Response {
    let visitor = &visit.visitor;
    let body = html! {
        body data-source=[&page.source] data-address=[&page.address] {
            a.skip href="#main" { "Skip to the content" }
            nav.side aria-label="Pages" {
                (brand(&visitor.cluster))
                button.opener type="button" popovertarget="menu" { (icon("menu")) "Menu" }
                div.menu #menu popover {
                    (menu(visit, section, refused, setup))
                    div.foot {
                        "Answered by " (visitor.node) br; "Times in " (time_zone::name())
                        form method="post" action="/sign-out" { (text(&visitor.user)) " · " (visitor.role) " " button.link { "Sign out" } }
                    }
                }
            }
            header.top {
                search {
                    form action="/search" {
                        (icon("find"))
                        input #search name="q" aria-label="Search" placeholder="Device, address, subject, error or page" required;
                        kbd aria-hidden="true" { "/" }
                    }
                }
                @if page.source.is_some() { button.link.small #pause type="button" hidden { "Pause updates" } }
                span.muted.small { (text(&visitor.user)) " · " (visitor.role) }
                form method="post" action="/sign-out" { button { "Sign out" } }
            }
            main #main {
                div #stale hidden { (answer(Tone::Warning, "This page is out of date.", "The node does not answer, or your session has ended. Load the page again.")) }
                @if page.source.is_some() {
                    div #held-back hidden { (answer(Tone::Warning, "This page is out of date.", "It is not updated while you type, select text or have a command open.")) }
                }
                @if !visitor.has_leader {
                    (answer(Tone::Warning, &format!("{} reaches no leader.", visitor.node), "You can read, but what you see may be old. Changes and new sign-ins wait until most nodes are back."))
                }
                (page.content)
                p.unseen #said role="status" {}
            }
            (ICONS)
        }
    };
    document(page, &body)
}

/// A page for anyone.
pub(crate) fn alone(page: &Page) -> Response {
    document(page, &html! { body.alone { main.card { (brand("")) (page.content) } (ICONS) } })
}

fn document(page: &Page, body: &Html) -> Response {
    let whole = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { (cut(&page.title, 80)) " · Posthouse" }
                link rel="icon" href=(assets::address(ICON));
                link rel="stylesheet" href=(assets::address(STYLE));
                script type="module" src=(assets::address(SCRIPT)) {}
            }
            (body)
        }
    };
    // Here, so that no page can forget it.
    response(page.status, "text/html; charset=utf-8", printable(&whole.into_string()))
}

fn brand(cluster: &str) -> Html {
    html! { div.brand { (icon("logo")) span { strong { "Posthouse" } span { (text(cluster)) } } } }
}

/// The pages that the visitor's role includes.
fn menu(visit: &Visit, current: Option<Section>, refused: u64, setup: Progress) -> Html {
    let entry = |section: Section, symbol: Option<&str>| {
        let (address, title) = section.entry();
        html! {
            @if visit.role_for(address).is_some_and(|role| visit.has(role)) {
                li { a href=(address) aria-current=[(current == Some(section)).then_some("page")] {
                    @if let Some(symbol) = symbol { (icon(symbol)) }
                    (title)
                    @if section == Section::Setup && setup.is_open() { span.badge.todo { (setup.done) " of " (setup.needed) } }
                    @if section == Section::Devices && refused > 0 { span.badge.bad { (refused) span.unseen { " refused" } } }
                } }
            }
        }
    };
    html! {
        ul {
            @for (section, symbol) in DAILY {
                @if section != Section::Setup || setup.is_open() || current == Some(section) { (entry(section, Some(symbol))) }
            }
        }
        ul.sections { @for group in GROUPS { li {
            a href=(group.sections[0].entry().0) { (icon(group.icon)) span { (group.title) small { (group.summary) } } }
            ul { @for section in group.sections { (entry(section, None)) } }
        } } }
    }
}
