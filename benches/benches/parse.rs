//! Commands per second of a session on one core: parsed, decided by a node's policy, and answered. The reference only
//! splits the same octets into lines. `cargo bench -p posthouse-benches --bench parse`

use posthouse_benches::alternate;
use posthouse_benches::session::{COMMANDS, Dialogue, TRANSACTION, relay};
use posthouse_policy::connector::ReceiveConnector;

/// Transactions per run, each with [`COMMANDS`] commands.
const TRANSACTIONS: usize = 50_000;
/// Octets per read of a socket.
const READ_BYTES: usize = 16 * 1024;

/// Runs one session to its end, and returns the number of accepted commands.
fn converse(connector: &ReceiveConnector, stream: &[u8]) -> usize {
    let mut dialogue = Dialogue::begin(connector);
    stream.chunks(READ_BYTES).map(|piece| dialogue.say(piece)).sum()
}

fn main() {
    let connector = relay();
    let stream = TRANSACTION.repeat(TRANSACTIONS).into_bytes();
    let commands = TRANSACTIONS * COMMANDS;
    let accepted = converse(&connector, &stream);
    assert_eq!(accepted, commands, "not every command was accepted");
    let pair = alternate(
        || converse(&connector, &stream),
        || stream.split(|byte| *byte == b'\n').map(<[u8]>::to_vec).filter(|line| !line.is_empty()).count(),
    );
    let rate = |time: std::time::Duration| commands as f64 / time.as_secs_f64() / 1e6;
    println!("session: parse, policy and replies of {commands} commands; medians of 9 alternating rounds");
    println!(
        "session {:.2} million commands/s, lines alone {:.2}, ratio {:.1}",
        rate(pair.ours),
        rate(pair.peer),
        pair.ratio()
    );
}
