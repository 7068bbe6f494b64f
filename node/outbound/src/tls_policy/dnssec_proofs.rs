//! Conclusions from records whose signatures hickory has checked, where it refuses the answer as a whole: wildcards in
//! zones with NSEC (RFC 4035 §5.3.4), DNAME (RFC 6672 §5.3.1), and the start of an unsigned zone (RFC 4035 §5.2).
//! Pure.

use hickory_resolver::proto::dnssec::Proof;
use hickory_resolver::proto::dnssec::rdata::{DNSSECRData, NSEC, NSEC3};
use hickory_resolver::proto::rr::rdata::CNAME;
use hickory_resolver::proto::rr::{Name, RData, Record, RecordType};
use hickory_resolver::proto::serialize::binary::BinDecodable;

/// What an answer proves about a name.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Proved {
    /// It has these records.
    Records(Vec<Record>),
    /// It is an alias for this name.
    Alias(Name),
}

/// What the sections of an answer prove about the records of `kind` at `name`, if anything.
pub(super) fn proved(name: &Name, kind: RecordType, answers: &[Record], authorities: &[Record]) -> Option<Proved> {
    let secure = || answers.iter().filter(|record| record.proof == Proof::Secure);
    if let Some(target) = secure().filter(|record| is_literal(record, answers)).find_map(|record| renamed(name, record))
    {
        return Some(Proved::Alias(target));
    }
    let first =
        secure().find(|record| record.name == *name && [kind, RecordType::CNAME].contains(&record.record_type()))?;
    let (labels, zone) = signature(first, answers)?;
    // A wildcard applies only if there is no closer name.
    if labels < name.num_labels() && !is_absent(&name.trim_to(usize::from(labels) + 1), zone, authorities) {
        return None;
    }
    match &first.data {
        RData::CNAME(CNAME(target)) if kind != RecordType::CNAME => Some(Proved::Alias(target.clone())),
        _ => {
            let records = secure().filter(|record| record.name == *name && record.record_type() == kind);
            Some(Proved::Records(records.cloned().collect()))
        }
    }
}

/// `name` after the substitution of `record`, if that is a DNAME record above it (RFC 6672 §2.2).
fn renamed(name: &Name, record: &Record) -> Option<Name> {
    let RData::Unknown { code: RecordType::DNAME, rdata } = &record.data else { return None };
    if record.name == *name || !record.name.zone_of(name) {
        return None;
    }
    let below = name.iter().take(name.iter().count().saturating_sub(record.name.iter().count()));
    Name::from_labels(below).ok()?.append_domain(&Name::from_bytes(&rdata.anything).ok()?).ok()
}

/// The number of labels and the zone in the valid signature of `record`. A wildcard has fewer labels than its name.
fn signature<'a>(record: &Record, section: &'a [Record]) -> Option<(u8, &'a Name)> {
    let mut valid = section.iter().filter(|other| other.proof == Proof::Secure && other.name == record.name);
    valid.find_map(|other| match &other.data {
        RData::DNSSEC(DNSSECRData::RRSIG(rrsig)) if rrsig.input().type_covered == record.record_type() => {
            Some((rrsig.input().num_labels, &rrsig.input().signer_name))
        }
        _ => None,
    })
}

/// Whether `record` was signed under its own name. The signature of a wildcard's record fits any name below it.
fn is_literal(record: &Record, section: &[Record]) -> bool {
    record.proof == Proof::Secure
        && signature(record, section).is_some_and(|(labels, _)| labels == record.name.num_labels())
}

/// Whether an NSEC record of `zone` proves that neither `name` nor a name below it exists.
fn is_absent(name: &Name, zone: &Name, authorities: &[Record]) -> bool {
    let is_of_zone = |record: &&Record| signature(record, authorities).is_some_and(|(_, signer)| signer == zone);
    let mut own = authorities.iter().filter(|record| is_literal(record, authorities)).filter(is_of_zone);
    own.any(|record| match &record.data {
        RData::DNSSEC(DNSSECRData::NSEC(nsec)) => zone.zone_of(name) && covers(&record.name, nsec, name),
        _ => false,
    })
}

fn covers(owner: &Name, nsec: &NSEC, name: &Name) -> bool {
    let next = nsec.next_domain_name();
    // RFC 6840 §4.1: the record of a delegation or a DNAME says nothing about the names below it.
    let ends_zone = nsec.is_ancestor_delegation() || nsec.type_set().contains(RecordType::DNAME);
    // The last record of a zone names the first.
    let is_between = owner < name && (name < next || next <= owner);
    is_between && !name.zone_of(next) && !(ends_zone && owner.zone_of(name))
}

/// Whether records of `domain`, or of a zone below it, prove that an unsigned zone begins at `name`. With opt-out it
/// may begin there, which counts the same (RFC 5155 §8.6).
pub(super) fn begins_unsigned_zone(name: &Name, domain: &Name, authorities: &[Record]) -> bool {
    let mut valid = authorities.iter().filter(|record| is_literal(record, authorities));
    valid.any(|record| {
        let Some((_, zone)) = signature(record, authorities) else { return false };
        let is_above = domain.zone_of(zone) && zone.zone_of(name) && zone != name;
        is_above
            && match &record.data {
                RData::DNSSEC(DNSSECRData::NSEC(nsec)) => {
                    record.name == *name && nsec.is_ancestor_delegation() && !nsec.type_set().contains(RecordType::DS)
                }
                RData::DNSSEC(DNSSECRData::NSEC3(nsec3)) => is_unsigned_by_hash(name, &record.name, nsec3),
                _ => false,
            }
    })
}

fn is_unsigned_by_hash(name: &Name, owner: &Name, nsec3: &NSEC3) -> bool {
    // RFC 9276 §3.2: a zone with many more iterations counts as unsigned anyway.
    let hash = nsec3.hash_algorithm().hash(nsec3.salt(), name, nsec3.iterations().min(ITERATIONS_MAX));
    let (Ok(hash), Some(own)) = (hash, owner.iter().next()) else { return false };
    let (hash, own, next) =
        (base32hex(hash.as_ref()), own.to_ascii_lowercase(), base32hex(nsec3.next_hashed_owner_name()));
    if hash == own {
        return nsec3.is_ancestor_delegation() && !nsec3.type_set().contains(RecordType::DS);
    }
    nsec3.opt_out() && if own < next { own < hash && hash < next } else { own < hash || hash < next }
}

/// hickory's limit for NSEC3.
const ITERATIONS_MAX: u16 = 500;

/// RFC 4648 §7, in lower case. The texts sort as their bytes do. SHA-1 needs no padding.
fn base32hex(bytes: &[u8]) -> Vec<u8> {
    let groups = bytes.chunks(5).map(|group| group.iter().fold(0_u64, |bits, byte| bits << 8 | u64::from(*byte)));
    let digit = |bits: u64, index: u32| b"0123456789abcdefghijklmnopqrstuv"[(bits >> (5 * index) & 31) as usize];
    groups.flat_map(|bits| (0..8).rev().map(move |index| digit(bits, index))).collect()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use hickory_resolver::proto::dnssec::Algorithm;
    use hickory_resolver::proto::dnssec::rdata::{RRSIG, SigInput};
    use hickory_resolver::proto::rr::SerialNumber;
    use hickory_resolver::proto::rr::rdata::A;

    use super::*;

    fn name(text: &str) -> Name {
        Name::from_ascii(format!("{text}.")).unwrap()
    }

    /// A record and its valid signature by `zone`, made for a name of `num_labels`.
    fn signed(owner: &str, data: RData, num_labels: u8, zone: &str) -> Vec<Record> {
        let input = SigInput {
            type_covered: data.record_type(),
            algorithm: Algorithm::ED25519,
            num_labels,
            original_ttl: 60,
            sig_expiration: SerialNumber::new(0),
            sig_inception: SerialNumber::new(0),
            key_tag: 0,
            signer_name: name(zone),
        };
        let rrsig = RData::DNSSEC(DNSSECRData::RRSIG(RRSIG::from_sig(input, Vec::new())));
        let mut records = [data, rrsig].map(|data| Record::from_rdata(name(owner), 60, data));
        records.iter_mut().for_each(|record| record.proof = Proof::Secure);
        records.into()
    }

    fn nsec(next: &str, kind: RecordType) -> RData {
        RData::DNSSEC(DNSSECRData::NSEC(NSEC::new(name(next), [kind])))
    }

    #[test]
    fn only_a_delegation_without_a_key_is_unsigned() {
        use RecordType::{DS, NS, TXT};
        let at = |owner, kinds: &[RecordType], zone| {
            let data = RData::DNSSEC(DNSSECRData::NSEC(NSEC::new(name("x.d.z"), kinds.iter().copied())));
            begins_unsigned_zone(&name("lb.d.z"), &name("d.z"), &signed(owner, data, 3, zone))
        };
        assert!(at("lb.d.z", &[NS], "d.z"));
        assert!(!at("lb.d.z", &[NS, DS], "d.z") && !at("lb.d.z", &[TXT], "d.z"));
        assert!(!at("other.d.z", &[NS], "d.z") && !at("lb.d.z", &[NS], "z"));
    }

    #[test]
    fn wildcard_needs_proof_that_no_closer_name_exists() {
        use RecordType::{DNAME, NS, TXT};
        let answers = signed("a.m.z", RData::A(A::new(192, 0, 2, 1)), 1, "z");
        let mut forged = signed("b.z", nsec("x.z", TXT), 2, "z");
        forged[0].proof = Proof::Bogus;
        for (case, authorities, expected) in [
            ("a gap", signed("b.z", nsec("x.z", TXT), 2, "z"), true),
            ("the last gap", signed("*.z", nsec("z", TXT), 1, "z"), true),
            ("no gap", Vec::new(), false),
            ("a forged gap", forged, false),
            ("another gap", signed("b.z", nsec("c.z", TXT), 2, "z"), false),
            ("the name exists", signed("b.z", nsec("a.m.z", TXT), 2, "z"), false),
            ("its parent exists", signed("m.z", nsec("x.z", TXT), 2, "z"), false),
            ("its neighbour exists", signed("b.z", nsec("q.m.z", TXT), 2, "z"), false),
            ("a gap of the wildcard, renamed", signed("l.z", nsec("c.z", TXT), 1, "z"), false),
            ("a gap of another zone", signed("x.b.z", nsec("b.z", TXT), 3, "b.z"), false),
            ("a delegation", signed("z", nsec("x.z", NS), 1, "z"), false),
            ("a DNAME", signed("z", nsec("x.z", DNAME), 1, "z"), false),
        ] {
            assert_eq!(proved(&name("a.m.z"), RecordType::A, &answers, &authorities).is_some(), expected, "{case}");
        }
    }
}
