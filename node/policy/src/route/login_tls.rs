//! What protects the login of a route: the TLS mode that a route gets if none is named, and the commands that pin a
//! certificate which that mode refuses.

use super::{SendConnector, SendTls, SmartHost};
use crate::advice::{CommandLine, command};
use crate::connector::is_object_name;

/// The file to which [`SendConnector::save_command`] writes.
pub const PINNED_FILE: &str = "smart-host.pem";
/// A command for more smart hosts is too long for the error of a message.
const PINNED_HOSTS_MAX: usize = 5;

/// How a route logs in. A change to a later kind is a first login.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LoginKind {
    None,
    Password,
    /// RFC 6750 §5.3: a bearer token is sent only to a server whose certificate is valid.
    OAuth,
}

impl SendTls {
    /// The mode of a route with these smart hosts and this login, if the administrator names none. `stored` has mode and
    /// login of the route before the change. Only a first login changes a stored mode, so that no working route stops.
    #[must_use]
    pub fn unless_named(hosts: &[SmartHost], login: LoginKind, stored: Option<(Self, LoginKind)>) -> Self {
        let by_port = SendConnector::default();
        let has_tls_ports = !hosts.is_empty() && hosts.iter().all(|host| by_port.is_tls_on_connect(host.port));
        match stored {
            _ if login > stored.map_or(LoginKind::None, |(_, login)| login) => Self::Verified,
            Some((mode, _)) => mode,
            None if has_tls_ports => Self::Required,
            None => Self::default(),
        }
    }
}

impl SendConnector {
    #[must_use]
    pub fn login_kind(&self) -> LoginKind {
        match &self.auth {
            None => LoginKind::None,
            Some(auth) if auth.oauth.is_some() => LoginKind::OAuth,
            Some(_) => LoginKind::Password,
        }
    }

    /// The command that writes the certificates of the smart hosts to [`PINNED_FILE`]. `None` if the route has none to
    /// pin, as by MX or after a redirection, or too many.
    #[must_use]
    pub fn save_command(&self) -> Option<CommandLine> {
        let is_configured = self.configured_name() == self.name;
        if self.tls != SendTls::Verified || !is_configured || self.smart_hosts.len() > PINNED_HOSTS_MAX {
            return None;
        }
        let fetch = |host: &SmartHost| {
            let start = if self.is_tls_on_connect(host.port) { "" } else { "-starttls smtp" };
            let connect = command!("openssl s_client").words(start).words("-connect").value(&host.address());
            format!("{connect} </dev/null | openssl x509")
        };
        let script = match self.smart_hosts.as_slice() {
            [] => return None,
            [host] => fetch(host),
            hosts => format!("({})", hosts.iter().map(fetch).collect::<Vec<_>>().join("; ")),
        };
        Some(command!("sh -c", format!("{script} >{PINNED_FILE}")))
    }

    /// The command that makes the route trust [`PINNED_FILE`]. `None` for a route that is tested before it is saved.
    #[must_use]
    pub fn pin_command(&self) -> Option<CommandLine> {
        let without_names = self.tls_names.first().map(|_| "");
        let set = command!("posthousectl route set", self.name, "--tls-ca-file", PINNED_FILE);
        is_object_name(&self.name).then(|| set.option("--tls-names", without_names))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::LoginKind::{None as NoLogin, OAuth, Password};
    use super::SendTls::{Off, Opportunistic, Required, Verified};
    use super::*;

    fn hosts(list: &str) -> Vec<SmartHost> {
        list.split_whitespace().map(|host| host.parse().unwrap()).collect()
    }

    #[test]
    fn only_a_first_login_changes_a_stored_mode() {
        for (list, login, stored, expected) in [
            ("hub:25", Password, None, Verified),
            ("hub:465", OAuth, None, Verified),
            ("hub:25", Password, Some((Off, NoLogin)), Verified),
            ("hub:587", OAuth, Some((Required, Password)), Verified),
            ("hub:587", Password, Some((Opportunistic, Password)), Opportunistic),
            ("hub:587", Password, Some((Required, OAuth)), Required),
            ("hub:587", NoLogin, Some((Verified, Password)), Verified),
            ("hub:465", NoLogin, Some((Opportunistic, NoLogin)), Opportunistic),
            ("hub:465", NoLogin, None, Required),
            ("hub:465 hub:25", NoLogin, None, Opportunistic),
            ("", NoLogin, None, Opportunistic),
        ] {
            assert_eq!(SendTls::unless_named(&hosts(list), login, stored), expected, "{list} {login:?} {stored:?}");
        }
    }

    #[test]
    fn every_smart_host_is_pinned() {
        let route = SendConnector { smart_hosts: hosts("a:587=2 b:465"), tls: Verified, ..SendConnector::new("out") };
        assert_eq!(
            route.save_command().unwrap().to_string(),
            "sh -c '(openssl s_client -starttls smtp -connect a:587 </dev/null | openssl x509; \
             openssl s_client -connect b:465 </dev/null | openssl x509) >smart-host.pem'"
        );
        assert_eq!(SendConnector::redirected(Some(&route), "c:25".parse().unwrap()).save_command(), None);
    }
}
