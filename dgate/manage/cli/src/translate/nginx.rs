//! Lists of nginx directives that do not affect access control, and parsers for nginx sizes and
//! durations. Shared by `dgate import` and the controller's ingress-nginx support.

/// Directives that only tune nginx, or that have no effect without another directive.
pub const WITHOUT_EFFECT: &str = "absolute_redirect access_log aio* brotli* charset charset_map charset_types \
    chunked_transfer_encoding client_body_* client_header_* connection_pool_size daemon directio* early_hints env error_log etag \
    events fastcgi_buffer* fastcgi_busy_* fastcgi_cache* fastcgi_connect_timeout fastcgi_hide_header fastcgi_index \
    fastcgi_intercept_errors fastcgi_param fastcgi_read_timeout fastcgi_send_timeout fastcgi_split_path_info \
    fastcgi_temp_* grpc_buffer_size grpc_send_timeout grpc_socket_keepalive gunzip* gzip_* http2* http3* \
    if_modified_since ignore_invalid_headers keepalive_* limit_conn_log_level \
    limit_conn_status limit_req_log_level lingering_* load_module lock_file log_* lua_package_* lua_shared_dict \
    map_hash_* master_process max_ranges msie_* open_file_cache* open_log_file_cache output_buffers pcre_jit pid \
    port_in_redirect postpone_output proxy_buffer* proxy_busy_buffers_size proxy_force_ranges proxy_headers_hash_* \
    proxy_http_version proxy_ignore_client_abort proxy_ignore_headers proxy_max_temp_file_size proxy_next_upstream_* \
    proxy_pass_header proxy_request_buffering proxy_send_timeout proxy_socket_keepalive proxy_temp_* quic_* read_ahead \
    recursive_error_pages request_pool_size reset_timedout_connection resolver* rewrite_log \
    scgi_param scgi_temp_path send_timeout sendfile* server_name_in_redirect server_names_hash_* server_tokens \
    source_charset ssi_* ssl_buffer_size ssl_ciphers ssl_conf_command ssl_dhparam ssl_early_data ssl_ecdh_curve \
    ssl_prefer_server_ciphers ssl_session_* ssl_stapling* sub_filter_* tcp_nodelay \
    tcp_nopush thread_pool timer_resolution types types_hash_* underscores_in_headers uninitialized_variable_warn user \
    uwsgi_buffer* uwsgi_param uwsgi_read_timeout uwsgi_temp_path valid_referers variables_hash_* worker_* zstd*";

/// Directives that change responses or logs, but neither allow nor reject requests.
pub const HARMLESS: &str = "add_after_body add_before_body add_trailer addition_types autoindex_* fancyindex* flv geoip* \
    init_by_lua* init_worker_by_lua* limit_rate* merge_slashes mirror* mp4* \
    opentracing* otel_* override_charset pagespeed proxy_bind proxy_store* slice split_clients \
    subs_filter* userid* vhost_traffic_status_zone status_zone";

/// Whether a space-separated list contains a directive. A trailing `*` in an entry matches any
/// suffix.
pub fn is_listed(list: &str, name: &str) -> bool {
    list.split(' ').any(|entry| match entry.strip_suffix('*') {
        Some(start) => name.starts_with(start),
        None => name == entry,
    })
}

/// Parses a size such as `512` or `8m`.
pub fn bytes(text: &str) -> Option<u64> {
    let digits = text.trim_end_matches(char::is_alphabetic);
    let factor = match text[digits.len()..].to_ascii_lowercase().as_str() {
        "" => 1,
        "k" => 1 << 10,
        "m" => 1 << 20,
        "g" => 1 << 30,
        _ => return None,
    };
    digits.parse::<u64>().ok()?.checked_mul(factor)
}

/// Parses a duration such as `90`, `500ms` or `1h 30m`.
pub fn milliseconds(text: &str) -> Option<u64> {
    let mut total = None;
    let mut rest = text.trim();
    while !rest.is_empty() {
        let after_digits = rest.trim_start_matches(|c: char| c.is_ascii_digit());
        let after_unit = after_digits.trim_start_matches(char::is_alphabetic);
        let number: u64 = rest.strip_suffix(after_digits)?.parse().ok()?;
        let factor = match after_digits.strip_suffix(after_unit)? {
            "ms" => 1,
            "" | "s" => 1000,
            "m" => 60_000,
            "h" => 3_600_000,
            "d" => 86_400_000,
            "w" => 7 * 86_400_000,
            "M" => 30 * 86_400_000,
            "y" => 365 * 86_400_000,
            _ => return None,
        };
        total = Some(
            number
                .checked_mul(factor)?
                .checked_add(total.unwrap_or(0))?,
        );
        rest = after_unit.trim_start();
    }
    total
}
