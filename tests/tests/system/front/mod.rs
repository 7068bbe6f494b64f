//! Fronts and other load balancers before the nodes.

mod balance;
mod balancers;
mod far_node;
mod flood;
mod health;
mod operations;
mod shared_address;
mod silent;
mod trust;
mod vip;
