//! Serves a module's static assets from memory, following Cloudflare Workers' routing rules. No
//! JavaScript runs here.
//!
//! [`Site::intercept`] decides whether the assets or the module's handler serve a request, and
//! [`Site::respond`] implements the assets binding's `fetch`. Both apply `redirects`, look up a
//! file in `pages`, and apply `headers`.

mod file;
mod headers;
mod pages;
mod pattern;
mod redirects;

use dgate_core::{Body, Response};
use dgate_model::resource::{Assets, RunWorkerFirst};
use headers::HeaderRules;
use http::header::{ALLOW, CACHE_CONTROL, HeaderMap, HeaderValue, LOCATION, VARY};
use http::{Method, StatusCode};
use pages::{Lookup, Page, Pages};
use pattern::Pattern;
pub use redirects::AssetAlias;
use redirects::{Redirects, Target};

const FETCH_MODE: &str = "sec-fetch-mode";

/// The compiled assets of a module.
pub(crate) struct Site {
    pages: Pages,
    redirects: Redirects,
    headers: HeaderRules,
    order: HandlerOrder,
    /// Warnings about ignored rules and hidden files.
    pub(crate) warnings: Vec<String>,
}

/// The compiled `run_worker_first`.
enum HandlerOrder {
    Assets,
    Module,
    ByPath {
        for_module: Vec<Pattern>,
        for_assets: Vec<Pattern>,
    },
}

/// The parts of a request that are needed to serve an asset.
pub(crate) struct AssetRequest<'a> {
    pub(crate) method: &'a Method,
    /// The host name, without the port.
    pub(crate) host: &'a str,
    /// The original, percent-encoded path.
    pub(crate) path: &'a str,
    pub(crate) query: Option<&'a str>,
    pub(crate) headers: &'a HeaderMap,
}

/// Whether `not_found_handling` applies to a path without a file.
#[derive(Clone, Copy, PartialEq)]
enum Fallback {
    Always,
    /// Only for browser navigations. The module handles other requests.
    ForNavigation,
}

/// Sites are compared by pointer, because each resource's site is compiled only once.
impl PartialEq for Site {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::eq(self, other)
    }
}

impl Site {
    pub(crate) fn new(assets: &Assets) -> Self {
        let mut warnings = Vec::from_iter(hidden_files_warning(assets));
        Self {
            pages: Pages::new(assets),
            redirects: Redirects::parse(&assets.redirects, assets.html_handling, &mut warnings),
            headers: HeaderRules::parse(&assets.headers, &mut warnings),
            order: HandlerOrder::new(&assets.run_worker_first),
            warnings,
        }
    }

    /// Serves a request from the assets, or returns `None` if the module should handle it.
    pub(crate) fn intercept(&self, request: &AssetRequest<'_>) -> Option<Response> {
        let fallback = match &self.order {
            HandlerOrder::Module => return None,
            HandlerOrder::Assets => Fallback::ForNavigation,
            HandlerOrder::ByPath {
                for_module,
                for_assets,
            } => {
                let matches = |pattern: &Pattern| pattern.is_match(request.path);
                if for_assets.iter().any(matches) {
                    return Some(self.respond(request));
                }
                if for_module.iter().any(matches) {
                    return None;
                }
                Fallback::Always
            }
        };
        let mut response = self.find(request, fallback)?;
        self.apply_headers(request, &mut response);
        Some(response)
    }

    /// Serves a request from the assets, with a not-found response if no file matches.
    pub(crate) fn respond(&self, request: &AssetRequest<'_>) -> Response {
        let found = self.find(request, Fallback::Always);
        let mut response = found.unwrap_or_else(|| empty(StatusCode::NOT_FOUND));
        self.apply_headers(request, &mut response);
        response
    }

    /// Whether `_redirects` has a rule with status 200.
    pub(crate) fn has_rewrites(&self) -> bool {
        self.redirects.has_rewrites()
    }

    /// Returns the alternative paths that serve the files under `prefix`, for the access audit.
    pub(crate) fn aliases(&self, prefix: &str) -> Vec<AssetAlias> {
        let mut aliases = Vec::new();
        for Page {
            name,
            canonical_path,
        } in self.pages.with_prefix(prefix)
        {
            if self.has_rewrites() {
                aliases.extend(self.redirects.rewrites_to(&canonical_path));
            }
            let without_slash = canonical_path
                .strip_suffix('/')
                .filter(|path| !path.is_empty());
            for variant in [Some(name.as_str()), without_slash].into_iter().flatten() {
                if variant != canonical_path {
                    aliases.push(AssetAlias {
                        rule: None,
                        path: canonical_path.clone(),
                        target: variant.to_owned(),
                    });
                }
            }
        }
        aliases
    }

    /// Returns the alternative paths that bypass the module even though `run_worker_first` covers
    /// their targets.
    pub(crate) fn aliases_bypassing_module(&self) -> Vec<AssetAlias> {
        let HandlerOrder::ByPath {
            for_module,
            for_assets,
        } = &self.order
        else {
            return Vec::new();
        };
        let is_for_module = |path: &str| {
            let matches = |pattern: &Pattern| pattern.is_match(path);
            for_module.iter().any(matches) && !for_assets.iter().any(matches)
        };
        let is_excluded = |path: &str| for_assets.iter().any(|pattern| pattern.is_match(path));
        let mut aliases = self.aliases("");
        aliases.retain(|alias| {
            // With `["/*", "!/"]`, the canonical path of `/index.html` is intentionally public.
            let is_intended = alias.rule.is_none() && is_excluded(&alias.path);
            is_for_module(&alias.target) && !is_for_module(&alias.path) && !is_intended
        });
        aliases
    }

    fn apply_headers(&self, request: &AssetRequest<'_>, response: &mut Response) {
        self.headers.apply(request, response.headers_mut());
        // The file's caching policy must not apply to this error.
        if response.status() == StatusCode::RANGE_NOT_SATISFIABLE {
            response.headers_mut().remove(CACHE_CONTROL);
        }
    }

    fn find(&self, request: &AssetRequest<'_>, fallback: Fallback) -> Option<Response> {
        match self.redirects.target(request.path, request.query) {
            Some(Target::Redirect(status, location)) => Some(redirect(status, &location)),
            Some(Target::Rewrite(path)) => {
                let found = self.find_file(request, &path, Fallback::Always);
                Some(found.unwrap_or_else(|| empty(StatusCode::NOT_FOUND)))
            }
            None => self.find_file(request, request.path, fallback),
        }
    }

    fn find_file(
        &self,
        request: &AssetRequest<'_>,
        path: &str,
        fallback: Fallback,
    ) -> Option<Response> {
        let decoded = pages::decode(path);
        if let Some(found) = self.pages.find(&decoded) {
            return Some(serve_or_redirect(request, path, &decoded, found));
        }
        let depends_on_mode = fallback == Fallback::ForNavigation;
        let is_navigation = request
            .headers
            .get(FETCH_MODE)
            .is_some_and(|mode| mode == "navigate");
        if depends_on_mode && !is_navigation {
            return None;
        }
        let mut response =
            serve_or_redirect(request, path, &decoded, self.pages.not_found(&decoded)?);
        if depends_on_mode {
            response
                .headers_mut()
                .insert(VARY, HeaderValue::from_static(FETCH_MODE));
        }
        Some(response)
    }
}

impl HandlerOrder {
    fn new(declared: &RunWorkerFirst) -> Self {
        let RunWorkerFirst::Paths(patterns) = declared else {
            let is_all = *declared == RunWorkerFirst::All(true);
            return if is_all { Self::Module } else { Self::Assets };
        };
        let mut for_module = Vec::new();
        let mut for_assets = Vec::new();
        for pattern in patterns {
            match pattern.strip_prefix('!') {
                Some(excluded) => for_assets.extend(Pattern::glob(excluded)),
                None => for_module.extend(Pattern::glob(pattern)),
            }
        }
        Self::ByPath {
            for_module,
            for_assets,
        }
    }
}

fn hidden_files_warning(assets: &Assets) -> Option<String> {
    let mut hidden = assets.files.keys().filter(|path| pages::is_hidden(path));
    let first = hidden.next()?;
    let others = match hidden.count() {
        0 => String::new(),
        count => format!(", nor are {count} more"),
    };
    Some(format!(
        "the asset `{first}` is not served{others}, because a name begins with a dot: remove it, or rename it"
    ))
}

/// Serves the file that was found, or redirects to its canonical path.
fn serve_or_redirect(
    request: &AssetRequest<'_>,
    path: &str,
    decoded: &str,
    found: Lookup<'_>,
) -> Response {
    if !matches!(*request.method, Method::GET | Method::HEAD) {
        let mut response = empty(StatusCode::METHOD_NOT_ALLOWED);
        response
            .headers_mut()
            .insert(ALLOW, HeaderValue::from_static("GET, HEAD"));
        return response;
    }
    let canonical_path = match found {
        Lookup::Redirect(canonical_path) => pages::encode(&canonical_path),
        Lookup::File(status, file) => {
            // Serve only the canonical encoding. Another encoding could bypass `run_worker_first`,
            // or a more specific route's authentication.
            let canonical_path = pages::encode(decoded);
            if canonical_path == path {
                return file.respond(status, request);
            }
            canonical_path
        }
    };
    redirect(
        StatusCode::TEMPORARY_REDIRECT,
        &with_query(canonical_path, request.query),
    )
}

fn with_query(mut location: String, query: Option<&str>) -> String {
    if let Some(query) = query.filter(|query| !query.is_empty()) {
        location.extend(["?", query]);
    }
    location
}

fn empty(status: StatusCode) -> Response {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = status;
    response
}

fn redirect(status: StatusCode, location: &str) -> Response {
    let Ok(location) = HeaderValue::from_bytes(location.as_bytes()) else {
        return empty(StatusCode::BAD_REQUEST);
    };
    let mut response = empty(status);
    response.headers_mut().insert(LOCATION, location);
    response
}
