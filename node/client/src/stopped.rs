//! The devices that a change would stop, in words.

use posthouse_proto::v1::{StoppedDevice, StoppedDevices};

use crate::parse::grouped;

/// The consequence of a gap in the records.
pub const MAY_BE_MORE: &str = "More devices may have sent.";

/// `This would stop 3 devices of the last 30 days.` `None` if no device is known and records are missing.
pub fn summary(stopped: &StoppedDevices) -> Option<String> {
    let devices = match stopped.count {
        0 if !stopped.gaps.is_empty() || !stopped.unreachable.is_empty() => return None,
        0 => "no device".to_owned(),
        1 => "1 device".to_owned(),
        count => format!("{} devices", grouped(count)),
    };
    Some(format!("This would stop {devices} of the last {} days.", stopped.days))
}

/// A line for each named device, and one for the others. `time` shows a time.
pub fn lines(stopped: &StoppedDevices, time: impl Fn(&str) -> String) -> Vec<String> {
    let line = |StoppedDevice { address, helo, credential, last_sent, why, is_assumed, .. }: &StoppedDevice| {
        let login = if credential.is_empty() { String::new() } else { format!(" as {credential}") };
        let doubt = if *is_assumed { "; its records lack details, so it may go on working" } else { "" };
        format!("{address} ({helo}){login}, last sent {}: {why}{doubt}", time(last_sent))
    };
    let mut lines: Vec<String> = stopped.devices.iter().map(line).collect();
    let others = stopped.count.saturating_sub(lines.len() as u64);
    if others > 0 {
        lines.push(format!("and {} more", grouped(others)));
    }
    lines
}

/// Adds the answer to a further part of one change.
pub fn add(sum: &mut Option<StoppedDevices>, part: Option<StoppedDevices>) {
    let Some(part) = part else { return };
    let Some(sum) = sum else {
        *sum = Some(part);
        return;
    };
    sum.count += part.count;
    for device in part.devices {
        if sum.devices.iter().any(|known| known.address == device.address) {
            sum.count = sum.count.saturating_sub(1);
        } else {
            sum.devices.push(device);
        }
    }
    if sum.gaps.is_empty() {
        sum.gaps = part.gaps;
        sum.unreachable = part.unreachable;
    }
}
