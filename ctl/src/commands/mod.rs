//! One file or folder per command group: its options, its requests and its output. In a folder, `mod.rs` calls the
//! files of large commands, and no file imports from `mod.rs`. What several groups use is in `shared`.

pub(crate) mod allowlist;
pub(crate) mod cluster;
pub(crate) mod completion;
pub(crate) mod connector;
pub(crate) mod context;
pub(crate) mod credential;
pub(crate) mod dkim;
pub(crate) mod domain;
pub(crate) mod explain;
pub(crate) mod front;
pub(crate) mod history;
pub(crate) mod log;
pub(crate) mod message;
pub(crate) mod node;
pub(crate) mod queue;
pub(crate) mod records;
pub(crate) mod route;
pub(crate) mod rules;
pub(crate) mod session;
pub(crate) mod settings;
pub(crate) mod shared;
pub(crate) mod status;
pub(crate) mod tls;
pub(crate) mod user;
