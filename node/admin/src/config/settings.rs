//! The settings of the cluster in the Admin API: checks that not every node could make alike, and their secrets.

use posthouse_client::{advice, parse};
use posthouse_policy::advice::{Warning, WarningKind, command};
use posthouse_policy::state::{Change, ClusterState};
use posthouse_proto::v1;
use posthouse_runtime::clock::now_ms;
use tonic::Status;

use super::oidc_settings;
use crate::context::Context;
use crate::convert;
use crate::rights::Actor;
use crate::write::write;

/// Changes all settings of the request, or none.
pub(crate) async fn set(
    context: &Context,
    actor: &Actor,
    request: v1::SetSettingsRequest,
    mut warnings: Vec<Warning>,
) -> Result<v1::WriteReply, Status> {
    let (v1::SetSettingsRequest { mut values, options, proxy_password, oidc_secret }, view) =
        (request, actor.view(context));
    convert::check_settings(&view, &values)?;
    // `apply` reads only the forms that every version knows.
    for text in values.iter_mut().filter(|one| one.key == "dhcp_ranges").filter_map(|one| one.value.as_mut()) {
        let (ranges, remarks) = convert::ranges(&parse::words(std::slice::from_ref(text)))?;
        *text = ranges.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
        warnings.extend(remarks);
    }
    warnings.extend(super::https_proxy::complete(
        context,
        &view.state.settings,
        &mut values,
        proxy_password.as_deref(),
    )?);
    warnings.extend(oidc_settings::complete(context, &view.state.settings, &mut values, oidc_secret.as_deref())?);
    let values = values.into_iter().map(|one| (one.key, one.value)).collect();
    let mut reply = write(context, actor, options, Change::SetSettings { values }, warnings).await?;

    let notices = access_without_role(&view.state, &actor.view(context).state);
    let all = advice::of_change(&reply).into_iter().chain(notices.iter().map(advice::warning_out));
    advice::set(&mut reply, all);
    Ok(reply)
}

/// Names the access of the people whose roles a change of the OpenID settings has withdrawn. It stays, because their next
/// sign-in may give the role back.
fn access_without_role(before: &ClusterState, after: &ClusterState) -> Vec<Warning> {
    let had_role = |name: &String| before.administrators.get(name).is_some_and(|old| !old.value.has_lost_role);
    let people = after.administrators.values().map(|found| &found.value);

    let mut notices = Vec::new();
    for person in people.filter(|person| person.has_lost_role && had_role(&person.name)) {
        let derived = after.derived_access(&person.name, now_ms());
        if derived.is_empty() {
            continue;
        }
        let names: Vec<String> = derived.iter().map(ToString::to_string).collect();
        let summary = format!("what {} has made keeps working until a sign-in is refused", person.name);
        let warning = Warning::new(WarningKind::AccessStays, summary).about("user", &person.name);
        let disable = command!("posthousectl user disable", person.name);
        notices.push(warning.because(names.join(", ")).remedy("to end it now", disable));
    }
    notices
}
