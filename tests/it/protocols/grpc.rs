//! gRPC and gRPC-Web.
