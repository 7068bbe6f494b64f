//! Posthouse as it is shipped, on the booted machines of [`posthouse_tests::site`].
#![allow(clippy::unwrap_used, clippy::expect_used)]

mod by_hand;
mod cutover;
mod faults;
mod growing;
mod leaving;
mod networks;
mod ordinary_day;
mod pages;
mod released;
mod setup;
