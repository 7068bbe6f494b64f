//! Taking over the configuration of Exchange, Postfix or IIS from its uploaded export, as one change.

mod review;

use std::collections::BTreeSet;

use maud::html;
use posthouse_import::configuration::cluster::{Cluster, objects_of};
use posthouse_import::configuration::field;
use posthouse_import::configuration::kinds::{Kind, Listed, Objects};
use posthouse_import::configuration::plan::{self as planner, Options, Planned};
use posthouse_import::configuration::secrets::NoSecrets;
use posthouse_import::exports::Product;
use posthouse_import::upload::{self, UploadedExport};
use posthouse_policy::address::MapKind;
use posthouse_policy::state::HISTORY_OBJECTS_PER_CHANGE_MAX;
use posthouse_proto::rpc;
use posthouse_proto::v1::{self, ListRequest, WriteOptions};
use posthouse_runtime::shutdown::run_blocking;

use self::review::{LeftOut, Review};
use super::call::Call;
use super::plan::{Form, Plan, Sequel, Undo, uploads, write_options};
use crate::failure::Failure;
use crate::params::url;
use crate::ui::command::Command;
use crate::ui::forms::from_setup;
use crate::ui::uploads::{PRODUCTS, export_fields};
use crate::visit::Visit;

const DIRECTORY: &str = "relay.d";

pub(super) async fn form(visit: &Visit) -> Result<Form, Failure> {
    let chosen = visit.params.or("product", PRODUCTS[0].0);
    let address = |product| url(&visit.path, &[("product", product), ("from", visit.params.text("from"))]);
    let fields = html! {
        form.card.detail.narrow method="post" action=(visit.path) enctype="multipart/form-data" { div {
            div.row { div.segments {
                @for (product, label) in PRODUCTS { a href=(address(product)) aria-current=[(product == chosen).then_some("true")] { (label) } }
            } }
            (export_fields(chosen))
            (from_setup(visit))
        } }
    };
    let lead = "Upload its export. You see what would change first.".to_owned();
    Ok(Form { is_whole: true, lead, ..Form::new("Import from another server", fields) })
}

pub(super) async fn plan(visit: &Visit) -> Result<Plan, Failure> {
    let prefer = visit.params.text("prefer").split_terminator(',').map(str::to_owned).collect();
    let export = upload::export(&uploads(visit)?, prefer).await?;
    let (listed, write) = (listed(visit, &export).await?, WriteOptions { if_revision: None, ..write_options(visit)? });
    run_blocking(move || compare(export, listed, write)).await
}

fn compare(mut export: UploadedExport, listed: Listed, write: WriteOptions) -> Result<Plan, Failure> {
    let (mut objects, cluster) = (export.take_objects(), Cluster { objects: objects_of(listed), ..Cluster::default() });
    let left_out = leave_out_routes(&mut objects, &cluster.objects);
    let planned =
        planner::plan(&objects, &BTreeSet::new(), &cluster, &Options { prune: false, write }, &mut NoSecrets)?;
    let basis = format!("{:?}", planned.objects);
    let review = Review { export: &export, objects: &objects, planned: &planned.objects, left_out };
    let (product, words) = (
        export.summary.product.name(),
        match export.summary.product {
            Product::Exchange => "import exchange",
            Product::Postfix => "import postfix",
            Product::Iis => "import iis-smtp",
        },
    );
    let import = export.files.iter().fold(Command::new(words), |all, file| all.argument(&file.to_string_lossy()));
    let apply = Command::new("apply").option("file", DIRECTORY).switch("atomic", true);
    let call = Call::Atomic(planned.steps.into_iter().map(|step| step.change).collect());
    let (title, done) = (format!("Import from {product}"), format!("The export of {product} is imported"));
    // The history counts each range and rule as an object.
    let parts =
        |one: &Planned| one.differences.iter().filter(|part| part.range.is_some() || one.id.0.map().is_some()).count();
    let is_large = planned.objects.iter().map(|one| 1 + parts(one)).sum::<usize>() > HISTORY_OBJECTS_PER_CHANGE_MAX;
    Ok(Plan {
        undo: if is_large { Undo::Impossible("This is too large to be undone.") } else { Undo::History },
        verdict: Some(review.verdict()),
        details: review.details(),
        basis,
        sequel: Sequel::Remainder(review.remainder()),
        first_command: Some(import.option("prefer", &export.prefer.join(",")).option("out", DIRECTORY)),
        ..Plan::new(title, done, apply, call, "/connectors")
    })
}

/// Removes the routes that need a password, and those that would replace a route of the cluster: the setup asks where
/// mail goes before it asks for the export.
fn leave_out_routes(objects: &mut Objects, cluster: &Objects) -> Vec<LeftOut> {
    let mut left_out = Vec::new();
    objects.retain(|(kind, name), route| {
        if *kind != Kind::Route {
            return true;
        }
        let rival = cluster.iter().find(|((kind, own_name), own)| {
            let is_equal = |key: &&str| field(&own.fields, key) == field(&route.fields, key);
            *kind == Kind::Route
                && (own_name == name || ["address_spaces", "senders", "connectors"].iter().all(is_equal))
        });
        let why = match rival {
            Some((_, own)) if own.fields == route.fields => return false,
            Some(((_, own_name), _)) => format!("the cluster keeps its route {own_name}"),
            None if field(&route.fields, "auth_user").is_some() => {
                "it needs a password. Until you add it under Routes, its mail takes a wider route, or waits".to_owned()
            }
            None => return true,
        };
        left_out.push(LeftOut { name: name.clone(), fields: route.fields.clone(), why });
        false
    });
    left_out
}

/// The objects of the cluster that the export may change.
async fn listed(visit: &Visit, export: &UploadedExport) -> Result<Listed, Failure> {
    let mut all = Listed {
        connectors: visit.connectors().await?,
        domains: visit.ask(rpc::ListDomains, &ListRequest::default()).await?.domains,
        routes: visit.ask(rpc::ListRoutes, &ListRequest::default()).await?.routes,
        ..Listed::default()
    };
    let imported: BTreeSet<&String> = export.summary.connectors.iter().map(|found| &found.name).collect();
    all.connectors.retain(|own| imported.contains(&own.name));
    for own in &all.connectors {
        let mut request = v1::ListAllowlistEntriesRequest { connector: own.name.clone(), ..Default::default() };
        loop {
            let page = visit.ask(rpc::ListAllowlistEntries, &request.clone()).await?;
            all.ranges.extend(page.entries);
            let Some(last) = all.ranges.last().filter(|_| page.more) else { break };
            (request.after_connector, request.after_range) = (last.connector.clone(), last.range.clone());
        }
    }
    if export.summary.aliases + export.summary.rewrites > 0 {
        (all.aliases, all.rewrites) = (rules(visit, MapKind::Alias).await?, rules(visit, MapKind::Rewrite).await?);
    }
    Ok(all)
}

async fn rules(visit: &Visit, kind: MapKind) -> Result<Vec<v1::AddressRule>, Failure> {
    let mut request = v1::ListAddressRulesRequest { kind: kind.as_str().to_owned(), ..Default::default() };
    let mut rules = Vec::new();
    loop {
        let page = visit.ask(rpc::ListAddressRules, &request.clone()).await?;
        rules.extend(page.rules);
        if page.next.is_empty() {
            return Ok(rules);
        }
        request.after = page.next;
    }
}
