//! Requests to web services that have no route, such as an OpenID provider: through the cluster's proxy, with the
//! authorities of the machine.

use std::net::SocketAddr;
use std::time::Duration;

use posthouse_policy::route::{Alert, HttpsUrl, SendConnector};

use crate::connections::handshake::handshake_fault;
use crate::https::{self, HttpsError, Method};
use crate::{Dns, Outbound, Proxy};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(8);

impl Outbound {
    /// Gets JSON from `url`, or posts a URL-encoded `form` to it. Returns the status and the body of the answer.
    ///
    /// # Errors
    /// Why there is no answer.
    pub async fn request_json(
        &self,
        url: &HttpsUrl,
        tls_ca: &str,
        form: Option<String>,
        authorization: Option<&str>,
    ) -> Result<(u16, Vec<u8>), String> {
        let way = Alert { tls_ca: tls_ca.to_owned(), ..Alert::default() };
        self.request(
            url,
            &way,
            form.map_or(Method::GetJson, Method::PostForm),
            authorization.map(|value| ("authorization", value)),
        )
        .await
    }

    /// Posts JSON to a receiver of alerts.
    ///
    /// # Errors
    /// Why there is no answer. The text never has the path of the URL.
    pub async fn post_alert(
        &self,
        alert: &Alert,
        url: &HttpsUrl,
        header: Option<(&str, &str)>,
        json: String,
    ) -> Result<(u16, Vec<u8>), String> {
        self.request(url, alert, Method::PostJson(json), header).await
    }

    /// `way` has the proxy and the authorities, if they are not the usual ones.
    async fn request(
        &self,
        url: &HttpsUrl,
        way: &Alert,
        method: Method,
        header: Option<(&str, &str)>,
    ) -> Result<(u16, Vec<u8>), String> {
        let trust = SendConnector { tls_ca_pem: way.tls_ca.clone(), ..SendConnector::default() };
        let (tls, proxy) = (self.tls.https(&trust)?, self.proxy(url, way.proxy.as_ref())?);
        let request = async {
            let addresses = addresses(url, proxy.as_ref(), &self.dns).await?;
            https::request(url, &addresses, proxy.as_ref(), tls, method, header).await
        };
        match tokio::time::timeout(REQUEST_TIMEOUT, request).await {
            Ok(Ok(answer)) => Ok((answer.status, answer.body)),
            Ok(Err(HttpsError::Connect(why) | HttpsError::ProxyLogin(why) | HttpsError::Answer(why))) => Err(why),
            Ok(Err(HttpsError::Handshake(error))) => {
                Err(format!("TLS with {} failed: {}", url.host, handshake_fault(&error)))
            }
            Err(_) => Err(format!("{} did not answer in time", url.host)),
        }
    }
}

/// Where to connect for `url`: to the proxy, if there is one.
pub(crate) async fn addresses(url: &HttpsUrl, proxy: Option<&Proxy>, dns: &Dns) -> Result<Vec<SocketAddr>, HttpsError> {
    if let Some(proxy) = proxy {
        return proxy.addresses(dns).await.map_err(HttpsError::Connect);
    }
    let found = dns.configured_host(&url.host, url.port).await;
    found.map_err(|error| HttpsError::Connect(format!("{}: {error}", url.host)))
}
