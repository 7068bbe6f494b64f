//! The table of faults: each part that a site depends on, with each way in which such a part fails, on one machine and
//! on all.

use std::fmt;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    Node,
    Front,
    Keepalived,
    FrontToNode,
    NodeToNode,
    NameServer,
    SmartHost,
    Mx,
    TokenEndpoint,
    HttpProxy,
    Directory,
    Password,
    OauthSecret,
    /// The certificate that the cluster shows to devices.
    OwnCertificate,
    Disk,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    Stopped,
    Hung,
    Refused,
    Dropped,
    /// The connection is accepted, and nothing follows.
    Silent,
    /// An error in its protocol.
    Error,
    BadCertificate,
    Wrong,
    Expired,
    Slow,
    Full,
    ReadOnly,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reach {
    /// The machine that has the virtual IP.
    One,
    All,
}

/// A cell of the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fault(pub Part, pub Failure, pub Reach);

/// The cells of these parts.
pub fn table(parts: &[Part]) -> Vec<Fault> {
    let mut cells = Vec::new();
    for part in parts {
        for failure in part.failures() {
            cells.extend(part.reaches().iter().map(|reach| Fault(*part, *failure, *reach)));
        }
    }
    cells
}

impl Part {
    fn failures(self) -> &'static [Failure] {
        use Failure::{BadCertificate, Dropped, Error, Expired, Refused, Silent};
        match self {
            Self::Node | Self::Front | Self::Keepalived => &[Failure::Stopped, Failure::Hung],
            // Over UDP, silence is the same as a dropped packet.
            Self::NameServer => &[Refused, Dropped, Error],
            // These show no certificate that is checked against an authority.
            Self::FrontToNode | Self::HttpProxy => &[Refused, Dropped, Silent, Error],
            Self::NodeToNode | Self::Mx | Self::TokenEndpoint | Self::Directory => {
                &[Refused, Dropped, Silent, Error, BadCertificate]
            }
            Self::SmartHost => &[Refused, Dropped, Silent, Error, BadCertificate, Expired],
            Self::Password => &[Failure::Wrong],
            Self::OauthSecret => &[Failure::Wrong, Expired],
            Self::OwnCertificate => &[Expired],
            Self::Disk => &[Failure::Slow, Failure::Full, Failure::ReadOnly],
        }
    }

    fn reaches(self) -> &'static [Reach] {
        match self {
            // All nodes have the same.
            Self::Password | Self::OauthSecret | Self::OwnCertificate => &[Reach::All],
            _ => &[Reach::One, Reach::All],
        }
    }

    /// Whether its faults concern one route or directory only, so that several can run at a time.
    pub(super) fn is_separate(self) -> bool {
        matches!(
            self,
            Self::SmartHost
                | Self::Mx
                | Self::TokenEndpoint
                | Self::HttpProxy
                | Self::Directory
                | Self::Password
                | Self::OauthSecret
        )
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&format!("{:?} {:?} {:?}", self.0, self.1, self.2))
    }
}
