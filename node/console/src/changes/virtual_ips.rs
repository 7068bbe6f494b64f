//! Adds and removes virtual IPs.

use posthouse_client::words::Tone;
use posthouse_proto::rpc;
use posthouse_proto::v1;

use super::call::Call;
use super::plan::{Form, Plan, Undo};
use crate::failure::Failure;
use crate::params::url;
use crate::ui::command::Command;
use crate::ui::forms::Field;
use crate::ui::parts::check;
use crate::visit::Visit;

pub(super) async fn form(visit: &Visit) -> Result<Form, Failure> {
    let lead = "The other virtual IPs keep answering. An address that another machine still has is refused.".to_owned();
    let field = Field::new("address", "Address", "A free address in a network of the machines, such as 10.20.0.40.");
    Ok(Form { lead, ..Form::new("Add a virtual IP", field.needed().show(visit)) })
}

pub(super) async fn add(visit: &Visit) -> Result<Plan, Failure> {
    let address = visit.params.needed("address")?;
    let command = Command::new("vip add").argument(&address);
    let (title, done) = (format!("Take {address}"), format!("{address} is a virtual IP"));
    let undo = Undo::Opposite(url("/change/remove-virtual-ip", &[("address", &address)]));
    let add = vec![v1::ServedAddress { address, router_id: 0 }];
    let call = Call::write(rpc::ChangeVirtualIps, v1::ChangeVirtualIpsRequest { add, ..Default::default() });
    Ok(Plan { undo, connects: true, ..Plan::new(title, done, command, call, "/nodes") })
}

pub(super) async fn remove(visit: &Visit) -> Result<Plan, Failure> {
    let address = visit.params.needed("address")?;
    let command = Command::new("vip remove").argument(&address);
    let (title, done) = (format!("Give up {address}"), format!("{address} is no virtual IP any more"));
    let undo = Undo::Opposite(url("/change/add-virtual-ip", &[("address", &address)]));
    let checks = check(Tone::Warning, "Devices and browsers that use this address no longer reach the cluster.");
    let request = v1::ChangeVirtualIpsRequest { remove: vec![address], ..Default::default() };
    Ok(Plan { undo, checks, ..Plan::new(title, done, command, Call::write(rpc::ChangeVirtualIps, request), "/nodes") })
}
