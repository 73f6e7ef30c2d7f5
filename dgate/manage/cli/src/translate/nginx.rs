//! Lists of nginx directives that do not affect access control, and parsers for nginx sizes and
//! durations. Shared by `dgate import` and the controller's ingress-nginx support.

/// Directives that no client or upstream can observe: they tune nginx, or only configure another
/// directive, which is then reported itself.
pub const WITHOUT_EFFECT: &str = "aio* ancient_browser* client_body_buffer_size client_body_in_single_buffer \
    client_body_temp_path client_header_buffer_size connection_pool_size create_full_put_path daemon dav_access \
    debug_points degradation directio* env error_log events f4f_* fastcgi_* !fastcgi_pass google_perftools_profiles \
    grpc_socket_keepalive gunzip_buffers hls_* http2_* !http2_max_concurrent_streams http3_* image_filter_* \
    js_context_reuse js_engine js_fetch_* js_import js_path js_preload_object js_set js_shared_dict_zone js_var \
    keepalive_disable keepalive_min_timeout keepalive_requests keepalive_time keyval* limit_conn_log_level \
    limit_req_log_level lingering_* load_module lock_file log_format log_not_found log_subrequest lua_* map_hash_* master_process match memcached_* \
    !memcached_pass min_delete_depth modern_browser* msie_* open_file_cache* open_log_file_cache \
    output_buffers pcre_jit perl_modules perl_require perl_set pid postpone_* proxy_buffers proxy_busy_buffers_size \
    proxy_headers_hash_* proxy_max_temp_file_size proxy_send_lowat proxy_socket_keepalive proxy_temp_* quic_* \
    read_ahead referer_hash_* request_pool_size reset_timedout_connection resolver_timeout rewrite_log scgi_* \
    !scgi_pass send_lowat sendfile* server_names_hash_* ssi_* ssl_buffer_size ssl_certificate_cache \
    ssl_certificate_compression ssl_engine ssl_object_cache_inheritable ssl_ocsp_* ssl_session_* \
    subrequest_output_buffer_size tcp_nodelay tcp_nopush thread_pool timer_resolution types_hash_* \
    uninitialized_variable_warn user uwsgi_* !uwsgi_pass variables_hash_* worker_* working_directory xml_entities \
    xslt_* !xslt_stylesheet";

/// Directives that adjust how nginx handles a request, but neither allow nor reject it.
pub const SETTINGS: &str = "absolute_redirect access_log auth_delay brotli* charset charset_map charset_types \
    chunked_transfer_encoding client_body_in_file_only client_body_timeout client_header_timeout early_hints etag \
    grpc_buffer_size grpc_ignore_headers grpc_intercept_errors grpc_send_timeout gunzip gzip_* http2 \
    http2_max_concurrent_streams http3 if_modified_since ignore_invalid_headers keepalive_timeout limit_conn_status \
    max_ranges port_in_redirect proxy_buffer_size proxy_buffering proxy_force_ranges proxy_http_version \
    proxy_ignore_client_abort proxy_ignore_headers proxy_next_upstream_* proxy_pass_header proxy_pass_trailers \
    proxy_request_buffering proxy_send_timeout recursive_error_pages resolver send_timeout server_name_in_redirect \
    server_tokens source_charset ssl_ciphers ssl_conf_command ssl_dhparam ssl_early_data ssl_ecdh_curve \
    ssl_password_file ssl_prefer_server_ciphers ssl_stapling* sub_filter_* types underscores_in_headers valid_referers \
    zstd*";

/// Features that change responses or logs, but neither allow nor reject requests.
pub const HARMLESS: &str = "add_after_body add_before_body add_trailer addition_types autoindex_* f4f fancyindex* flv geoip* \
    grpc_bind health_check hls init_by_lua* init_worker_by_lua* limit_rate* log_by_lua* merge_slashes mirror* mp4* \
    opentracing* otel_* override_charset pagespeed post_action proxy_bind proxy_limit_rate proxy_store* random_index \
    session_log* slice split_clients ssl_key_log subs_filter* userid* vhost_traffic_status_zone status_zone";

/// Whether a space-separated list contains a directive. A trailing `*` in an entry matches any
/// suffix, and an entry that begins with `!` is an exception to such a family.
pub fn is_listed(list: &str, name: &str) -> bool {
    // A substring search is several times faster than splitting the list for each directive.
    for (position, _) in list.match_indices(name) {
        let entry = entry_at(list, position);
        if entry == name {
            return true;
        }
        if entry.strip_prefix('!') == Some(name) {
            return false;
        }
    }
    list.match_indices('*')
        .filter_map(|(position, _)| entry_at(list, position).strip_suffix('*'))
        .any(|family| name.starts_with(family))
}

/// Returns the entry around a position in a space-separated list.
fn entry_at(list: &str, position: usize) -> &str {
    let (before, after) = list.split_at(position);
    let start = before.rfind(' ').map_or(0, |space| space + 1);
    let end = position + after.find(' ').unwrap_or(after.len());
    &list[start..end]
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_matches_whole_entries_and_families() {
        let list = "ssl_verify ssl fastcgi_* !fastcgi_pass gzip";
        for name in [
            "ssl_verify",
            "ssl",
            "gzip",
            "fastcgi_",
            "fastcgi_pas",
            "fastcgi_pass_header",
        ] {
            assert!(is_listed(list, name), "{name}");
        }
        for name in [
            "fastcgi_pass",
            "fastcgi",
            "verify",
            "ssl_",
            "gzip_types",
            "ssl_verify ssl",
            "",
            "é",
        ] {
            assert!(!is_listed(list, name), "{name}");
        }
    }
}
