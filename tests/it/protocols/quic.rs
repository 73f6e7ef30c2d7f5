//! QUIC connections.
