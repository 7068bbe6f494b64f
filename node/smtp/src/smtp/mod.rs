//! SMTP (RFC 5321), server and client side, sans-I/O: input is bytes and the current time, output is what to send and
//! what to decide. Nothing here uses a socket, clock or disk, or decides policy: the session asks its driver.

mod binary_parts;
pub mod chunk;
pub mod client;
pub mod command;
pub mod data;
pub mod leniency;
pub mod line;
mod ntlm;
mod plain;
pub mod sasl;
pub mod session;
mod sloppy_path;
mod stray_cr;
pub mod unchecked;
pub mod xclient;

pub use data::DataDecoder;
pub use leniency::{Leniencies, Leniency};
pub use sasl::{Mechanism, Password};
pub use session::{
    Action, AuthOutcome, CloseReason, Limits, Note, Offer, Session, SessionConfig, SizeMode, TlsMode, Verdict,
};
pub use xclient::Xclient;
