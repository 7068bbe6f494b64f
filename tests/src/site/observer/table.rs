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
    /// The first smart host of a route that has a standby.
    PreferredHost,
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
    /// It serves until this step, and is silent then.
    HangsAt(Step),
    /// Packets above 1,400 bytes vanish.
    LargePackets,
    /// It does not relay for the machine's address.
    DeniesRelay,
    /// It reads each message, and asks for a retry.
    DefersData,
    /// An error in its protocol.
    Error,
    BadCertificate,
    Wrong,
    Expired,
    Slow,
    Full,
    ReadOnly,
}

/// The steps of SMTP after the greeting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Ehlo,
    StartTls,
    Handshake,
    Auth,
    Mail,
    Rcpt,
    Data,
    EndOfData,
}

impl Step {
    pub(super) const ALL: [Self; 8] =
        [Self::Ehlo, Self::StartTls, Self::Handshake, Self::Auth, Self::Mail, Self::Rcpt, Self::Data, Self::EndOfData];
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
            cells.extend(part.reaches().iter().map(|reach| Fault(*part, failure, *reach)));
        }
    }
    cells
}

impl Fault {
    /// Whether accepted mail can still leave: by another smart host, or by another node.
    pub fn leaves_a_way(self) -> bool {
        self.0 == Part::PreferredHost || self.2 == Reach::One
    }

    /// The command that an alert may give although all mail arrives. A hung keepalived leaves the virtual IP on its
    /// machine while another machine takes it, so sessions last only as long as the router keeps its ARP entry.
    pub(super) fn urgent_command(self) -> Option<&'static str> {
        (self == Self(Part::Keepalived, Failure::Hung, Reach::One)).then_some("sudo systemctl restart keepalived")
    }

    /// The messages that may fail nonetheless. Each node takes the first two refusals of a block for bad messages.
    pub(super) fn may_fail(self) -> usize {
        match self {
            Self(Part::PreferredHost, Failure::Error | Failure::DeniesRelay, Reach::All) => 2 * super::MACHINES.len(),
            _ => 0,
        }
    }
}

impl Part {
    fn failures(self) -> Vec<Failure> {
        use Failure::{
            BadCertificate, DefersData, DeniesRelay, Dropped, Error, Expired, HangsAt, LargePackets, Refused, Silent,
            Slow,
        };
        let of_connection = [Refused, Dropped, Silent, Error, LargePackets];
        let of_smtp = || Step::ALL.map(HangsAt).into_iter().chain([BadCertificate, Slow, DeniesRelay, DefersData]);
        match self {
            Self::Node | Self::Front | Self::Keepalived => vec![Failure::Stopped, Failure::Hung],
            // Over UDP, silence is the same as a dropped packet.
            Self::NameServer => vec![Refused, Dropped, Error],
            // These show no certificate that is checked against an authority.
            Self::FrontToNode | Self::HttpProxy => of_connection.to_vec(),
            Self::NodeToNode | Self::TokenEndpoint | Self::Directory => {
                of_connection.into_iter().chain([BadCertificate]).collect()
            }
            Self::Mx => of_connection.into_iter().chain(of_smtp()).filter(|one| *one != HangsAt(Step::Auth)).collect(),
            Self::SmartHost | Self::PreferredHost => {
                of_connection.into_iter().chain(of_smtp()).chain([Expired]).collect()
            }
            Self::Password => vec![Failure::Wrong],
            Self::OauthSecret => vec![Failure::Wrong, Expired],
            Self::OwnCertificate => vec![Expired],
            Self::Disk => vec![Slow, Failure::Full, Failure::ReadOnly],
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
                | Self::PreferredHost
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
