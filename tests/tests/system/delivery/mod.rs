//! What next hops meet: routes, providers, signatures, reports and the queue.

mod bad_mail;
mod content;
mod dkim;
mod failed_messages;
mod hidden_rules;
mod hopeless_mail;
mod ip_versions;
mod mailing;
mod name_servers;
mod next_hops;
mod oauth;
mod provider_pages;
mod providers;
mod queue;
mod queue_rules;
mod reports;
mod rescue;
mod route_commands;
mod routes;
mod smart_hosts;
mod tls_policies;
mod ways_out;
