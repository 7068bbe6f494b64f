//! The web console and the JSON API. Both are clients of the admin service, with the session or token of the person who
//! asks: they have no identity of their own and decide no right. Pages are HTML from the server, and every task works
//! without script.
//!
//! Imports point one way: `gate`, `routes`, `changes`, `pages`, `ui`, `visit`.
#![forbid(unsafe_code)]

mod api;
mod basics;
mod caller;
mod changes;
mod failure;
mod gate;
mod kept_answers;
mod limits;
mod pages;
mod params;
mod pasted;
mod progress;
mod response;
mod routes;
mod shared;
mod sign_in;
mod sitemap;
mod submissions;
mod trail;
mod transfer;
mod ui;
mod visit;

pub use caller::{Arrival, Caller, RoleOf, Transport};
pub use response::CutShort;
pub use shared::Console;
pub use transfer::Transfer;
