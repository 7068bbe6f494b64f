//! Settings of known providers, for `posthousectl route add --preset`. A route stores the values and not the preset, so
//! that a new version never changes a running route. All presets verify the provider's certificate.

/// The settings for one provider. Limits are those of one account, checked in December 2026.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Preset {
    pub name: &'static str,
    /// `host:port`. `TENANT`, `DOMAIN` and `REGION` are replaced, see [`Preset::fill`].
    pub smart_host: &'static str,
    /// How to get access tokens, if the provider offers OAuth2.
    pub oauth: Option<PresetOAuth>,
    /// The user name, where it is the same for all accounts; otherwise empty.
    pub auth_user: &'static str,
    pub login: PresetLogin,
    /// Concurrent connections of the whole cluster.
    pub max_connections: u32,
    /// Messages per minute of the whole cluster; 0: unlimited.
    pub rate_per_minute: u32,
    /// Messages per hour of the whole cluster; 0: unlimited.
    pub rate_per_hour: u32,
    /// Recipients in 24 hours; 0 if it depends on the contract.
    pub recipients_per_day: u32,
    /// Recipients of one message; 0: unlimited.
    pub max_recipients: u32,
}

/// The provider's token endpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PresetOAuth {
    pub token_url: &'static str,
    pub scope: &'static str,
}

/// How the provider identifies the sender.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PresetLogin {
    /// By login only.
    Required,
    /// By login, or by the cluster's public address or certificate.
    Optional,
    /// By certificate or public address only.
    None,
}
use PresetLogin::{None as NoLogin, Optional, Required};

/// A part of a preset that the administrator must name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PresetError {
    #[error("the preset needs the Microsoft 365 tenant: --tenant corp.example, or its ID")]
    Tenant,
    #[error("the preset needs the domain that Microsoft 365 has accepted: --tenant corp.example, not an ID")]
    Domain,
    #[error("only the MX record shows the host of a domain with a hyphen")]
    Hyphen,
    #[error("the preset needs the region of the account: --region eu-west-1")]
    Region,
}

const ENTRA: &str = "https://login.microsoftonline.com/TENANT/oauth2/v2.0/token";
const GOOGLE: PresetOAuth =
    PresetOAuth { token_url: "https://oauth2.googleapis.com/token", scope: "https://mail.google.com/" };

const fn preset(name: &'static str, smart_host: &'static str, login: PresetLogin, limits: [u32; 3]) -> Preset {
    let [max_connections, rate_per_minute, max_recipients] = limits;
    Preset {
        name,
        smart_host,
        oauth: None,
        auth_user: "",
        login,
        max_connections,
        rate_per_minute,
        rate_per_hour: 0,
        recipients_per_day: 0,
        max_recipients,
    }
}

/// All presets, by name.
pub const PRESETS: [Preset; 13] = [
    preset("amazon-ses", "email-smtp.REGION.amazonaws.com:465", Required, [10, 0, 50]),
    Preset { rate_per_hour: 100, ..preset("azure-communication", "smtp.azurecomm.net:587", Required, [2, 30, 50]) },
    preset("brevo", "smtp-relay.brevo.com:587", Required, [5, 0, 50]),
    Preset {
        oauth: Some(GOOGLE),
        recipients_per_day: 10_000,
        ..preset("gmail", "smtp.gmail.com:465", Required, [2, 0, 100])
    },
    preset("google-relay", "smtp-relay.gmail.com:587", Optional, [5, 0, 100]),
    preset("mailgun", "smtp.mailgun.org:587", Required, [5, 0, 1000]),
    preset("mailgun-eu", "smtp.eu.mailgun.org:587", Required, [5, 0, 1000]),
    Preset {
        oauth: Some(PresetOAuth { token_url: ENTRA, scope: "https://outlook.office365.com/.default" }),
        recipients_per_day: 10_000,
        ..preset("microsoft365", "smtp.office365.com:587", Required, [3, 30, 500])
    },
    preset("microsoft365-connector", "DOMAIN.mail.protection.outlook.com:25", NoLogin, [5, 0, 100]),
    Preset {
        oauth: Some(PresetOAuth { token_url: ENTRA, scope: "https://outlook.office.com/.default" }),
        ..preset("microsoft365-hve", "smtp.hve.mx.microsoft:587", Required, [20, 0, 50])
    },
    preset("postmark", "smtp.postmarkapp.com:2525", Required, [5, 0, 50]),
    Preset { auth_user: "apikey", ..preset("sendgrid", "smtp.sendgrid.net:587", Required, [10, 0, 1000]) },
    preset("smtp2go", "mail.smtp2go.com:2525", Required, [5, 0, 50]),
];

impl Preset {
    /// The preset with this name.
    #[must_use]
    pub fn find(name: &str) -> Option<&'static Self> {
        PRESETS.iter().find(|preset| preset.name == name)
    }

    /// The preset for this smart host, whatever its port.
    #[must_use]
    pub fn of_host(host: &str) -> Option<&'static Self> {
        let matches = |(label, pattern): (&str, &str)| matches!(pattern, "REGION" | "DOMAIN") || label == pattern;
        PRESETS.iter().find(|preset| {
            let pattern = preset.smart_host.split(':').next().unwrap_or_default();
            let has_same_length = host.split('.').count() == pattern.split('.').count();
            has_same_length && host.split('.').zip(pattern.split('.')).all(matches)
        })
    }

    /// Fills in what differs between accounts. `tenant` is the ID of a Microsoft 365 tenant or one of its domains.
    ///
    /// # Errors
    /// When `text` needs a value that is empty.
    pub fn fill(text: &str, tenant: &str, region: &str) -> Result<String, PresetError> {
        let named = |value: &str, error| if value.is_empty() { Err(error) } else { Ok(value.to_ascii_lowercase()) };
        if text.contains("DOMAIN") {
            // corp.example has corp-example.mail.protection.outlook.com as its MX.
            let domain = named(tenant, PresetError::Domain)?;
            // my-corp.example has a host such as mycorp-example0i. The simple name may be that of another customer.
            return match (domain.contains('.'), domain.contains('-')) {
                (true, false) => Ok(text.replace("DOMAIN", &domain.replace('.', "-"))),
                (true, true) => Err(PresetError::Hyphen),
                (false, _) => Err(PresetError::Domain),
            };
        }
        if text.contains("TENANT") {
            return Ok(text.replace("TENANT", &named(tenant, PresetError::Tenant)?));
        }
        if text.contains("REGION") {
            return Ok(text.replace("REGION", &named(region, PresetError::Region)?));
        }
        Ok(text.to_owned())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use crate::route::{AddressSpace, HttpsUrl, SendConnector, SendTls};

    #[test]
    fn every_preset_makes_a_valid_route() {
        assert!(PRESETS.is_sorted_by_key(|preset| preset.name));
        for preset in &PRESETS {
            let host = Preset::fill(preset.smart_host, "Corp.example", "eu-west-1").unwrap();
            let mut route = SendConnector::new(preset.name);
            (route.address_spaces, route.tls) = (vec![AddressSpace::All], SendTls::Verified);
            (route.max_connections, route.rate_per_minute) = (preset.max_connections, preset.rate_per_minute);
            route.smart_hosts = vec![host.parse().unwrap()];
            assert_eq!(route.check(), Ok(()), "{}", preset.name);
            assert!(!host.bytes().any(|b| b.is_ascii_uppercase()), "{host}");
            if let Some(oauth) = preset.oauth {
                let url = Preset::fill(oauth.token_url, "Corp.example", "").unwrap();
                assert!(!url.parse::<HttpsUrl>().unwrap().path.contains("TENANT"));
            }
        }
    }

    #[test]
    fn missing_parts_are_asked_for() {
        let host = |name| Preset::find(name).unwrap().smart_host;
        assert_eq!(Preset::fill(ENTRA, "", ""), Err(PresetError::Tenant));
        assert_eq!(Preset::fill(host("amazon-ses"), "", ""), Err(PresetError::Region));
        let connector = host("microsoft365-connector");
        assert_eq!(Preset::fill(connector, "corp.example", "").unwrap(), "corp-example.mail.protection.outlook.com:25");
        assert_eq!(Preset::fill(connector, "6731de76-14a6", ""), Err(PresetError::Domain));
        assert_eq!(Preset::fill(connector, "my-corp.example", ""), Err(PresetError::Hyphen));
        assert_eq!(Preset::find("exchange"), None);
    }
}
