//! A pager that rings on each patch night is switched off.

use std::thread::sleep;
use std::time::{Duration, Instant};

use posthouse_tests::Dice;
use posthouse_tests::site::observer::{Failure, Fault, Flow, GREYLISTED, Observer, Part, Reach, UNKNOWN};
use posthouse_tests::site::{OFFICE, hop_address};

const MACHINES: [&str; 3] = ["n1", "n2", "n3"];
/// Longer than a risk must last before it is sent.
const OFF_FOR: Duration = Duration::from_secs(80);
const BETWEEN_STEPS: Duration = Duration::from_secs(20);
const BULK_MESSAGES: usize = 100;

/// `POSTHOUSE_MINUTES` repeats the round for so long.
#[test]
#[ignore = "full: CI has unit tests of the verdict, and the simulation; no reboot with a pager"]
fn an_ordinary_day_rings_no_pager() {
    let Some(mut observer) = Observer::start() else { return };
    let minutes = std::env::var("POSTHOUSE_MINUTES").map_or(0, |minutes| minutes.parse().unwrap());
    let [by_mx, paced, dead] = [(); 3].map(|()| observer.number());
    observer.add_route(by_mx, "--mx");
    observer.add_route(paced, "--to HOST:25 --rate-per-minute-total 12");
    observer.add_route(dead, "--mx");
    let printer = |recipient: String| observer.send(Observer::printer(&recipient));
    let good = [printer(format!("m#@d#.r{by_mx}.example")), printer("m#@corp.example".to_owned())];
    let _others: [Flow; 4] = [
        printer(format!("{UNKNOWN}#@a.r{by_mx}.example")),
        printer(format!("{GREYLISTED}#@b.r{by_mx}.example")),
        printer(format!("m#@gone.r{dead}.example")),
        observer.send(observer.with_login("scanner", "last year's password")),
    ];
    let end_domain = |observer: &Observer, machine: &str| {
        let fault = Fault(Part::Mx, Failure::Refused, Reach::All);
        observer.break_connections(machine, &hop_address(dead).to_string(), "25", fault);
    };
    MACHINES.iter().for_each(|machine| end_domain(&observer, machine));

    let (began, mut dice) = (Instant::now(), Dice::new(paced));
    for round in 1.. {
        for number in 0..BULK_MESSAGES {
            let recipient = format!("m{round}.{number}@all.r{paced}.example");
            assert_eq!(observer.site.lab.at(OFFICE, || Observer::printer("").send(&recipient)), None);
        }
        for name in MACHINES {
            let secs = 5 + dice.roll(16);
            observer.site.machine(name).pause(Duration::from_secs(secs));
            sleep(BETWEEN_STEPS);

            observer.site.machine(name).until(&format!("posthousectl node ok-to-stop {name}"));
            observer.site.shut_down(name);
            sleep(OFF_FOR);
            observer.site.boot(name);
            end_domain(&observer, name);
            sleep(BETWEEN_STEPS);
            observer.site.step(&format!("{name} has paused for {secs} s, and was rebooted"));
            assert_eq!(observer.pager.alerts("", "began"), Vec::<serde_json::Value>::new());
        }
        if began.elapsed() >= Duration::from_mins(minutes) {
            break;
        }
    }

    let sent: usize = good.iter().map(Flow::sent).sum();
    let failed: Vec<_> = good.iter().flat_map(|flow| flow.failed_since(began)).collect();
    println!("ORDINARY {} minutes, {sent} messages, {} not accepted", began.elapsed().as_secs() / 60, failed.len());
    assert!(failed.iter().all(|message| message.refusal.is_some()) && failed.len() < sent / 10, "{failed:?}");

    for machine in observer.site.machines() {
        let log = machine.run("sudo journalctl -o cat -u posthouse-node");
        assert!(log.contains("this node is ready"), "{log}");
        let takes_detour = |line: &&str| line.contains("mail leaves through another node");
        // A machine reaches the dead domain for a moment after its boot.
        let detours = log.lines().filter(takes_detour).filter(|line| !line.contains(&format!("gone.r{dead}")));
        let reactions: Vec<&str> =
            detours.chain(log.lines().filter(|line| line.contains("this node cannot"))).collect();
        assert_eq!(reactions, [""; 0], "{}", machine.name);
    }

    // The pager works.
    observer.site.machines().for_each(|machine| drop(machine.run("sudo systemctl stop posthouse-front")));
    posthouse_tests::until(posthouse_tests::site::SOON, "an alert", || {
        observer.pager.alerts("no_front", "began").pop()
    });
}
