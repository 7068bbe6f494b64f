//! "We do not need this", the only thing that the setup stores.

use posthouse_proto::rpc;
use posthouse_proto::v1;

use super::call::Call;
use super::plan::Plan;
use crate::failure::Failure;
use crate::pages::setup::title;
use crate::ui::command::Command;
use crate::visit::Visit;

const SETTING: &str = "setup_declined";

/// Declines the step `name`, or with `verb=resume` takes that back.
pub(super) async fn decline(visit: &Visit) -> Result<Plan, Failure> {
    let (name, declines) = (visit.params.needed("name")?, visit.params.text("verb") != "resume");
    let settings = visit.ask(rpc::ListSettings, &v1::ListRequest::default()).await?.settings;
    let present = settings.iter().filter(|one| one.key == SETTING).flat_map(|one| one.value.split(','));
    let others = present.filter(|step| !step.is_empty() && *step != name);
    let value = others.chain(declines.then_some(name.as_str())).collect::<Vec<_>>().join(",");
    let command = Command::new("settings set").argument(&format!("{SETTING}={value}"));
    let values = vec![v1::SettingValue { key: SETTING.to_owned(), value: Some(value) }];
    let (step, [verb, done]) =
        (title(&name), if declines { ["Leave out", "left out"] } else { ["Take up", "needed again"] });
    let call = Call::write(rpc::SetSettings, v1::SetSettingsRequest { values, ..Default::default() });
    Ok(Plan::new(format!("{verb} the step “{step}”"), format!("The step “{step}” is {done}"), command, call, "/setup"))
}
