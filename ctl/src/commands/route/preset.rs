//! `--preset` of `route add` and `route set`.

use clap::Args;
use clap::builder::PossibleValuesParser;
use posthouse_client::preset::Provider;
use posthouse_policy::route::{PRESETS, Preset};

/// A provider and what differs between its accounts.
#[derive(Debug, Args)]
pub(crate) struct PresetFlags {
    /// Smart host, TLS and limits of a provider; other options override them
    #[arg(long, value_name = "PROVIDER", value_parser = PossibleValuesParser::new(PRESETS.iter().map(|preset| preset.name)))]
    preset: Option<String>,
    /// With --preset microsoft365…: a domain of the tenant, or its ID
    #[arg(long, value_name = "DOMAIN", requires = "preset", default_value = "", hide_default_value = true)]
    tenant: String,
    /// With --preset amazon-ses: the region of the account
    #[arg(long, value_name = "REGION", requires = "preset", default_value = "", hide_default_value = true)]
    region: String,
}

impl From<PresetFlags> for Provider {
    fn from(PresetFlags { preset, tenant, region }: PresetFlags) -> Self {
        Self { preset: preset.as_deref().and_then(Preset::find), tenant, region }
    }
}
