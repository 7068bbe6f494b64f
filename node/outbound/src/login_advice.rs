//! What an administrator must do when a provider refuses a login. The reply alone seldom says it.

/// A part of a provider's reply, whether it answers a token or a password (`None`: both), and what to do.
type Advice = (&'static str, Option<bool>, &'static str);

/// The first match counts. Codes alone are ambiguous, so some rows name words of the reply.
const ADVICE: &[Advice] = &[
    // Microsoft 365 has 5.7.139 for all of these. Its words about security defaults also have "locked".
    ("security defaults", None, "the tenant forbids this login: replace its security defaults with Conditional Access"),
    (
        "SmtpClientAuthentication is disabled",
        None,
        "the tenant forbids this login: allow SMTP AUTH with Set-CASMailbox MAILBOX -SmtpClientAuthenticationDisabled $false",
    ),
    ("basic authentication is disabled", None, NO_PASSWORDS),
    ("5.7.30 Basic authentication is not supported", None, NO_PASSWORDS),
    ("credentials were incorrect", Some(false), WRONG_PASSWORD),
    ("account locked", None, "the account is locked: unlock it at the provider, and find what uses an old password"),
    ("password has expired", Some(false), "set a new password at the provider, and store it with --auth-password-file"),
    (
        "did not meet the criteria",
        None,
        "Conditional Access blocks the login: the sign-in log of Entra names the policy",
    ),
    ("5.7.139 ", None, "the tenant refuses this login: the sign-in log of Entra names the reason"),
    ("5.7.142 ", Some(true), "the access token ends too soon: report this as a bug of Posthouse"),
    ("5.7.143 ", Some(true), "the access token has expired: check the clock of this node"),
    ("5.7.144 ", Some(true), "the application lacks the permission Mail.Send: grant it and give admin consent"),
    ("501 5.5.12", Some(true), "the provider cannot read the login: report this as a bug of Posthouse"),
    (
        "5.7.3 Authentication unsuccessful",
        Some(true),
        "Exchange Online refuses a valid token: New-ServicePrincipal needs the Object ID of Enterprise applications, and the \
         application needs the role Application SMTP.SendAsApp for this mailbox",
    ),
    (
        "5.7.3 Authentication unsuccessful",
        Some(false),
        "the password is wrong, or the tenant takes no passwords any more: log in with OAuth2 (--preset microsoft365)",
    ),
    (
        "gsmtp",
        Some(true),
        "Google refuses the token: the scope must be https://mail.google.com/, and the mailbox must have Gmail switched on",
    ),
    ("gsmtp", Some(false), "Google takes app passwords only, or OAuth2 (--preset gmail)"),
    ("", Some(true), "the provider must allow the application to send as this mailbox"),
    ("", Some(false), WRONG_PASSWORD),
];

const NO_PASSWORDS: &str = "Microsoft 365 takes no passwords any more: log in with OAuth2 (--preset microsoft365)";
const WRONG_PASSWORD: &str = "correct --auth-user or the password";

/// What to do after `refusal`, our text with the provider's reply, of a login by token or password.
pub(super) fn login_advice(refusal: &str, is_token: bool) -> &'static str {
    let refusal = refusal.to_ascii_lowercase();
    let fits =
        |(part, of, _): &&Advice| refusal.contains(&part.to_ascii_lowercase()) && of.is_none_or(|of| of == is_token);
    ADVICE.iter().find(fits).map_or("", |(_, _, advice)| advice)
}

#[cfg(test)]
mod tests {
    use super::login_advice;

    #[test]
    fn known_refusals_are_explained() {
        for (reply, is_token, expected) in [
            ("535 5.7.3 Authentication unsuccessful [FR2P281CA0001]", true, "Enterprise applications"),
            ("535 5.7.3 Authentication unsuccessful [FR2P281CA0001]", false, "OAuth2"),
            (
                "535 5.7.139 Authentication unsuccessful, SmtpClientAuthentication is disabled for the Tenant",
                true,
                "Set-CASMailbox",
            ),
            ("550 5.7.30 Basic authentication is not supported for Client Submission.", false, "--preset microsoft365"),
            ("535 5.7.144 no permission", true, "Mail.Send"),
            ("535 5.7.8 Username and Password not accepted - gsmtp", false, "app passwords"),
            ("535 5.7.8 Username and Password not accepted - gsmtp", true, "https://mail.google.com/"),
            ("535 5.7.8 no", false, "correct --auth-user"),
            ("535 5.7.8 no", true, "allow the application"),
        ] {
            let advice = login_advice(&format!("the smart host refused our login: {reply}"), is_token);
            assert!(advice.contains(expected), "{reply}: {advice}");
        }
    }

    #[test]
    fn microsofts_words_choose_the_advice() {
        for (words, expected) in [
            ("the user credentials were incorrect.", "correct --auth-user or the password"),
            ("account locked. Contact your administrator.", "unlock it"),
            ("basic authentication is disabled.", "log in with OAuth2"),
            ("user is locked by your organization's security defaults policy.", "security defaults"),
            ("SmtpClientAuthentication is disabled for the Mailbox.", "Set-CASMailbox"),
            ("the user password has expired.", "set a new password"),
            ("the request did not meet the criteria to be authenticated successfully.", "Conditional Access blocks"),
            ("federated STS service was unreachable.", "sign-in log"),
        ] {
            let advice = login_advice(&format!("535 5.7.139 Authentication unsuccessful, {words}"), false);
            assert!(advice.contains(expected), "{words}: {advice}");
            assert_eq!(advice.contains("security defaults"), words.contains("security defaults"), "{words}: {advice}");
        }
    }
}
