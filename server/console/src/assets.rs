//! The files of `web/`, compiled into the binary.

use axum::{
    http::{StatusCode, header},
    response::{IntoResponse, Response},
};

use super::error::ApiError;

macro_rules! files {
    ($($path:literal),* $(,)?) => {
        &[$(($path, include_str!(concat!("web/", $path)))),*]
    };
}

const FILES: &[(&str, &str)] = files![
    "index.html",
    "logo.svg",
    "style.css",
    "api.js",
    "app.js",
    "chart.js",
    "config-table.js",
    "dialog.js",
    "dom.js",
    "format.js",
    "payload.js",
    "view.js",
    "widgets.js",
    "pages/acls.js",
    "pages/broker.js",
    "pages/brokers.js",
    "pages/dead-letters.js",
    "pages/group.js",
    "pages/groups.js",
    "pages/overview.js",
    "pages/produce.js",
    "pages/records.js",
    "pages/sign-in.js",
    "pages/topic.js",
    "pages/topics.js",
    "pages/transactions.js",
];

pub(super) fn get(path: &str) -> Result<Response, ApiError> {
    let name = match path.strip_prefix('/') {
        Some("") | None => "index.html",
        Some(name) => name,
    };
    let file = FILES.iter().find(|file| file.0 == name);
    let (_, text) = file.ok_or_else(|| ApiError::new(StatusCode::NOT_FOUND, "no such file"))?;
    let content_type = match name.rsplit('.').next() {
        Some("html") => "text/html; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => "text/javascript; charset=utf-8",
    };
    Ok(([(header::CONTENT_TYPE, content_type)], *text).into_response())
}
