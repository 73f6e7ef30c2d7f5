//! Narrows a long list of conditions, such as one route for each tenant, to those that a request
//! may meet. Each item is filed under the one of its conditions that the fewest items share.

use super::{Matcher, Matchers};
use crate::values::query;
use crate::values::regex_filter::RegexFilter;
use http::HeaderMap;
use smallvec::SmallVec;
use std::collections::HashMap;

/// Minimum number of different conditions. Fewer are faster to check one by one.
const MIN_CONDITIONS: usize = 16;

type Positions = SmallVec<usize, 8>;

/// An index of a list of [`Matchers`], as [`Matchers::parse`] creates them.
#[derive(Debug, Default)]
pub struct MatcherIndex {
    headers: HashMap<String, ValueIndex>,
    parameters: HashMap<String, ValueIndex>,
    /// The items without conditions.
    unconditional: Positions,
    len: usize,
}

/// The items that are filed under one header or query parameter.
#[derive(Debug, Default)]
struct ValueIndex {
    by_value: HashMap<Box<[u8]>, Vec<usize>>,
    regexes: RegexFilter,
    /// The item for each expression in `regexes`.
    by_regex: Vec<usize>,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Field<'m> {
    Header(&'m str),
    Parameter(&'m str),
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Condition<'m> {
    field: Field<'m>,
    is_regex: bool,
    source: &'m str,
}

impl<'m> Condition<'m> {
    fn new(field: Field<'m>, matcher: &'m Matcher) -> Self {
        let (is_regex, source) = matcher.source();
        Self {
            field,
            is_regex,
            source,
        }
    }
}

fn conditions(item: &Matchers) -> impl Iterator<Item = Condition<'_>> {
    let headers = item
        .headers
        .iter()
        .map(|(name, matcher)| Condition::new(Field::Header(name.as_str()), matcher));
    let parameters = item
        .query
        .iter()
        .map(|(name, matcher)| Condition::new(Field::Parameter(name), matcher));
    headers.chain(parameters)
}

impl MatcherIndex {
    /// Indexes a list. Returns `None` if checking each item is faster.
    pub fn new<'m>(items: impl Iterator<Item = &'m Matchers> + Clone) -> Option<Self> {
        let mut uses: HashMap<Condition<'m>, usize> = HashMap::new();
        for condition in items.clone().flat_map(conditions) {
            *uses.entry(condition).or_default() += 1;
        }
        if uses.len() < MIN_CONDITIONS {
            return None;
        }
        let mut index = Self::default();
        let mut regexes: HashMap<Field<'m>, Vec<&'m str>> = HashMap::new();
        for (position, item) in items.enumerate() {
            index.len += 1;
            let rarest = conditions(item)
                .min_by_key(|condition| (uses.get(condition).copied(), condition.is_regex));
            let Some(condition) = rarest else {
                index.unconditional.push(position);
                continue;
            };
            let values = index.values_mut(condition.field);
            if condition.is_regex {
                values.by_regex.push(position);
                let sources = regexes.entry(condition.field).or_default();
                sources.push(condition.source);
            } else {
                let value = condition.source.as_bytes().into();
                values.by_value.entry(value).or_default().push(position);
            }
        }
        for (field, sources) in regexes {
            index.values_mut(field).regexes = RegexFilter::new(&sources);
        }
        Some(index)
    }

    fn values_mut(&mut self, field: Field<'_>) -> &mut ValueIndex {
        match field {
            Field::Header(name) => self.headers.entry(name.to_owned()).or_default(),
            Field::Parameter(name) => self.parameters.entry(name.to_owned()).or_default(),
        }
    }

    /// Returns the positions of the items that a request may match, in ascending order. Check each
    /// of them with [`Matchers::matches`].
    pub fn candidates(
        &self,
        headers: &HeaderMap,
        query: Option<&str>,
    ) -> impl Iterator<Item = usize> + use<> {
        let mut found = self.unconditional.clone();
        // The limit keeps repeated values from multiplying the work.
        let mut add = |values: &ValueIndex, value: &[u8]| {
            if found.len() <= self.len {
                values.add_candidates(value, &mut found);
            }
        };
        for (name, value) in headers {
            if let Some(values) = self.headers.get(name.as_str()) {
                add(values, value.as_bytes());
            }
        }
        if !self.parameters.is_empty() {
            for parameter in query::parameters(query.unwrap_or_default()) {
                if let Some(values) = self.parameters.get(&*parameter.name()) {
                    add(values, parameter.value().as_bytes());
                }
            }
        }
        if found.len() > self.len {
            found = (0..self.len).collect();
        }
        found.sort_unstable();
        found.dedup();
        found.into_iter()
    }
}

impl ValueIndex {
    fn add_candidates(&self, value: &[u8], found: &mut Positions) {
        found.extend(self.by_value.get(value).into_iter().flatten().copied());
        self.regexes
            .visit_candidates(value, |regex| found.push(self.by_regex[regex]));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::{HeaderName, HeaderValue};

    fn item(number: usize) -> Matchers {
        let tenant = format!("t {}", number / 7);
        let cookie = format!(r"/\btenant={tenant}(;|$)/");
        let feature = format!("x-feature-{}", number / 7);
        let mut headers: Vec<(&str, &str)> = Vec::new();
        let mut query: Vec<(&str, &str)> = Vec::new();
        match number % 7 {
            0 => headers.push(("x-tenant", tenant.as_str())),
            1 => query.push(("tenant id", tenant.as_str())),
            2 => headers.push(("cookie", cookie.as_str())),
            3 => query.push(("tenant id", cookie.as_str())),
            4 => headers.push((feature.as_str(), "//")),
            5 => headers.extend([("x-region", "eu"), ("x-tenant", tenant.as_str())]),
            _ if number == 6 => {}
            _ => headers.push(("x-region", "us")),
        }
        Matchers::parse(headers, query).unwrap()
    }

    #[test]
    fn finds_the_same_items_as_a_scan() {
        let items: Vec<_> = (0..70).map(item).collect();
        let index = MatcherIndex::new(items.iter()).unwrap();
        let mut random = fastrand::Rng::with_seed(1);
        for _ in 0..300 {
            let mut headers = HeaderMap::new();
            let mut query = String::new();
            for _ in 0..random.usize(..20) {
                let tenant = random.usize(..12);
                let (name, value) = match random.usize(..7) {
                    0 => ("x-tenant".to_owned(), format!("t {tenant}")),
                    1 => ("cookie".to_owned(), format!("a=b; tenant=t {tenant}")),
                    2 => ("cookie".to_owned(), format!("tenant=t {tenant}; a=é")),
                    3 => (format!("x-feature-{tenant}"), String::new()),
                    4 => ("x-region".to_owned(), ["eu", "us"][tenant % 2].to_owned()),
                    kind => {
                        let prefix = if kind == 5 { "" } else { "tenant%3D" };
                        query += &format!("&tenant%20id={prefix}t+{tenant}");
                        continue;
                    }
                };
                let value = HeaderValue::from_bytes(value.as_bytes()).unwrap();
                headers.append(name.parse::<HeaderName>().unwrap(), value);
            }
            let query = Some(query.as_str());
            let matches = |position: &usize| items[*position].matches(&headers, query);
            let found: Vec<_> = index.candidates(&headers, query).filter(matches).collect();
            let expected: Vec<_> = (0..items.len()).filter(matches).collect();
            assert_eq!(found, expected, "{headers:?} {query:?}");
        }
        let candidates = index.candidates(&HeaderMap::new(), Some("tenant+id=t+2"));
        assert_eq!(candidates.collect::<Vec<_>>(), [6, 15]);
    }
}
