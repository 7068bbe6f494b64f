//! Nodes of different versions compare digests of their state and apply the same log. So this version must write the
//! objects of each released version byte for byte, including the order of fields.
#![allow(clippy::unwrap_used)]

use super::tests::{run, through_a_snapshot};
use super::{COMMAND_VERSION, Change, ClusterState, Command, NewAuthority, ObjectKey, ObjectKind, SealedSecret, apply};

/// What a cluster of a released version with all kinds of objects stored.
struct Release {
    version: &'static str,
    /// Its state. Each line has the key in hexadecimal and the value without its version byte.
    objects: &'static str,
    /// The state before the log, in the same form. Empty unless the cluster was rebuilt.
    snapshot: &'static str,
    /// Its log. Each line has the revision and the command without its version byte.
    log: &'static str,
    /// The digest that its nodes reported.
    digest: &'static str,
}

const RELEASES: [Release; 5] = [
    Release {
        version: "0.1.0",
        objects: include_str!("../../../../tests/released/0.1.0/objects.txt"),
        snapshot: "",
        log: include_str!("../../../../tests/released/0.1.0/log.txt"),
        digest: "2521528f404d3f3a",
    },
    Release {
        version: "0.2.0",
        objects: include_str!("../../../../tests/released/0.2.0/objects.txt"),
        snapshot: "",
        log: include_str!("../../../../tests/released/0.2.0/log.txt"),
        digest: "031e2f79f28e3535",
    },
    Release {
        version: "0.3.0",
        objects: include_str!("../../../../tests/released/0.3.0/objects.txt"),
        snapshot: "",
        log: include_str!("../../../../tests/released/0.3.0/log.txt"),
        digest: "abe200b0d4d2bec8",
    },
    Release {
        version: "0.4.0",
        objects: include_str!("../../../../tests/released/0.4.0/objects.txt"),
        snapshot: "",
        log: include_str!("../../../../tests/released/0.4.0/log.txt"),
        digest: "b3ab81fa298a3371",
    },
    Release {
        version: "0.5.0",
        objects: include_str!("../../../../tests/released/0.5.0/objects.txt"),
        snapshot: include_str!("../../../../tests/released/0.5.0/snapshot.txt"),
        log: include_str!("../../../../tests/released/0.5.0/log.txt"),
        digest: "a0a4d4c611b170fc",
    },
];

fn lines(text: &str) -> impl Iterator<Item = (&str, &str)> {
    text.lines().map(|line| line.split_once(' ').unwrap())
}

fn released_state(objects: &str) -> ClusterState {
    let mut state = ClusterState::default();
    for (key, value) in lines(objects) {
        state.restore_object(&bytes(key), &[b"\x01", value.as_bytes()].concat()).unwrap();
    }
    state
}

fn bytes(hex: &str) -> Vec<u8> {
    (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap()).collect()
}

fn text(state: &ClusterState, key: &ObjectKey) -> String {
    String::from_utf8(state.encode_object(key).unwrap_or_default()).unwrap()
}

#[test]
fn released_objects_keep_their_bytes() {
    for Release { version, objects, digest, .. } in RELEASES {
        let state = released_state(objects);
        for (key, value) in lines(objects) {
            let key = ObjectKey::from_bytes(&bytes(key)).unwrap();
            assert_eq!(text(&state, &key), format!("\x01{value}"), "{version}: {key:?}");
        }
        assert_eq!(state.digest.to_string(), digest, "{version}");
    }
}

#[test]
fn released_logs_give_the_same_state() {
    for Release { version, objects, snapshot, log, digest } in RELEASES {
        let mut state = released_state(snapshot);
        for (revision, command) in lines(log) {
            let command = Command::decode(&[&[COMMAND_VERSION], command.as_bytes()].concat()).unwrap();
            apply(&mut state, &command, revision.parse().unwrap());
        }
        let released = released_state(objects);
        for key in released.object_keys() {
            assert_eq!(text(&state, &key), text(&released, &key), "{version}: {key:?}");
        }
        assert_eq!(state, released, "{version}");
        assert_eq!(state.digest.to_string(), digest, "{version}");
    }
}

#[test]
fn a_rotation_leaves_no_released_secret_behind() {
    for Release { version, objects, .. } in RELEASES {
        let (mut state, new) = (released_state(objects), || SealedSecret("new".to_owned()));
        let authority = NewAuthority {
            ca_pem: String::new(),
            sealed_ca_key: new(),
            next_ca_key: None,
            ca_bridge: String::new(),
            what: String::new(),
            resealed: state.resealed(|_, _| Ok::<_, ()>(new())).unwrap(),
            base: 9_999_999,
        };
        run(&mut state, 10_000_000, Change::PutAuthority(Box::new(authority)));
        let mut count = 0;
        // The history has earlier secrets, which earlier data keys open.
        for key in state.object_keys().into_iter().filter(|key| key.kind() != ObjectKind::History) {
            for field in text(&state, &key).split("\"sealed_").skip(1) {
                assert_eq!(field.split('"').nth(2), Some("new"), "{version}: {key}");
                count += 1;
            }
        }
        assert!(count > 3, "{version}: {count}");
        assert_eq!(through_a_snapshot(&state).digest, state.digest, "{version}");
    }
}
