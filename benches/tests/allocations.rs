//! Allocations of a session: none for an accepted command after a warm-up. Addresses with a local part or domain longer
//! than 24 octets allocate memory.

use posthouse_benches::session::{COMMANDS, Dialogue, TRANSACTION, relay};
use posthouse_policy::connector::ReceiveConnector;

/// Counts the allocations of `rounds` transactions, with each command in its own piece or all in one.
fn allocations(rounds: usize, one_by_one: bool, message_rate_limit: u32) -> u64 {
    let connector = ReceiveConnector { message_rate_limit, ..relay() };
    let mut dialogue = Dialogue::begin(&connector);
    let pieces: Vec<&str> = if one_by_one { TRANSACTION.split_inclusive('\n').collect() } else { vec![TRANSACTION] };
    let mut converse = |rounds: usize| {
        let mut accepted = 0;
        for _ in 0..rounds {
            accepted += pieces.iter().map(|piece| dialogue.say(piece.as_bytes())).sum::<usize>();
        }
        assert_eq!(accepted, rounds * COMMANDS, "not every command was accepted");
    };
    converse(10);
    allocation_counter::measure(|| converse(rounds)).count_total
}

#[test]
fn a_command_that_is_accepted_allocates_nothing() {
    for limit in [0, 1_000_000] {
        assert_eq!(allocations(1000, true, limit), 0, "one command at a time, {limit} messages a minute");
        assert_eq!(allocations(1000, false, limit), 0, "pipelined, {limit} messages a minute");
    }
}

#[test]
fn the_counter_counts() {
    assert!(allocation_counter::measure(|| drop(vec![0_u8; 100])).count_total > 0);
}
