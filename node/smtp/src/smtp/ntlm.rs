//! As much of NTLM (MS-NLMP §2.2.1) as completes a login that is not checked: the challenge for the client's first
//! message, and the name in its third. The responses to the challenge are never read.

const SIGNATURE: &[u8] = b"NTLMSSP\0";
const NEGOTIATE: u32 = 1;
const CHALLENGE: u32 = 2;
const AUTHENTICATE: u32 = 3;

/// Our NetBIOS domain and computer name.
const TARGET: &str = "POSTHOUSE";
/// Octets of a challenge before its payload, with the field for the version.
const CHALLENGE_HEADER: usize = 56;

// Flags (§2.2.2.5).
const UNICODE: u32 = 0x1;
const OEM: u32 = 0x2;
/// Request of a target, NTLM, a domain as target, and target information.
const ALWAYS: u32 = 0x4 | 0x200 | 0x1_0000 | 0x80_0000;
/// Signing, sealing, extended session security, key exchange and key strengths. Clients give up on a server that
/// lacks what they have asked for.
const ECHOED: u32 = 0x10 | 0x20 | 0x8000 | 0x8_0000 | 0x2000_0000 | 0x4000_0000 | 0x8000_0000;

/// The answer to a client's first message; `None` if that is not NTLM.
pub(super) fn challenge(negotiate: &[u8], nonce: [u8; 8]) -> Option<Vec<u8>> {
    if !is_message(negotiate, NEGOTIATE) {
        return None;
    }
    let asked = number(negotiate, 12).unwrap_or(0);
    let wide: Vec<u8> = TARGET.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let (encoding, name) = if asked & UNICODE == 0 { (OEM, TARGET.as_bytes()) } else { (UNICODE, wide.as_slice()) };

    // §2.2.2.1: the domain, the computer, and the end of the list.
    let mut information = Vec::new();
    for (id, value) in [(2_u16, wide.as_slice()), (1, &wide), (0, &[])] {
        information.extend(id.to_le_bytes());
        information.extend((value.len() as u16).to_le_bytes());
        information.extend(value);
    }

    let mut message = SIGNATURE.to_vec();
    message.extend(CHALLENGE.to_le_bytes());
    message.extend(reference(name, CHALLENGE_HEADER));
    message.extend((ALWAYS | encoding | asked & ECHOED).to_le_bytes());
    message.extend(nonce);
    message.extend([0; 8]);
    message.extend(reference(&information, CHALLENGE_HEADER + name.len()));
    message.resize(CHALLENGE_HEADER, 0);
    message.extend(name);
    message.extend(information);
    Some(message)
}

/// `DOMAIN\user` or `user`, from a client's third message. What cannot be read is left out.
pub(super) fn claimed_name(authenticate: &[u8]) -> String {
    if !is_message(authenticate, AUTHENTICATE) {
        return String::new();
    }
    let domain = field(authenticate, 28).map(text).unwrap_or_default();
    let user = field(authenticate, 36).map(text).unwrap_or_default();
    // A client without a domain repeats ours.
    if domain.is_empty() || domain.eq_ignore_ascii_case(TARGET) { user } else { format!("{domain}\\{user}") }
}

fn is_message(message: &[u8], kind: u32) -> bool {
    message.starts_with(SIGNATURE) && number(message, SIGNATURE.len()) == Some(kind)
}

fn number(message: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_le_bytes(*message.get(at..)?.first_chunk()?))
}

/// What stands for a field in a header: its length twice, and its offset.
fn reference(field: &[u8], offset: usize) -> Vec<u8> {
    let length = (field.len() as u16).to_le_bytes();
    [&length[..], &length, &(offset as u32).to_le_bytes()].concat()
}

/// The field whose [`reference`] begins at `at`.
fn field(message: &[u8], at: usize) -> Option<&[u8]> {
    let length = number(message, at)? & 0xffff;
    let offset = number(message, at + 4)?;
    message.get(offset as usize..)?.get(..length as usize)
}

/// The flags of some clients do not fit their encoding. In UTF-16, the letters of alphabets have an octet that no name
/// has otherwise.
fn text(field: &[u8]) -> String {
    if field.iter().any(u8::is_ascii_control) {
        String::from_utf16le_lossy(field)
    } else {
        String::from_utf8_lossy(field).into_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn authenticate(domain: &[u8], user: &[u8]) -> Vec<u8> {
        let mut message = [SIGNATURE, &AUTHENTICATE.to_le_bytes(), &[0; 16]].concat();
        message.extend(reference(domain, 44));
        message.extend(reference(user, 44 + domain.len()));
        [&message, domain, user].concat()
    }

    fn wide(text: &str) -> Vec<u8> {
        text.encode_utf16().flat_map(u16::to_le_bytes).collect()
    }

    #[test]
    fn names_are_read_in_either_encoding() {
        assert_eq!(claimed_name(&authenticate(b"CORP", b"scanner")), "CORP\\scanner");
        assert_eq!(claimed_name(&authenticate(&wide("CORP"), &wide("сканер"))), "CORP\\сканер");
        assert_eq!(claimed_name(&authenticate(&wide(TARGET), &wide("scanner"))), "scanner");
    }

    #[test]
    fn a_field_beyond_the_message_is_left_out() {
        let whole = authenticate(b"", b"scanner");
        for length in 0..whole.len() {
            assert_eq!(claimed_name(&whole[..length]), "", "{length}");
        }
    }
}
