//! Iceberg schemas and manifests for Parquet files, and the REST catalog client. The commit
//! protocol is in [`ottla_client::load::Table`].

mod columns;
mod evolution;
mod files;
mod manifests;
mod mapping;
mod rest;
#[cfg(test)]
mod tests;
mod upgrade;

pub(crate) use manifests::AvroManifests;
pub(crate) use rest::{RestCatalog, RestTable};

/// Converts `--to` into the absolute URL that table metadata needs.
pub(crate) fn url(to: &str) -> std::io::Result<String> {
    let to = match to.contains("://") {
        true => to.to_owned(),
        false => format!("file://{}", std::path::absolute(to)?.display()),
    };
    Ok(to.trim_end_matches('/').to_owned())
}
