//! An accepted message is not lost: crashes, power cuts, failing disks and second copies.

mod crash_points;
mod disk_errors;
mod durable_order;
mod fail_points;
mod failed_disks;
mod full_disks;
mod kill_ledger;
mod large_packets;
mod last_copies;
mod power_cut;
mod restored_machines;
mod shadow;
mod sick_starts;
mod site_outages;
mod sites;
mod slow_links;
mod storm;
mod whole_copies;
