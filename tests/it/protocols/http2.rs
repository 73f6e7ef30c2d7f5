//! WebSockets and early hints over HTTP/2.
