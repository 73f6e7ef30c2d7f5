//! Native functions for `dgate/values` (`values.ts`): the parsers and matchers that the gateway uses
//! for its own configuration.

use crate::engine::json::time_limit_error;
use crate::engine::long_calls;
use crate::engine::raw::MemoryCharge;
use crate::engine::text::Text;
use crate::engine::vm::vm;
use dgate_core::networks::{Networks, canonical, parse_network};
use dgate_core::units::{self, Size};
use dgate_pattern::path_regex::has_regex;
use dgate_pattern::path_set::{PathMatch, PathSet};
use dgate_pattern::route::Pattern;
use rquickjs::class::Trace;
use rquickjs::function::Func;
use rquickjs::{Array, Class, Ctx, Exception, JsLifetime, Object, Result};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

/// The size of an empty set.
const SET_BYTES: usize = 256;

/// The memory for one network, including its copy while the set is built.
const NETWORK_BYTES: usize = 128;

/// The memory for one segment of a pattern, with its node in the index.
const SEGMENT_BYTES: usize = 768;

/// The memory for a short regular expression, and for one that reaches the size limit.
const SMALL_REGEX_BYTES: usize = 32 * 1024;
const LARGE_REGEX_BYTES: usize = 2 * 1024 * 1024;

pub(super) fn install<'js>(_: &Ctx<'js>, native: &Object<'js>) -> Result<()> {
    native.set("networkSet", Func::from(network_set))?;
    native.set("pathSet", Func::from(path_set))?;
    native.set("toNetwork", Func::from(to_network))?;
    native.set("parseSize", Func::from(parse_size))?;
    native.set("parseDuration", Func::from(parse_duration))
}

#[derive(Trace, JsLifetime)]
#[rquickjs::class]
pub(crate) struct NativeNetworkSet {
    #[qjs(skip_trace)]
    networks: Networks,
    #[qjs(skip_trace)]
    _charge: MemoryCharge,
}

#[rquickjs::methods]
impl NativeNetworkSet {
    fn has(&self, ip: Text) -> bool {
        let Text(ip) = ip;
        ip.parse::<IpAddr>()
            .is_ok_and(|ip| self.networks.contains(ip))
    }
}

fn network_set<'js>(ctx: Ctx<'js>, texts: Array<'js>) -> Result<Class<'js, NativeNetworkSet>> {
    let size = texts.len().saturating_mul(NETWORK_BYTES);
    let charge = vm(&ctx)?.charge(&ctx, size.saturating_add(SET_BYTES))?;
    let mut networks = Vec::with_capacity(texts.len());
    for index in 0..texts.len() {
        check_cpu_limit(&ctx)?;
        let Text(text) = texts.get(index)?;
        let network = parse_network(&text).map_err(|error| Exception::throw_type(&ctx, &error))?;
        networks.push(network);
    }
    let set = NativeNetworkSet {
        networks: Networks::new(networks),
        _charge: charge,
    };
    Class::instance(ctx, set)
}

#[derive(Trace, JsLifetime)]
#[rquickjs::class]
pub(crate) struct NativePathSet {
    #[qjs(skip_trace)]
    paths: Arc<PathSet>,
    #[qjs(skip_trace)]
    _charges: Vec<MemoryCharge>,
}

#[rquickjs::methods]
impl NativePathSet {
    fn lookup(&self, ctx: Ctx<'_>, path: Text) -> Result<&'static str> {
        let Text(path) = path;
        let paths = self.paths.clone();
        // A path with escapes has dozens of interpretations.
        let estimate = long_calls::estimate_for_text(path.len().saturating_mul(64));
        let result = long_calls::run(&ctx, estimate, move || paths.matches(&path))?;
        Ok(match result {
            PathMatch::Yes => "yes",
            PathMatch::No => "no",
            PathMatch::Ambiguous => "ambiguous",
        })
    }
}

fn path_set<'js>(ctx: Ctx<'js>, texts: Array<'js>) -> Result<Class<'js, NativePathSet>> {
    let mut charges = vec![vm(&ctx)?.charge(&ctx, SET_BYTES)?];
    let mut patterns = Vec::new();
    for index in 0..texts.len() {
        check_cpu_limit(&ctx)?;
        let Text(text) = texts.get(index)?;
        charges.push(vm(&ctx)?.charge(&ctx, pattern_memory(&text))?);
        // Compiling a regular expression is slow, and cannot be interrupted.
        let estimate = Duration::from_millis(u64::from(has_regex(&text)));
        let parsed = long_calls::run(&ctx, estimate, move || {
            Pattern::parse(&text).map_err(|error| format!("invalid path `{text}`: {error}"))
        })?;
        patterns.push(parsed.map_err(|error| Exception::throw_type(&ctx, &error))?);
    }
    let set = NativePathSet {
        paths: Arc::new(PathSet::new(patterns)),
        _charges: charges,
    };
    Class::instance(ctx.clone(), set)
}

/// Estimates the memory for a pattern before it is parsed. The `regex` crate does not report sizes.
fn pattern_memory(text: &str) -> usize {
    let segments = text.split('/');
    let size = segments.clone().count() * SEGMENT_BYTES + 16 * text.len();
    if !has_regex(text) {
        return size;
    }
    let regex_count = if text.starts_with('~') {
        1
    } else {
        segments.filter(|part| part.contains(':')).count()
    };
    // Only counted repetitions and Unicode classes make a program much larger than its source.
    let mut after_braces = text.split('{').skip(1);
    let has_count =
        after_braces.any(|rest| !rest.starts_with(char::is_alphabetic) && !rest.starts_with('*'));
    let mut flags = text
        .split("(?")
        .skip(1)
        .filter_map(|rest| rest.split([')', ':', '<']).next());
    let regex_size = if has_count || flags.any(|flags| flags.contains('u')) {
        LARGE_REGEX_BYTES
    } else {
        SMALL_REGEX_BYTES
    };
    size + regex_count * regex_size + 256 * text.len()
}

/// Returns the canonical network that encloses `text` and has at most the given prefix length.
fn to_network(Text(text): Text, ipv4_prefix: u8, ipv6_prefix: u8) -> Option<String> {
    let mut network = canonical(parse_network(&text).ok()?).trunc();
    let prefix = if network.addr().is_ipv4() {
        ipv4_prefix
    } else {
        ipv6_prefix
    };
    while network.prefix_len() > prefix {
        network = network.supernet()?;
    }
    Some(network.to_string())
}

fn parse_size(ctx: Ctx<'_>, Text(text): Text) -> Result<f64> {
    let size = text
        .parse::<Size>()
        .map_err(|error| Exception::throw_type(&ctx, &error.to_string()))?;
    Ok(size.bytes() as f64)
}

/// Returns milliseconds.
fn parse_duration(ctx: Ctx<'_>, Text(text): Text) -> Result<f64> {
    let duration = text
        .parse::<units::Duration>()
        .map_err(|error| Exception::throw_type(&ctx, &error.to_string()))?;
    let fraction = f64::from(duration.subsec_nanos()) / 1e6;
    Ok((duration.as_secs() * 1000) as f64 + fraction)
}

fn check_cpu_limit(ctx: &Ctx<'_>) -> Result<()> {
    if vm(ctx)?.clock.is_cpu_budget_exhausted() {
        return Err(time_limit_error(ctx));
    }
    Ok(())
}
