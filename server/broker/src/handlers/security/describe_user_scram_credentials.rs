//! DescribeUserScramCredentials (50), KIP-554.

use std::{collections::BTreeMap, sync::Arc};

use ottla_core::metadata::MetadataImage;
use ottla_io::Io;
use ottla_wire::{
    ErrorCode, Str,
    messages::{
        DescribeUserScramCredentialsRequest, DescribeUserScramCredentialsResponse,
        describe_user_scram_credentials_response::{
            CredentialInfo, DescribeUserScramCredentialsResult,
        },
    },
};

use crate::{broker::Broker, context::RequestContext};

/// Handles DescribeUserScramCredentials: returns mechanisms and iteration counts.
pub async fn handle<I: Io>(
    broker: &Arc<Broker<I>>,
    _context: &RequestContext,
    request: DescribeUserScramCredentialsRequest,
) -> DescribeUserScramCredentialsResponse {
    let users = request.users.unwrap_or_default();
    let names: Vec<Str> = users.into_iter().map(|user| user.name).collect();
    DescribeUserScramCredentialsResponse {
        results: find(&broker.metadata.cache.image(), &names),
        ..Default::default()
    }
}

/// Describes the named users, or all users if `names` is empty.
fn find(image: &MetadataImage, names: &[Str]) -> Vec<DescribeUserScramCredentialsResult> {
    let mut known: BTreeMap<&Str, Vec<CredentialInfo>> = BTreeMap::new();
    for credential in image.scram_credentials() {
        let infos = known.entry(&credential.name).or_default();
        infos.push(CredentialInfo {
            mechanism: credential.mechanism,
            iterations: credential.iterations,
            ..Default::default()
        });
    }
    let mut requested: BTreeMap<&Str, usize> = BTreeMap::new();
    for name in names {
        *requested.entry(name).or_default() += 1;
    }
    if names.is_empty() {
        requested.extend(known.keys().map(|name| (*name, 1)));
    }
    let described = requested.into_iter().map(|(user, times)| {
        let rejected = |error: ErrorCode, message: &str| DescribeUserScramCredentialsResult {
            user: user.clone(),
            error_code: error as i16,
            error_message: Some(format!("{message}: {user}").into()),
            ..Default::default()
        };
        match known.remove(user) {
            _ if times > 1 => rejected(
                ErrorCode::DuplicateResource,
                "Cannot describe SCRAM credentials for the same user twice in a single request",
            ),
            None => rejected(
                ErrorCode::ResourceNotFound,
                "Attempt to describe a user credential that does not exist",
            ),
            Some(credential_infos) => DescribeUserScramCredentialsResult {
                user: user.clone(),
                credential_infos,
                ..Default::default()
            },
        }
    });
    described.collect()
}

#[cfg(test)]
mod tests {
    use ottla_core::metadata::MetadataDelta;
    use ottla_wire::metadata::UserScramCredentialRecord;

    use super::*;

    #[test]
    fn describes_all_or_named_users_and_rejects_duplicates() {
        let mut image = MetadataImage::new();
        for (name, mechanism) in [("ann", 1), ("ann", 2), ("bob", 1)] {
            let record = UserScramCredentialRecord {
                name: name.into(),
                mechanism,
                iterations: 4096,
                ..Default::default()
            };
            let mut ignored = MetadataDelta::default();
            image.replay(&record.into(), &mut ignored).unwrap();
        }
        let find = |names: &[&str]| {
            let names: Vec<Str> = names.iter().map(|&name| name.into()).collect();
            let found = find(&image, &names).into_iter();
            let found = found.map(|it| {
                let code = ErrorCode::from(it.error_code);
                (it.user.to_string(), code, it.credential_infos.len())
            });
            found.collect::<Vec<_>>()
        };
        let (ann, bob) = ("ann".to_owned(), "bob".to_owned());
        let all = [(ann.clone(), ErrorCode::None, 2), (bob, ErrorCode::None, 1)];
        assert_eq!(find(&[]), all);
        assert_eq!(find(&["ann"]), all[..1]);
        assert_eq!(
            find(&["ann", "cid", "ann"]),
            [
                (ann, ErrorCode::DuplicateResource, 0),
                ("cid".to_owned(), ErrorCode::ResourceNotFound, 0),
            ]
        );
    }
}
