//! Sticky cookies, slow start and SRV records.
