//! Reads the certificates, keys and passwords that administrators bring as files.

pub(crate) mod new_file;
pub(crate) mod password_file;
pub(super) mod pfx_file;
