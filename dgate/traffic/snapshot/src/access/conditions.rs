//! Generates headers and query strings that satisfy route conditions, for the access audit's sample
//! requests.

use super::regex_samples::samples;
use dgate_core::matcher::regex_text;
use dgate_model::resource::Route;
use http::{HeaderMap, HeaderName, HeaderValue};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use std::rc::Rc;

/// Maximum number of samples for the conditions of two routes.
const MAX_SAMPLES: usize = 8;

const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');

/// The headers and the query of a sample request.
#[derive(Default, PartialEq)]
pub(super) struct ConditionSample {
    pub(super) headers: HeaderMap,
    query: Vec<String>,
}

/// Counts a route's header and query conditions.
pub(super) fn count(route: &Route) -> usize {
    route.headers.len() + route.query.len() + usize::from(route.query_string.is_some())
}

impl ConditionSample {
    /// Returns at least one sample that probably satisfies the conditions of both routes.
    pub(super) fn for_routes(one: &Route, other: &Route) -> Vec<Rc<Self>> {
        let mut all: Vec<Rc<Self>> = Vec::new();
        for index in 0..MAX_SAMPLES {
            let mut sample = Self::default();
            sample.add(one, index);
            sample.add(other, index);
            if all.last().is_some_and(|last| **last == sample) {
                break;
            }
            all.push(Rc::new(sample));
        }
        all
    }

    pub(super) fn query(&self) -> Option<String> {
        (!self.query.is_empty()).then(|| self.query.join("&"))
    }

    /// Adds values for the route's conditions. A header or parameter may be repeated, because one
    /// matching value is enough.
    fn add(&mut self, route: &Route, index: usize) {
        for (name, condition) in &route.headers {
            if let Ok(name) = HeaderName::try_from(name.as_str())
                && let Ok(value) = HeaderValue::from_bytes(value_for(condition, index).as_bytes())
            {
                // If the header map is full, the sample fails the condition, which the audit
                // reports.
                let _ = self.headers.try_append(name, value);
            }
        }
        if let Some(condition) = &route.query_string {
            self.add_to_query(value_for(condition, index));
        }
        for (name, condition) in &route.query {
            let value = value_for(condition, index);
            let name = utf8_percent_encode(name, ENCODED);
            self.add_to_query(format!("{name}={}", utf8_percent_encode(&value, ENCODED)));
        }
    }

    fn add_to_query(&mut self, part: String) {
        if !part.is_empty() && !self.query.contains(&part) {
            self.query.push(part);
        }
    }
}

/// Returns a value that satisfies `condition`. For a regular expression, this is sample number
/// `index`, or the last sample if there are fewer.
fn value_for(condition: &str, index: usize) -> String {
    let Some(regex) = regex_text(condition) else {
        return condition.to_owned();
    };
    let mut values = samples(regex);
    values.truncate(index + 1);
    values.pop().unwrap_or_default()
}
