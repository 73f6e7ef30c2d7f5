//! `files`: serves static files from a directory. Requests that match no file are passed to the
//! route's service.
//!
//! This module selects the file to serve from the candidates in `names.rs`. `root.rs` opens the
//! file, `respond.rs` builds the response headers, and `body.rs` streams the contents.
//!
//! ```
//! use dgate_core::{Body, Exchange, Pipeline, plugin};
//! use dgate_plugin_files::{Files, FilesConfig};
//! use tower::ServiceExt;
//! # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), dgate_core::BoxError> {
//! let layer = plugin::new::<Files>(FilesConfig::new(env!("CARGO_MANIFEST_DIR")))?;
//! let stack = Pipeline::builder()
//!     .layer(layer)
//!     .service(Pipeline::handler(|_: Exchange| async { http::StatusCode::NOT_FOUND }));
//! let response = stack.oneshot(http::Request::get("/Cargo.toml").body(Body::empty())?).await?;
//! assert_eq!(response.status(), 200);
//! # Ok(()) }
//! ```

mod aliases;
mod body;
mod conditions;
mod downloads;
mod listing;
mod media_types;
mod names;
mod origin;
mod respond;
mod root;
mod tags;
mod variants;

use dgate_core::content::{FromFiles, file_media_type};
use dgate_core::layer::rewrite::{original_path, trailing_slash_redirect, upstream_path};
use dgate_core::plugin::{Behavior, CacheRole};
use dgate_core::transform::{HeaderOperations, Operations};
use dgate_core::{
    Body, BoxError, Error, ErrorKind, Exchange, FieldError, Flow, Next, Plugin, Request, Response,
    Setup, plugin,
};
use downloads::Prefix;
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use media_types::MediaTypes;
use names::{Candidate, candidates, decode_name, has_hidden_name, sanitize_path};
use origin::RedirectOrigin;
use respond::Responder;
use root::{Entry, FoundFile, Root};
use schemars::JsonSchema;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use tags::EtagCache;

/// Serves static files from a folder.
#[non_exhaustive]
#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct FilesConfig {
    /// The directory to serve (document root), relative to the configuration file.
    pub root: PathBuf,
    /// Index file names to try when a directory is requested. The first that exists is served.
    #[serde(default = "index_html")]
    pub index: Vec<String>,
    /// Additional files to try in order, such as `$uri.html`, where `$uri` is the path below
    /// `root`. Unless you list them explicitly, `$uri` is tried first and `$uri/` (the directory
    /// index) last.
    #[serde(default)]
    pub try_files: Vec<String>,
    /// Fallback file for a single-page application (SPA), such as `/index.html`. It is served when
    /// no file matches and the route has no service. Default `none`.
    #[serde(default)]
    pub fallback: Option<String>,
    /// Value of the `Cache-Control` header, such as `public, max-age=3600`. The `fallback` file is
    /// served with `no-cache`. Default `none`.
    #[serde(default)]
    pub cache_control: Option<String>,
    /// Additional headers for the files that this plugin serves. The route's other responses are
    /// not affected.
    #[serde(default)]
    pub headers: BTreeMap<String, String>,
    /// Additional headers for this plugin's 403 and 405 responses.
    #[serde(default)]
    pub error_headers: BTreeMap<String, String>,
    /// Serves a file's precompressed `.br`, `.zst` or `.gz` sibling to clients that accept that
    /// encoding.
    #[serde(default = "default_precompressed")]
    pub precompressed: bool,
    /// Responds as nginx does, even on a route with a service: 405 for methods other than GET and
    /// HEAD, 301 for a directory without a trailing slash, and 403 for a directory without an index
    /// file, unless `index` is empty and `try_files` omits `$uri/`. `fallback` is also served for
    /// scripts, images and hidden files, and without `no-cache`. `try_files` can contain fixed
    /// paths; if it omits `$uri`, only its entries are tried.
    #[serde(default)]
    pub strict: bool,
    /// `Content-Type` of files without a known extension. Default `application/octet-stream`.
    #[serde(default)]
    pub default_type: Option<String>,
    /// `Content-Type` by file extension, as in `{html: text/plain}`, instead of the built-in type.
    /// The key `*` stands for all other files.
    #[serde(default)]
    pub types: BTreeMap<String, String>,
    /// Serves only files that the upstream names in `X-Accel-Redirect`. The value is the path
    /// prefix in that header that maps to `root`, such as `/protected/`.
    #[serde(default)]
    pub accel_redirect: Option<String>,
    /// Enables directory listings for directories without an `index` file.
    #[serde(default)]
    pub listing: bool,
    /// Scheme and host for the redirect that adds a directory's trailing slash, such as
    /// `https://{request.host}`. By default, the redirect contains only a path.
    #[serde(default)]
    pub redirect_origin: Option<String>,
}

fn index_html() -> Vec<String> {
    vec!["index.html".to_owned()]
}

fn default_precompressed() -> bool {
    true
}

impl FilesConfig {
    /// Creates a configuration that serves the directory `root` with default settings.
    pub fn new(root: impl Into<PathBuf>) -> Self {
        Self {
            root: root.into(),
            index: index_html(),
            try_files: Vec::new(),
            fallback: None,
            cache_control: None,
            headers: BTreeMap::new(),
            error_headers: BTreeMap::new(),
            precompressed: true,
            strict: false,
            default_type: None,
            types: BTreeMap::new(),
            accel_redirect: None,
            listing: false,
            redirect_origin: None,
        }
    }

    /// Sets the file to serve when no other file matches the request.
    pub fn fallback(mut self, path: impl Into<String>) -> Self {
        self.fallback = Some(path.into());
        self
    }
}

/// The `files` plugin, which serves static files from a directory.
#[derive(Clone, Debug)]
pub struct Files {
    root: Root,
    index: Vec<String>,
    candidates: Vec<Candidate>,
    fallback: Option<String>,
    /// Whether the plugin is a layer in code. Its inner service then reports a missing page with 404.
    is_layer: bool,
    cache_control: Option<HeaderValue>,
    headers: Option<HeaderOperations>,
    error_headers: HeaderMap,
    responder: Responder,
    is_strict: bool,
    has_try_files: bool,
    /// Whether a folder without an index file gets 403.
    forbids_folders: bool,
    lists_folders: bool,
    redirect_origin: Option<RedirectOrigin>,
    download_prefix: Option<Prefix>,
}

/// The result of resolving a request path.
enum Lookup {
    File(FoundFile),
    /// A folder with an index, without its trailing slash.
    Folder(FoundFile),
    /// Only with `strict` or `listing`.
    FolderWithoutIndex,
    Missing,
}

/// How to handle a request, based on its method and the lookup result.
enum Action {
    Serve(FoundFile),
    /// Redirect to add the trailing slash.
    RedirectToFolder,
    ListFolder,
    /// Respond with 403, because the folder has no index file.
    RejectFolder,
    /// Respond with 405.
    RejectMethod,
    /// Pass the request to the rest of the route.
    Forward {
        /// Whether the path was found, although this plugin does not support the method.
        exists: bool,
    },
}

#[plugin]
impl Plugin for Files {
    const NAME: &'static str = "files";
    const CACHE_ROLE: CacheRole = CacheRole::Shapes;
    const NEVER_AUTHENTICATES: bool = true;
    type Config = FilesConfig;

    fn new(config: FilesConfig, setup: &Setup) -> Result<Self, BoxError> {
        if config.root.as_os_str().is_empty() {
            return Err(FieldError::new("/root", "expected the path of a folder").into());
        }
        if let Some(at) = config
            .index
            .iter()
            .position(|name| name.is_empty() || sanitize_path(name).as_ref() != Some(name))
        {
            return Err(FieldError::new(
                format!("/index/{at}"),
                "expected the name of a file, such as `index.html`",
            )
            .into());
        }
        let download_prefix = download_prefix(&config)?;
        let types = MediaTypes::new(&config.types, config.default_type.as_deref())?;
        let tries_folders =
            !config.index.is_empty() || config.try_files.iter().any(|entry| entry == "$uri/");
        let configured = |field: Option<String>| field.filter(|text| text != "none");
        let fallback = configured(config.fallback).map(|path| {
            let name = sanitize_path(&path).filter(|name| !name.is_empty() && !path.ends_with('/'));
            name.ok_or_else(|| {
                FieldError::new(
                    "/fallback",
                    "expected a file below `root` that is not hidden, such as `/index.html`",
                )
            })
        });
        let cache_control = configured(config.cache_control)
            .map(|text| HeaderValue::from_bytes(text.as_bytes()))
            .transpose();
        let origin = config
            .redirect_origin
            .map(|text| RedirectOrigin::new(text, setup));
        if download_prefix.is_none() {
            setup.serves_folder(&config.root);
            setup.declare("", Behavior::LooksUpRoutes);
        }
        let tags = setup.shared(|| Ok(EtagCache::new()))?;
        let plugin = Self {
            root: Root::new(setup.path(&config.root)),
            index: config.index,
            candidates: candidates(&config.try_files, config.strict)?,
            fallback: fallback.transpose()?,
            is_layer: setup.is_layer(),
            cache_control: cache_control
                .map_err(|_| FieldError::new("/cache_control", "invalid header value"))?,
            headers: header_operations("/headers", &config.headers)?,
            error_headers: error_headers(&config.error_headers)?,
            responder: Responder::new(config.precompressed, types, tags),
            is_strict: config.strict,
            has_try_files: !config.try_files.is_empty(),
            forbids_folders: config.strict && tries_folders,
            lists_folders: config.listing,
            redirect_origin: origin.transpose()?,
            download_prefix,
        };
        if plugin.fallback.is_some() {
            setup.declare("/fallback", Behavior::NeedsRouteWithoutService);
        }
        plugin.warn(setup);
        Ok(plugin)
    }

    async fn request_handler(&self, ctx: &Exchange, req: Request, next: Next) -> Flow<Response> {
        if let Some(prefix) = &self.download_prefix {
            return Box::pin(self.download(ctx, prefix, req, next)).await;
        }
        let path = upstream_path(ctx, req.uri().path());
        let name = decode_name(path);
        let has_slash = path.ends_with('/');
        let has_service = route_has_service(ctx);
        let mut lookup = if self.needs_lookup(req.method(), has_service) {
            self.resolve(name.as_deref(), has_slash).await?
        } else {
            Lookup::Missing
        };
        if let Lookup::File(found) | Lookup::Folder(found) = &lookup
            && let Some(name) = &name
        {
            let aliases = self.aliases(&found.name, name);
            if !aliases.is_empty() && aliases::is_protected(ctx, &req, name, &aliases) {
                lookup = Lookup::Missing;
            }
        }
        let (head, body) = req.into_parts();
        let exists = match self.select_action(lookup, ctx, &head) {
            Action::Serve(found) => return Ok(self.respond(found, head).await?),
            Action::RedirectToFolder => return Ok(self.redirect_to_folder(ctx, head)?),
            Action::ListFolder => {
                let folder = name.as_deref().unwrap_or_default();
                return Ok(Box::pin(self.list(ctx, folder, head)).await?);
            }
            Action::RejectFolder => return Err(self.no_index_error().into()),
            Action::RejectMethod => return Err(self.method_not_allowed().into()),
            Action::Forward { exists } => exists,
        };
        let rejects_method = exists || self.rejects_method_for_missing_file(&head.method);
        let path = upstream_path(ctx, head.uri.path());
        let fallback = self.fallback_for(&head, path, name.as_deref(), has_service);
        let fallback_request = fallback.map(|file| (file, head.clone()));
        match next
            .run(Request::from_parts(head, body))
            .await
            .map_err(Error::classify)
        {
            // Neither a service nor another handler follows.
            Err(error) if error.kind() == ErrorKind::NoRoute && !has_service => {}
            Ok(response)
                if self.is_layer
                    && fallback_request.is_some()
                    && response.status() == StatusCode::NOT_FOUND
                    // Around the router, the route is known only now.
                    && !route_has_service(ctx) => {}
            result => return Ok(result?),
        }
        if rejects_method {
            return Err(self.method_not_allowed().into());
        }
        let Some((file, head)) = fallback_request else {
            return Err(Error::new(ErrorKind::NoFile).into());
        };
        let found = self.require_file(file.to_owned()).await?;
        Ok(self.respond(found, head).await?)
    }
}

fn route_has_service(ctx: &Exchange) -> bool {
    ctx.route().is_some_and(|route| route.service.is_some())
}

impl Files {
    /// Whether to search for a file. Without `strict`, methods other than GET and HEAD go straight
    /// to the route's service.
    fn needs_lookup(&self, method: &Method, has_service: bool) -> bool {
        is_read(method) || !has_service || self.is_strict
    }

    /// Whether the path is evaluated before the method is checked. nginx looks for a file before it
    /// rejects POST, but rejects other methods immediately.
    fn checks_path_first(&self, method: &Method) -> bool {
        is_read(method) || (self.is_strict && *method == Method::POST)
    }

    /// Resolves a request path. `name` is `None` if the path is not a servable file name.
    async fn resolve(&self, name: Option<&str>, has_slash: bool) -> Result<Lookup, Error> {
        let result = match name {
            Some(name) => self.look_up(name, has_slash).await,
            None => self.look_up_fixed().await,
        };
        result.map_err(|error| self.read_error(error))
    }

    fn select_action(&self, lookup: Lookup, ctx: &Exchange, head: &Parts) -> Action {
        let is_read = is_read(&head.method);
        let checks_path_first = self.checks_path_first(&head.method);
        match lookup {
            Lookup::Missing => Action::Forward { exists: false },
            Lookup::Folder(_) | Lookup::FolderWithoutIndex
                if checks_path_first && needs_slash(ctx, head) =>
            {
                Action::RedirectToFolder
            }
            Lookup::File(found) | Lookup::Folder(found) if is_read => Action::Serve(found),
            Lookup::FolderWithoutIndex if is_read && self.lists_folders => Action::ListFolder,
            Lookup::FolderWithoutIndex if checks_path_first => Action::RejectFolder,
            _ if self.is_strict => Action::RejectMethod,
            _ => Action::Forward { exists: true },
        }
    }

    /// Whether a missing file results in 405 instead of 404. nginx sends 405 if the location has a
    /// fallback, or if it did not search for the file.
    fn rejects_method_for_missing_file(&self, method: &Method) -> bool {
        if !self.is_strict || is_read(method) {
            return false;
        }
        let searches_first = self.checks_path_first(method) || self.has_try_files;
        self.fallback.is_some() || !searches_first
    }

    /// Returns the `fallback` file if it applies to this request.
    fn fallback_for(
        &self,
        head: &Parts,
        path: &str,
        name: Option<&str>,
        has_service: bool,
    ) -> Option<&str> {
        let fallback = self.fallback.as_deref()?;
        if has_service || !is_read(&head.method) {
            return None;
        }
        if self.is_strict {
            return Some(fallback);
        }
        // A path that is not a valid file name, such as one with `%2F`, may still be an application
        // page.
        let requested = name.unwrap_or(path);
        let is_page = !has_hidden_name(path) && !is_asset(requested, &head.headers);
        is_page.then_some(fallback)
    }

    /// Opens a file, or fails with 404 if it does not exist.
    async fn require_file(&self, name: String) -> Result<FoundFile, Error> {
        let result = self.file(name).await;
        let found = result.map_err(|error| self.read_error(error))?;
        found.ok_or_else(|| Error::new(ErrorKind::NoFile))
    }

    fn no_index_error(&self) -> Error {
        let error = Error::new(ErrorKind::Forbidden).with_detail("this folder has no index");
        self.with_error_headers(error)
    }

    fn method_not_allowed(&self) -> Error {
        let error = Error::new(ErrorKind::MethodNotAllowed)
            .with_detail("this path takes GET, HEAD")
            .with_header(header::ALLOW, HeaderValue::from_static("GET, HEAD"));
        self.with_error_headers(error)
    }

    /// Warns about problems with `root` and `fallback`. Missing paths are not errors, because they
    /// may be created before the first request.
    fn warn(&self, setup: &Setup) {
        let root = self.root.path();
        let Some(canonical) = root
            .canonicalize()
            .ok()
            .filter(|canonical| canonical.is_dir())
        else {
            let base = if root.is_relative() {
                ", which is relative to the gateway's configuration file, or else to its working directory"
            } else {
                ""
            };
            return setup.warn(
                "/root",
                format!(
                    "`{}` is not a folder, so no file is served: create it, or correct `root`{base}",
                    root.display()
                ),
            );
        };
        if let Some(name) = self
            .fallback
            .as_ref()
            .filter(|name| !canonical.join(name).is_file())
        {
            setup.warn(
                "/fallback",
                format!(
                    "`{}` is not a file: `fallback` is a path below `root`",
                    root.join(name).display()
                ),
            );
        }
    }

    fn with_error_headers(&self, mut error: Error) -> Error {
        for (name, value) in &self.error_headers {
            error = error.with_header(name.clone(), value.clone());
        }
        error
    }

    async fn look_up(&self, name: &str, has_slash: bool) -> io::Result<Lookup> {
        let mut may_be_folder = true;
        for candidate in &self.candidates {
            let found = match candidate {
                Candidate::File if !has_slash => match self.root.open(name).await? {
                    Entry::File(file) => Lookup::File(FoundFile {
                        name: name.to_owned(),
                        file,
                    }),
                    other => {
                        may_be_folder = matches!(other, Entry::Folder);
                        Lookup::Missing
                    }
                },
                Candidate::Index if may_be_folder => self.look_up_index(name, has_slash).await?,
                Candidate::Pattern(pattern) => match pattern.apply(name, has_slash) {
                    Some(name) => self.file(name).await?.map_or(Lookup::Missing, Lookup::File),
                    None => Lookup::Missing,
                },
                Candidate::Fixed(name) => {
                    let found = self.file(name.clone()).await?;
                    found.map_or(Lookup::Missing, Lookup::File)
                }
                Candidate::File | Candidate::Index => Lookup::Missing,
            };
            if !matches!(found, Lookup::Missing) {
                return Ok(found);
            }
        }
        Ok(Lookup::Missing)
    }

    /// Tries only the fixed `try_files` entries, for a path that is not a servable file name.
    async fn look_up_fixed(&self) -> io::Result<Lookup> {
        for candidate in &self.candidates {
            if let Candidate::Fixed(name) = candidate
                && let Some(found) = self.file(name.clone()).await?
            {
                return Ok(Lookup::File(found));
            }
        }
        Ok(Lookup::Missing)
    }

    async fn look_up_index(&self, name: &str, has_slash: bool) -> io::Result<Lookup> {
        for index in &self.index {
            let slash = if name.is_empty() { "" } else { "/" };
            if let Some(found) = self.file([name, slash, index].concat()).await? {
                return Ok(if has_slash {
                    Lookup::File(found)
                } else {
                    Lookup::Folder(found)
                });
            }
        }
        let needs_folders = self.forbids_folders || self.lists_folders;
        if needs_folders && matches!(self.root.open(name).await?, Entry::Folder) {
            return Ok(Lookup::FolderWithoutIndex);
        }
        Ok(Lookup::Missing)
    }

    async fn file(&self, name: String) -> io::Result<Option<FoundFile>> {
        Ok(match self.root.open(&name).await? {
            Entry::File(file) => Some(FoundFile { name, file }),
            _ => None,
        })
    }

    async fn list(&self, ctx: &Exchange, folder: &str, head: Parts) -> Result<Response, Error> {
        let path = original_path(&head).to_string();
        let files = self.clone();
        let ctx = ctx.clone();
        let requested = folder.to_owned();
        let req = Request::from_parts(head, Body::empty());
        let is_protected = move |entry: &str| {
            let name = format!("{requested}/{entry}");
            let aliases = files.aliases(name.trim_start_matches('/'), &requested);
            aliases::is_protected(&ctx, &req, &requested, &aliases)
        };
        let response = listing::respond(&self.root, folder, &path, is_protected).await;
        let mut response = response.map_err(|error| self.read_error(error))?;
        response.extensions_mut().insert(FromFiles);
        Ok(response)
    }

    fn redirect_to_folder(&self, ctx: &Exchange, head: Parts) -> Result<Response, Error> {
        let mut response = trailing_slash_redirect(ctx, &original_path(&head), head.uri.query());
        if let Some(origin) = &self.redirect_origin {
            origin.make_absolute(ctx, head, response.headers_mut())?;
        }
        if self.is_strict {
            *response.status_mut() = StatusCode::MOVED_PERMANENTLY;
        }
        response.extensions_mut().insert(FromFiles);
        Ok(response)
    }

    async fn respond(&self, found: FoundFile, head: Parts) -> Result<Response, Error> {
        let is_fallback = !self.is_strict && self.fallback.as_ref() == Some(&found.name);
        let response = self.responder.respond(&self.root, found, head).await;
        let mut response: http::Response<Body> =
            response.map_err(|error| self.read_error(error))?;
        let forbids_storing =
            |value: &HeaderValue| value.to_str().is_ok_and(|text| text.contains("no-store"));
        let cache_control = match self.cache_control.clone() {
            // The fallback page references one release's assets, so browsers must revalidate it.
            configured if is_fallback && !configured.as_ref().is_some_and(forbids_storing) => {
                Some(HeaderValue::from_static("no-cache"))
            }
            configured => configured,
        };
        if response.status().is_client_error() {
            return Ok(response);
        }
        response.extensions_mut().insert(FromFiles);
        if let Some(value) = cache_control {
            response.headers_mut().insert(header::CACHE_CONTROL, value);
        }
        if let Some(headers) = &self.headers {
            headers.apply(response.headers_mut());
        }
        Ok(response)
    }

    fn read_error(&self, error: io::Error) -> Error {
        let cause = format!(
            "cannot read a file in `{}`: {error}",
            self.root.path().display()
        );
        let failed = Error::new(ErrorKind::Internal).with_cause(cause);
        match error.kind() {
            // This requires operator action, so it is logged as an internal error.
            io::ErrorKind::PermissionDenied => failed
                .with_status(StatusCode::FORBIDDEN)
                .with_detail("the gateway has no permission to read this file"),
            _ => failed,
        }
    }
}

fn download_prefix(config: &FilesConfig) -> Result<Option<Prefix>, FieldError> {
    let Some(path) = &config.accel_redirect else {
        return Ok(None);
    };
    let has_fallback = config.fallback.as_ref().is_some_and(|file| file != "none");
    let has_names = !config.try_files.is_empty() || config.index != index_html();
    if has_fallback || has_names || config.strict || config.listing {
        let detail = "the upstream names the file, so `fallback`, `index`, `listing`, `strict` and `try_files` have no effect: move them to a separate `files` plugin";
        return Err(FieldError::new("/accel_redirect", detail));
    }
    Prefix::new(path).map(Some)
}

fn error_headers(configured: &BTreeMap<String, String>) -> Result<HeaderMap, FieldError> {
    let mut headers = HeaderMap::new();
    if let Some(operations) = header_operations("/error_headers", configured)? {
        operations.apply(&mut headers);
    }
    Ok(headers)
}

fn header_operations(
    pointer: &str,
    headers: &BTreeMap<String, String>,
) -> Result<Option<HeaderOperations>, FieldError> {
    if headers.is_empty() {
        return Ok(None);
    }
    let none = BTreeMap::new();
    let operations = HeaderOperations::new(Operations {
        remove: &[],
        rename: &none,
        replace: headers,
        add: headers,
        append: &none,
    });
    operations
        .map(Some)
        .map_err(|error: FieldError| FieldError::new(pointer, error.to_string()))
}

fn is_read(method: &Method) -> bool {
    matches!(*method, Method::GET | Method::HEAD)
}

/// Whether to redirect to the directory path with a trailing slash, so that relative links in the
/// index work. The route must also match the redirected request.
fn needs_slash(ctx: &Exchange, head: &Parts) -> bool {
    let path = original_path(head);
    let is_catch_all = |pattern: &String| {
        pattern.ends_with("**") || pattern.contains("{*") || pattern.starts_with('~')
    };
    let covers = |paths: &[String]| {
        paths.iter().any(is_catch_all) && paths.iter().all(|pattern| *pattern != path)
    };
    !path.ends_with('/') && ctx.route().is_none_or(|route| covers(&route.paths))
}

/// Whether the request is for a script, image, JSON or similar asset, for which an HTML fallback is
/// useless.
fn is_asset(name: &str, headers: &HeaderMap) -> bool {
    let accept = headers
        .get(header::ACCEPT)
        .and_then(|value| value.to_str().ok());
    let is_page = |text: &str| text.contains("text/html");
    let wants_json = accept.is_some_and(|accept| accept.contains("json"));
    !accept.is_some_and(is_page)
        && (wants_json || file_media_type(name).is_some_and(|known| !is_page(known)))
}
