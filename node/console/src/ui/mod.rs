//! The parts that pages are made of.

pub(crate) mod assets;
pub(crate) mod command;
pub(crate) mod csv;
pub(crate) mod forms;
pub(crate) mod frame;
pub(crate) mod list;
pub(crate) mod next_hop;
pub(crate) mod parts;
pub(crate) mod remedies;
pub(crate) mod setting_words;
pub(crate) mod stopped;
pub(crate) mod tested;
pub(crate) mod text;
pub(crate) mod uploads;
