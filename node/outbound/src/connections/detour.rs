//! A connection that another node has opened. That node has found the next hop, and done TLS and the login. This node
//! sends the transactions.

use posthouse_policy::route::SendConnector;
use posthouse_smtp::mail::{Domain, TlsDemand};
use posthouse_smtp::smtp::client::{Client, Extensions};
use tokio::io::{AsyncRead, AsyncWrite, DuplexStream};

use super::connection::{Connection, TlsFindings};
use super::hangs::Way;
use super::stream::Stream;
use crate::{NextHop, Outbound};

/// What the other node tells of its connection.
#[derive(Clone, Debug)]
pub struct OpenedElsewhere {
    pub node: String,
    pub hop: NextHop,
    pub is_secure: bool,
    pub offers: Extensions,
    pub demand: Option<TlsDemand>,
}

impl Outbound {
    /// The connection whose bytes `stream` carries.
    #[must_use]
    pub fn connection_through(
        &self,
        route: &SendConnector,
        mx_domain: Option<&Domain>,
        opened: OpenedElsewhere,
        stream: DuplexStream,
    ) -> Connection {
        let OpenedElsewhere { node, hop, is_secure, offers, demand } = opened;
        let way = Way { route, mx_domain, hop: &hop, is_detour: true, has_alternative: false };
        let watch = self.health.hangs.watch(&way, self.deadlines);
        let client = Client::ready(offers, is_secure);
        let mut connection = Connection::new(Stream::Detour(stream), client, &hop, self.deadlines, watch);
        connection.note_tls(demand, TlsFindings::default());
        connection.through = Some(node);
        connection
    }
}

impl Connection {
    /// The clear text of a connection that has carried no message, for the node on whose behalf it was opened.
    pub fn clear_text(&mut self) -> &mut (impl AsyncRead + AsyncWrite + Unpin + Send + use<>) {
        &mut self.stream
    }

    /// The port of this node from which it comes.
    #[must_use]
    pub fn local_port(&self) -> Option<u16> {
        let socket = match &self.stream {
            Stream::Plain(socket) => socket,
            Stream::Tls(stream) => stream.get_ref().0,
            Stream::Detour(_) => return None,
        };
        socket.local_addr().ok().map(|local| local.port())
    }

    /// The node that has opened it, unless that is this node.
    #[must_use]
    pub fn through(&self) -> Option<&str> {
        self.through.as_deref()
    }
}
