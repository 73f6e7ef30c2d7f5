//! Detects query parameters that PHP treats as aliases of a parameter in `set` or `remove`, so that
//! clients cannot supply it. For example, PHP parses `is.admin` and `is_admin[]` as `is_admin`.

use crate::RequestTransformConfig;
use dgate_core::query::parameters;
use dgate_core::wildcard;

/// Matches aliases of the parameters in `set` and `remove`. All names are decoded.
#[derive(Clone, Debug)]
pub(crate) struct QueryAliases {
    /// The names in `set` and `remove` as PHP reads them, without the `[]` of a list.
    protected: Vec<String>,
    /// Names that appear explicitly in an operation other than `remove`, which are never treated as
    /// aliases.
    explicit: Vec<String>,
}

impl QueryAliases {
    /// `None` if `set` and `remove` have no parameters.
    pub(crate) fn new(config: &RequestTransformConfig) -> Option<Self> {
        if config.set.query.is_empty() && config.remove.query.is_empty() {
            return None;
        }
        let names = config.set.query.keys().chain(&config.remove.query);
        let protected = names.map(|name| normalize_php_name(name.trim_end_matches("[]")));
        let mut explicit = config.keep.query.clone().unwrap_or_default();
        for (from, to) in &config.rename.query {
            explicit.extend([from.clone(), to.clone()]);
        }
        for values in [&config.replace, &config.set, &config.add, &config.append] {
            explicit.extend(values.query.keys().cloned());
        }
        let configured_parameters = parameters(config.query_string.as_deref().unwrap_or(""));
        explicit.extend(configured_parameters.map(|parameter| parameter.name().into_owned()));
        Some(Self {
            protected: protected.collect(),
            explicit,
        })
    }

    /// Whether PHP would parse `name` as a protected parameter or one of its elements, unless `name`
    /// is explicitly configured.
    pub(crate) fn contains(&self, name: &str) -> bool {
        let php_name = normalize_php_name(name);
        let variable = php_name.split('[').next().unwrap_or_default();
        let is_inside = |outer: &String| {
            if wildcard::matches(outer, &php_name) || wildcard::matches(outer, variable) {
                return true;
            }
            // PHP ignores any text after the last index.
            let rest = php_name.strip_prefix(outer.as_str());
            rest.is_some_and(|rest| {
                rest.is_empty() || rest.starts_with('[') || outer.ends_with(']')
            })
        };
        self.protected.iter().any(is_inside)
            && !self.explicit.iter().any(|explicit| explicit == name)
    }
}

/// Normalizes a name as PHP does. Leading spaces are ignored and a null byte ends the name. Before
/// the first index, such as `[0]`, spaces, dots and an unclosed `[` become `_`.
fn normalize_php_name(name: &str) -> String {
    let name = name.split_once('\0').map_or(name, |(start, _)| start);
    let name = name.trim_start_matches(' ');
    let first_index = name.find('[').filter(|at| name[*at..].contains(']'));
    let (variable, indexes) = name.split_at(first_index.unwrap_or(name.len()));
    variable.replace([' ', '.', '['], "_") + indexes
}
