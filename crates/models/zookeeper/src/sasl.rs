//! SASL DIGEST-MD5 (RFC 2831, section 2.1), as ZooKeeper uses it.
//!
//! The client sends an empty token, and gets a challenge with a nonce. Its [`Proof`] shows that it knows the
//! user's [`secret`], and the server's confirmation shows the same. Like ZooKeeper, this has no security
//! layer and no resumption.

use bytes::Bytes;
use md5::{Digest, Md5};
use std::collections::BTreeMap;
use std::fmt;
use subtle::ConstantTimeEq;

/// The realm and the server name, which ZooKeeper's clients have built in.
const REALM: &str = "zk-sasl-md5";
/// Maximum size of a token in bytes, as in the RFC. A longer one fails the login.
const TOKEN_BYTES_MAX: usize = 4_096;
/// Each nonce is used once.
const NONCE_COUNT: &str = "00000001";

/// The hash that a server stores. It suffices to log in, so it is as sensitive as a password.
pub type Secret = [u8; 16];

/// A client's response to a challenge. `Debug` shows only the user.
#[derive(Clone, PartialEq, Eq)]
pub struct Proof {
    /// The user that the client claims to be.
    pub user: String,
    /// True if the client names the user as its authorisation identity too, as Java's does.
    has_authzid: bool,
    nonce: String,
    client_nonce: String,
    uri: String,
    response: String,
}

/// Returns the secret for a user's password.
pub fn secret(user: &str, password: &str) -> Secret {
    // The RFC hashes each text in ISO 8859-1 if that is possible.
    let encode = |text: &str| {
        let latin: Result<Vec<u8>, _> = text.chars().map(u8::try_from).collect();
        latin.unwrap_or_else(|_| text.as_bytes().to_vec())
    };
    Md5::digest([user, REALM, password].map(encode).join(&b':')).into()
}

/// Returns a client's token for a challenge, or `None` if that is malformed.
pub fn respond(challenge: &[u8], user: &str, password: &str, client_nonce: u64) -> Option<Bytes> {
    let proof = Proof {
        user: user.to_owned(),
        has_authzid: false,
        nonce: directives(challenge)?.remove("nonce")?,
        client_nonce: format!("{client_nonce:x}"),
        uri: format!("zookeeper/{REALM}"),
        response: String::new(),
    };
    let response = proof.digest(&secret(user, password), "AUTHENTICATE");
    let [user, nonce] = [user, &proof.nonce].map(|text| text.replace('\\', r"\\").replace('"', "\\\""));
    let token = format!(
        "charset=utf-8,username=\"{user}\",realm=\"{REALM}\",nonce=\"{nonce}\",nc={NONCE_COUNT},\
         cnonce=\"{}\",digest-uri=\"{}\",qop=auth,response={response}",
        proof.client_nonce, proof.uri
    );
    Some(token.into())
}

/// Returns the server's first token.
pub(crate) fn challenge(nonce: &str) -> Bytes {
    format!("realm=\"{REALM}\",nonce=\"{nonce}\",charset=utf-8,algorithm=md5-sess").into()
}

impl Proof {
    /// Parses the response to the challenge with this nonce.
    pub fn parse(token: &[u8], nonce: &str) -> Option<Proof> {
        let mut all = directives(token)?;
        let user = all.remove("username")?;
        let has_authzid = all.contains_key("authzid");
        // Nobody may act as another user. The hash covers the remaining directives.
        if has_authzid && all["authzid"] != user {
            return None;
        }
        Some(Proof {
            user,
            has_authzid,
            nonce: nonce.to_owned(),
            client_nonce: all.remove("cnonce")?,
            uri: all.remove("digest-uri")?,
            response: all.remove("response")?,
        })
    }

    /// Returns the server's confirmation if the client knows the secret.
    pub fn verify(&self, secret: &Secret) -> Option<Bytes> {
        let is_right = self.digest(secret, "AUTHENTICATE").as_bytes().ct_eq(self.response.as_bytes());
        bool::from(is_right).then(|| format!("rspauth={}", self.digest(secret, "")).into())
    }

    fn digest(&self, secret: &Secret, method: &str) -> String {
        let Proof { user, nonce, client_nonce, uri, .. } = self;
        let authzid = if self.has_authzid { format!(":{user}") } else { String::new() };
        let session = md5_hex([secret, format!(":{nonce}:{client_nonce}{authzid}").as_bytes()].concat());
        let request = md5_hex(format!("{method}:{uri}"));
        md5_hex(format!("{session}:{nonce}:{NONCE_COUNT}:{client_nonce}:auth:{request}"))
    }
}

impl fmt::Debug for Proof {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Proof").field("user", &self.user).finish_non_exhaustive()
    }
}

fn md5_hex(input: impl AsRef<[u8]>) -> String {
    format!("{:032x}", u128::from_be_bytes(Md5::digest(input).into()))
}

/// Parses `name=value,name="value"`. A name must not repeat.
fn directives(token: &[u8]) -> Option<BTreeMap<String, String>> {
    let mut rest = str::from_utf8(token).ok().filter(|text| text.len() <= TOKEN_BYTES_MAX)?;
    let mut all = BTreeMap::new();
    while let Some((name, after)) = rest.split_once('=') {
        let mut characters = after.chars();
        let mut value = String::new();
        let mut is_quoted = false;
        loop {
            match (characters.next(), is_quoted) {
                (None | Some(','), false) => break,
                (Some('"'), _) => is_quoted = !is_quoted,
                (Some('\\'), true) => value.push(characters.next()?),
                (Some(' '), false) => {}
                (other, _) => value.push(other?),
            }
        }
        if all.insert(name.trim().to_ascii_lowercase(), value).is_some() {
            return None;
        }
        rest = characters.as_str();
    }
    Some(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_example_of_the_rfc_is_verified() {
        let token = b"charset=utf-8,username=\"chris\",realm=\"elwood.innosoft.com\",\
            nonce=\"OA6MG9tEQGm2hh\",nc=00000001,cnonce=\"OA6MHXh6VqTrRk\",\
            digest-uri=\"imap/elwood.innosoft.com\",response=d388dad90d4bbd760a152321f2143af7,qop=auth";
        let secret = Md5::digest("chris:elwood.innosoft.com:secret").into();
        let confirmation = Proof::parse(token, "OA6MG9tEQGm2hh").expect("valid").verify(&secret);
        assert_eq!(confirmation.expect("right"), "rspauth=ea40f60335c427b5527b84dbabcdfffd");
    }

    #[test]
    fn a_proof_is_valid_only_for_its_nonce_password_and_user() {
        let user = r#"a",\ü"#;
        let token = respond(&challenge("1"), user, "right", 7).expect("a token");
        let verify = |nonce, password| Proof::parse(&token, nonce)?.verify(&secret(user, password));
        assert!(verify("1", "right").is_some());
        assert_eq!([verify("2", "right"), verify("1", "wrong")], [None, None]);
        assert_eq!(Proof::parse(&token, "1").expect("valid").user, user);
        for addition in [",authzid=root", ",username=root", ",a=\""] {
            assert_eq!(Proof::parse(&[&token, addition.as_bytes()].concat(), "1"), None, "{addition}");
        }
    }
}
