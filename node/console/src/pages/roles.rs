//! Every address of the console with the role that it needs, from the table of the router.

use maud::html;

use crate::failure::Failure;
use crate::sitemap::Address;
use crate::ui::parts::Table;
use crate::visit::{Page, Role, Visit};

pub(crate) async fn page(visit: &Visit) -> Result<Page, Failure> {
    let mut all: Vec<&Address> = visit.addresses.iter().collect();
    all.sort_by_key(|route| route.role);
    let row = |route: &&Address| {
        html! {
            th scope="row" { (route.title) }
            td { (route.role.map_or("anyone", Role::as_str)) }
            td { code { (route.methods.join(",")) " " (route.path) } }
        }
    };
    let content = html! {
        h1 { "What each role may do" }
        p.muted { "You have the role " (visit.visitor.role) ". The roles are viewer, helpdesk, operator and admin, and each includes the roles before it." }
        (Table::new("Pages and changes", &["What", "Lowest role", "Address"], all.iter().map(row)))
    };
    Ok(Page::new("What each role may do", content))
}
