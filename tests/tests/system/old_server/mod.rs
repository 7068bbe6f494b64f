//! Who uses the old server, and what became of these clients after the move.

mod import_clients;
mod narrow;
