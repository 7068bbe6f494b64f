//! What several command groups use. Nothing here imports a command group.

pub(crate) mod address_rules;
pub(crate) mod allow_again;
pub(crate) mod dropped;
pub(crate) mod effects;
pub(crate) mod exceptions;
pub(crate) mod local;
pub(crate) mod message_filter;
pub(crate) mod messages;
pub(crate) mod nodes;
pub(crate) mod noun;
pub(crate) mod paging;
pub(crate) mod ranges;
pub(crate) mod risks;
pub(crate) mod setup;
pub(crate) mod sheet;
pub(crate) mod spared;
pub(crate) mod tested;
pub(crate) mod unknown_column;
pub(crate) mod usage;
