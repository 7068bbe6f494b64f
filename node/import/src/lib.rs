//! What administrators bring to `posthousectl` or the console: the exports of other mail servers, and certificates.
//! Also the changes that make a cluster like such a configuration. It makes no call and prints nothing.
#![forbid(unsafe_code)]

pub mod certificate_files;
pub mod configuration;
pub mod exports;
#[cfg(test)]
#[path = "../../../tests/src/needs.rs"]
mod needs;
pub mod pem_file;
pub mod pfx_file;
pub mod upload;
