//! Decides whether a peer's certificate is trusted: RFC 5280, section 6, as Java applies it.
//! `ottla-io` parses the certificates and checks their signatures.
//!
//! A path leads from a certificate in the trust store, the anchor, to the peer's own, the leaf.
//!
//! | condition | anchor | intermediate | leaf | otherwise |
//! | --- | --- | --- | --- | --- |
//! | named and signed by the one before | | yes | yes | `UnknownIssuer` |
//! | valid now | | yes | yes | `Expired`, `NotValidYet` |
//! | marked as a CA's, and may sign certificates | unless version 1 | yes | | `NotAnAuthority` |
//! | allows the number of CAs below it | | yes | | `PathTooLong` |
//! | has no unusable extension | | yes | yes | `UnusableExtension` |
//! | within the name constraints above it | | unless self-issued | yes | `NameConstraint` |
//! | has a policy, if one is required | | yes | yes | `Policy` |
//! | may be used in the peer's role | | | yes | `WrongPurpose` |
//!
//! A leaf that is itself in the trust store only has to be valid now. Java is more lenient twice:
//! it accepts such a leaf at any time, and it ignores an anchor's name constraints.

mod names;
mod policies;
#[cfg(test)]
mod tests;

use alloc::{string::String, vec, vec::Vec};

pub use self::{
    names::{DistinguishedName, Name, NameConstraints},
    policies::Policies,
};
use crate::limits::PATH_SIGNATURES_MAX;

/// What a certificate states.
#[derive(Clone, Debug, Default)]
pub struct Claims {
    /// The holder.
    pub subject: DistinguishedName,
    /// The signer.
    pub issuer: DistinguishedName,
    /// The encoded `SubjectPublicKeyInfo`.
    pub key_info: Vec<u8>,
    /// The first second of validity, since the Unix epoch.
    pub not_before: i64,
    /// The last second of validity.
    pub not_after: i64,
    /// The format has no extensions, so it cannot mark a CA.
    pub is_version_1: bool,
    /// The `cA` flag of the basic constraints.
    pub is_authority: bool,
    /// The number of CAs that may follow.
    pub path_length: Option<u32>,
    /// The purposes that a usage extension rules out.
    pub forbidden: Vec<Purpose>,
    /// An extension is critical and unknown, or is a restriction that cannot be read.
    pub has_unusable_extension: bool,
    /// The subject's most specific common name.
    pub common_name: Option<String>,
    /// The alternative names, or without any, the mail addresses in the subject.
    pub names: Vec<Name>,
    /// The names that certificates below may have.
    pub constraints: NameConstraints,
    /// The policy extensions.
    pub policies: Policies,
}

/// A use of a certificate's key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Purpose {
    /// To authenticate a TLS client.
    Client,
    /// To authenticate a TLS server.
    Server,
    /// To sign certificates.
    Issuer,
}

/// Why a certificate is not trusted. The message continues "the certificate".
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Distrust {
    #[error("is not signed by a CA in the trust store")]
    UnknownIssuer,
    #[error("depends on an unsupported signature, such as SHA-1, DSA or RSA below 2048 bits")]
    UnsupportedSignature,
    #[error("has expired, or its CA's has")]
    Expired,
    #[error("is not valid yet, or its CA's is not")]
    NotValidYet,
    #[error("has an issuer that may not sign certificates (basicConstraints, keyUsage)")]
    NotAnAuthority,
    #[error("is below more CAs than one of them allows (pathlen)")]
    PathTooLong,
    #[error("or its CA's has a malformed extension, or an unknown critical one")]
    UnusableExtension,
    #[error("has a name that a CA does not allow (nameConstraints)")]
    NameConstraint,
    #[error("has no acceptable policy (certificatePolicies, policyConstraints)")]
    Policy,
    #[error("is for another purpose (keyUsage, extendedKeyUsage, nsCertType)")]
    WrongPurpose,
}

/// A certificate with its signature.
pub trait Signed: PartialEq {
    /// What it states.
    fn claims(&self) -> &Claims;

    /// Whether the key of `issuer` has signed it; `None` for an unsupported algorithm.
    fn is_signed_by(&self, issuer: &Self) -> Option<bool>;
}

/// Applies the table above to `leaf`. The `others` that the peer presented may be in any order.
///
/// # Errors
/// If no path is valid.
pub fn verify<C: Signed>(
    trusted: &[C],
    (leaf, others): (&C, &[C]),
    purpose: Purpose,
    now: i64,
) -> Result<(), Distrust> {
    leaf.claims().check_validity(now)?;
    if trusted.contains(leaf) {
        return Ok(());
    }
    let mut search = Search {
        leaf,
        others,
        now,
        signatures_left: PATH_SIGNATURES_MAX,
        cause: Distrust::UnknownIssuer,
    };
    let is_found = trusted
        .iter()
        .any(|it| search.extend(it, &mut vec![it.claims()]));
    require(is_found, search.cause)?;
    require(leaf.claims().allows(purpose), Distrust::WrongPurpose)
}

/// Searches from the anchors down, so that it never computes with a key of a stranger's choice.
struct Search<'a, C> {
    leaf: &'a C,
    others: &'a [C],
    now: i64,
    signatures_left: usize,
    /// Why the last path failed.
    cause: Distrust,
}

impl<'a, C: Signed> Search<'a, C> {
    /// Whether `path`, which ends with `issuer`, is the start of a valid path.
    fn extend(&mut self, issuer: &C, path: &mut Vec<&'a Claims>) -> bool {
        if self.has_issued(issuer, self.leaf) {
            let below = [&path[1..], &[self.leaf.claims()]].concat();
            match check_path(path[0], &below, self.now) {
                Ok(()) => return true,
                Err(cause) => self.cause = cause,
            }
        }
        for next in self.others {
            let claims = next.claims();
            let is_same =
                |it: &&Claims| it.subject == claims.subject && it.key_info == claims.key_info;
            if !path.iter().any(is_same) && self.has_issued(issuer, next) {
                path.push(claims);
                if self.extend(next, path) {
                    return true;
                }
                path.pop();
            }
        }
        false
    }

    fn has_issued(&mut self, issuer: &C, certificate: &C) -> bool {
        if issuer.claims().subject != certificate.claims().issuer || self.signatures_left == 0 {
            return false;
        }
        self.signatures_left -= 1;
        certificate.is_signed_by(issuer).unwrap_or_else(|| {
            self.cause = Distrust::UnsupportedSignature;
            false
        })
    }
}

/// `path` starts below the anchor, and ends with the leaf.
fn check_path(anchor: &Claims, path: &[&Claims], now: i64) -> Result<(), Distrust> {
    let (leaf, authorities) = path.split_last().ok_or(Distrust::UnknownIssuer)?;
    let may_issue = |it: &Claims| it.is_authority && it.allows(Purpose::Issuer);
    require(
        anchor.is_version_1 || may_issue(anchor),
        Distrust::NotAnAuthority,
    )?;
    require(
        authorities.iter().all(|it| may_issue(it)),
        Distrust::NotAnAuthority,
    )?;
    for it in path {
        it.check_validity(now)?;
        require(!it.has_unusable_extension, Distrust::UnusableExtension)?;
    }
    // A self-issued certificate only changes a CA's key.
    let from = |at: usize| authorities[at..].iter().filter(|it| !it.is_self_issued());
    let admits = |ca: &Claims, at| from(at).chain([leaf]).all(|it| ca.constraints.admit(it));
    require(admits(anchor, 0), Distrust::NameConstraint)?;
    for (next, ca) in (1..).zip(authorities) {
        let is_short = ca
            .path_length
            .is_none_or(|most| from(next).count() <= most as usize);
        require(is_short, Distrust::PathTooLong)?;
        let is_within = admits(ca, next) && ca.constraints.admit_common_name(leaf);
        require(is_within, Distrust::NameConstraint)?;
    }
    require(policies::are_satisfied(path), Distrust::Policy)
}

fn require(holds: bool, otherwise: Distrust) -> Result<(), Distrust> {
    holds.then_some(()).ok_or(otherwise)
}

impl Claims {
    /// Checks the period of validity.
    ///
    /// # Errors
    /// If `now` is outside it.
    pub fn check_validity(&self, now: i64) -> Result<(), Distrust> {
        require(self.not_before <= now, Distrust::NotValidYet)?;
        require(now <= self.not_after, Distrust::Expired)
    }

    /// Whether the usage extensions allow `purpose`.
    #[must_use]
    pub fn allows(&self, purpose: Purpose) -> bool {
        !self.forbidden.contains(&purpose)
    }

    fn is_self_issued(&self) -> bool {
        self.subject == self.issuer
    }
}
