//! The system tests, one module per subject. They are one program, because that links faster than fifty programs.

mod cluster;
mod console;
mod delivery;
mod durability;
mod front;
mod installed;
mod interfaces;
mod moving_in;
mod operations;
mod powershell;
mod receiving;
mod records;
mod unattended;
