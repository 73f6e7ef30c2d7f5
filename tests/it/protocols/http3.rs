//! Requests over HTTP/3.
