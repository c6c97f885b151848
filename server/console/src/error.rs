//! The error of an operation, as an HTTP status and a JSON body.

use axum::{
    http::StatusCode,
    response::{IntoResponse, Response},
};
use ottla_client::{BrokerError, ErrorCode, RequestError, admin::AdminError};
use serde_json::json;

#[derive(Debug)]
pub(super) struct ApiError {
    pub(super) status: StatusCode,
    pub(super) message: String,
}

impl ApiError {
    pub(super) fn new(status: StatusCode, message: impl Into<String>) -> Self {
        let message = message.into();
        Self { status, message }
    }

    pub(super) fn invalid(message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, message)
    }

    pub(super) fn forbidden(message: impl Into<String>) -> Self {
        Self::new(StatusCode::FORBIDDEN, message)
    }

    /// The cluster could not be reached, or did not complete a request.
    pub(super) fn upstream(error: impl ToString) -> Self {
        Self::new(StatusCode::BAD_GATEWAY, error.to_string())
    }

    /// Prefixes the message with the resource that it is about.
    pub(super) fn about(self, resource: impl std::fmt::Display) -> Self {
        Self::new(self.status, format!("{resource}: {}", self.message))
    }
}

impl From<BrokerError> for ApiError {
    fn from(error: BrokerError) -> Self {
        let status = match error.code {
            ErrorCode::TopicAuthorizationFailed
            | ErrorCode::GroupAuthorizationFailed
            | ErrorCode::ClusterAuthorizationFailed
            | ErrorCode::TransactionalIdAuthorizationFailed => StatusCode::FORBIDDEN,
            ErrorCode::UnknownTopicOrPartition
            | ErrorCode::GroupIdNotFound
            | ErrorCode::TransactionalIdNotFound => StatusCode::NOT_FOUND,
            code if code.is_retriable() => StatusCode::BAD_GATEWAY,
            _ => StatusCode::BAD_REQUEST,
        };
        Self::new(status, error.to_string())
    }
}

impl From<AdminError> for ApiError {
    fn from(error: AdminError) -> Self {
        match error {
            AdminError::Broker(error) => error.into(),
            AdminError::Request(RequestError::Encode(error)) => Self::invalid(error.to_string()),
            AdminError::Request(RequestError::Lost) => Self::upstream(format!(
                "{error}; if the listener uses SASL, start the console with --command-config"
            )),
            other => Self::upstream(other),
        }
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let content_type = [("content-type", "application/json")];
        let body = json!({"error": self.message}).to_string();
        (self.status, content_type, body).into_response()
    }
}
