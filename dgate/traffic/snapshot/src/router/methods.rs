//! Compact sets of HTTP methods.

use http::Method;

/// The methods of RFC 9110 §9 and PATCH, in the order of `Allow`.
const STANDARD: [Method; 9] = [
    Method::GET,
    Method::HEAD,
    Method::POST,
    Method::PUT,
    Method::PATCH,
    Method::DELETE,
    Method::OPTIONS,
    Method::TRACE,
    Method::CONNECT,
];

/// A set of HTTP methods, or a wildcard that matches all methods. Standard methods are stored as
/// bits and extension methods in a list.
///
/// A set contains exactly the configured methods, and only [`Methods::all`] contains unknown ones.
/// The `HEAD` that `GET` implies is kept apart, so that it causes no conflict with a route for `HEAD`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Methods {
    all: bool,
    /// Bit *n* represents `STANDARD[n]`.
    standard: u16,
    /// The bits of the methods that a route accepts although it does not list them.
    implied: u16,
    /// Sorted, without standard methods.
    others: Vec<Method>,
}

impl Methods {
    /// All methods, including unknown ones.
    pub fn all() -> Self {
        Self {
            all: true,
            ..Self::default()
        }
    }

    /// Whether this is [`Methods::all`].
    pub fn is_all(&self) -> bool {
        self.all
    }

    /// Whether the set is empty.
    pub fn is_empty(&self) -> bool {
        !self.all && self.standard == 0 && self.others.is_empty()
    }

    /// Whether the set contains a method.
    #[inline]
    pub fn contains(&self, method: &Method) -> bool {
        self.all
            || match bit(method) {
                0 => self.others.contains(method),
                bit => self.standard & bit != 0,
            }
    }

    /// Makes a route that lists `GET` accept `HEAD` too (RFC 9110 §9.3.2).
    pub(crate) fn with_implied_head(mut self) -> Self {
        if self.contains(&Method::GET) {
            self.implied = bit(&Method::HEAD);
        }
        self
    }

    /// Whether the set contains or implies a method.
    #[inline]
    pub(crate) fn accepts(&self, method: &Method) -> bool {
        self.contains(method) || self.implied & bit(method) != 0
    }

    /// Whether the set lists `HEAD` without `GET`.
    pub(crate) fn has_separate_head(&self) -> bool {
        self.contains(&Method::HEAD) && !self.contains(&Method::GET)
    }

    /// Adds a method.
    pub fn insert(&mut self, method: Method) {
        match bit(&method) {
            0 => {
                let index = self
                    .others
                    .binary_search_by(|other| other.as_str().cmp(method.as_str()));
                if let Err(index) = index {
                    self.others.insert(index, method);
                }
            }
            bit => self.standard |= bit,
        }
    }

    /// Adds the methods of another set.
    pub fn extend_from(&mut self, other: &Self) {
        self.all |= other.all;
        self.standard |= other.standard | other.implied;
        for method in &other.others {
            self.insert(method.clone());
        }
    }

    /// The union of both sets.
    #[must_use]
    pub fn union(&self, other: &Self) -> Self {
        let mut union = self.clone();
        union.extend_from(other);
        union
    }

    /// Whether both sets have a common method.
    pub fn overlaps(&self, other: &Self) -> bool {
        (self.all && !other.is_empty())
            || (other.all && !self.is_empty())
            || self.standard & other.standard != 0
            || self
                .others
                .iter()
                .any(|method| other.others.contains(method))
    }

    /// Returns the method names, or an empty list for the wildcard.
    pub(crate) fn names(&self) -> Vec<String> {
        if self.is_all() {
            return Vec::new();
        }
        self.allow_header().split(", ").map(str::to_owned).collect()
    }

    /// The value of an `Allow` header: `GET, HEAD, POST`. For all methods, it lists the standard
    /// ones.
    pub fn allow_header(&self) -> String {
        let standard = STANDARD.iter().filter(|method| self.contains(method));
        let names: Vec<&str> = standard.chain(&self.others).map(Method::as_str).collect();
        names.join(", ")
    }
}

impl FromIterator<Method> for Methods {
    fn from_iter<I: IntoIterator<Item = Method>>(methods: I) -> Self {
        let mut set = Self::default();
        methods.into_iter().for_each(|method| set.insert(method));
        set
    }
}

/// The bit of a standard method. 0 for other methods.
#[inline]
fn bit(method: &Method) -> u16 {
    match *method {
        Method::GET => 1,
        Method::HEAD => 1 << 1,
        Method::POST => 1 << 2,
        Method::PUT => 1 << 3,
        Method::PATCH => 1 << 4,
        Method::DELETE => 1 << 5,
        Method::OPTIONS => 1 << 6,
        Method::TRACE => 1 << 7,
        Method::CONNECT => 1 << 8,
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(names: &[&str]) -> Methods {
        names
            .iter()
            .map(|name| name.parse::<Method>().unwrap())
            .collect()
    }

    #[test]
    fn bits_represent_the_standard_methods() {
        for (at, method) in STANDARD.iter().enumerate() {
            assert_eq!(bit(method), 1 << at);
        }
    }

    #[test]
    fn sets_contain_exactly_the_configured_methods() {
        let read = set(&["GET"]);
        assert!(read.contains(&Method::GET) && !read.contains(&Method::HEAD));
        let purge: Method = "PURGE".parse().unwrap();
        assert!(set(&["PURGE"]).contains(&purge) && Methods::all().contains(&purge));
        assert!(!read.contains(&purge) && Methods::default().is_empty());
    }

    #[test]
    fn unions_and_overlaps() {
        let both = set(&["POST", "PURGE", "GET"]).union(&set(&["HEAD", "BAN", "PURGE"]));
        assert_eq!(both.allow_header(), "GET, HEAD, POST, BAN, PURGE");
        assert!(both.overlaps(&set(&["BAN"])) && both.overlaps(&Methods::all()));
        assert!(!set(&["GET"]).overlaps(&set(&["POST", "BAN"])));
        assert!(!Methods::all().overlaps(&Methods::default()));
        assert!(Methods::all().allow_header().starts_with("GET, HEAD, POST"));
    }
}
