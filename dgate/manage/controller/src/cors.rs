//! Builds the `cors` plugin configuration for both Kubernetes and Docker. The fields follow the
//! Gateway API CORS filter.

use serde::Deserialize;
use serde_json::{Value, json};

#[derive(Debug, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Cors {
    pub(crate) allow_origins: Vec<String>,
    pub(crate) allow_methods: Vec<String>,
    pub(crate) allow_headers: Vec<String>,
    pub(crate) expose_headers: Vec<String>,
    pub(crate) allow_credentials: bool,
    pub(crate) max_age: Option<u32>,
}

impl Cors {
    /// Returns the plugin configuration. Browsers treat `*` literally when credentials are allowed,
    /// so wildcards are converted to equivalent settings.
    pub(crate) fn to_config(&self) -> Value {
        let has_star = |list: &[String]| list.iter().any(|item| item == "*");
        let mut config = json!({
            "allow_origins": self.allow_origins,
            "allow_credentials": self.allow_credentials,
        });
        if has_star(&self.allow_origins) {
            config["allow_origins"] = json!([if self.allow_credentials { "/.+/" } else { "*" }]);
        }
        if has_star(&self.allow_methods) {
            config["allow_any_method"] = json!(true);
        } else if !self.allow_methods.is_empty() {
            config["allow_methods"] = json!(self.allow_methods);
        }
        if has_star(&self.allow_headers) {
            config["allow_any_header"] = json!(true);
        } else {
            config["allow_headers"] = json!(self.allow_headers);
        }
        let exposed = self.expose_headers.iter();
        let exposed: Vec<_> = exposed
            .filter(|name| *name != "*" || !self.allow_credentials)
            .collect();
        config["expose_headers"] = json!(exposed);
        if let Some(seconds) = self.max_age {
            config["max_age"] = json!(format!("{seconds}s"));
        }
        config
    }
}
