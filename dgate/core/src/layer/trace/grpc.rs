//! Logs gRPC responses. The client receives status 200 and a `grpc-status`, so the access log
//! records a failed call's gRPC code and the equivalent HTTP status.

use super::{Record, RecordedBody};
use crate::body::{Body, Response};
use crate::error::ErrorKind;
use crate::grpc::{self, Code};
use crate::reply::grpc::{GrpcClient, is_local_error};
use http::{HeaderMap, StatusCode};
use http_body::Body as _;

impl Record {
    /// Records the `grpc-status` in these trailers, if any.
    pub(super) fn record_grpc_status(&mut self, trailers: &HeaderMap) {
        self.grpc_code = Code::from_headers(trailers).or(self.grpc_code);
        self.awaits_grpc_status &= !trailers.contains_key(grpc::STATUS);
    }

    /// Returns an error if a gRPC response ended without `grpc-status`, which clients report as
    /// UNKNOWN or INTERNAL.
    #[inline]
    pub(super) fn missing_grpc_status(&mut self) -> Option<ErrorKind> {
        if !self.awaits_grpc_status {
            return None;
        }
        self.grpc_code = Some(Code::UNKNOWN);
        Some(ErrorKind::UpstreamProtocol)
    }

    /// Returns the gRPC code if the call failed. `error` comes from the response or its body.
    #[inline]
    pub(super) fn grpc_failure(
        &self,
        status: StatusCode,
        error: Option<ErrorKind>,
    ) -> Option<Code> {
        if self.grpc_code.is_some() || self.grpc_client.is_none() || !status.is_success() {
            return self.grpc_code;
        }
        let kind = error.filter(|kind| *kind != ErrorKind::ClientClosed)?;
        Some(Code::from_http_status(kind.status()))
    }

    /// Returns the HTTP status to log for a failed call. A gateway error's own status is preferred
    /// because it is more specific than the gRPC code.
    #[cold]
    pub(super) fn grpc_log_status(
        &self,
        code: Code,
        status: StatusCode,
        error: Option<ErrorKind>,
    ) -> StatusCode {
        match error {
            _ if !status.is_success() => status,
            Some(kind) if self.grpc_code.is_none() => kind.status(),
            _ => code.http_status(),
        }
    }

    /// Like [`Record::attach_to_body`], but for a gRPC call.
    #[inline(never)]
    pub(super) fn attach_to_grpc_body(
        mut self,
        grpc_client: GrpcClient,
        mut response: Response,
        error: Option<ErrorKind>,
    ) -> http::Response<RecordedBody> {
        if is_local_error(&response) {
            *response.body_mut() = Body::empty();
            self.grpc_code = Some(Code::from_http_status(response.status()));
            let mut response = self.attach_to_body(response, error);
            grpc_client.convert_error(&mut response, error);
            return response;
        }
        self.awaits_grpc_status = grpc_client.reads_trailers() && grpc::needs_trailers(&response);
        let response = self.attach_to_body(response, error);
        if response.body().is_end_stream() {
            return response;
        }
        let mut response = response.map(RecordedBody::boxed);
        grpc_client.end_with_status(&mut response);
        response.map(|body| RecordedBody {
            body,
            pending: None,
            bytes: 0,
            is_unread: false,
            expected_length: None,
        })
    }
}
