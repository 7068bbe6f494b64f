//! The settings of the cluster in the Admin API: checks that not every node could make alike, and their secrets.

use posthouse_client::parse;
use posthouse_policy::advice::Warning;
use posthouse_policy::state::Change;
use posthouse_proto::v1;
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
    write(context, actor, options, Change::SetSettings { values }, warnings).await
}
