//! Finds an operation's parameters in a request, and validates them.

mod field;
mod form;
mod shape;

pub(crate) use form::Form;
pub(crate) use shape::ShapeCache;

use crate::document::{Document, entries};
use crate::media::is_json;
use crate::schema::{SchemaCompiler, SchemaId, Schemas};
use crate::violation::{MAX_VIOLATIONS, Violation};
use dgate_core::authenticate::{original_header_values, original_uri};
use dgate_core::{Exchange, cookie, query};
use field::{Escaping, Field, Syntax, check_interpretations, parse_json};
use http::{HeaderMap, HeaderName, header};
use serde_json::Value;
use shape::{Shape, Types};
use std::borrow::Cow;
use std::sync::Arc;

/// OpenAPI describes these headers elsewhere, and ignores parameters with their names.
const IGNORED_HEADERS: [&str; 3] = ["accept", "authorization", "content-type"];

/// Where a parameter appears in a request (OpenAPI's `in`).
#[derive(PartialEq)]
enum Location {
    /// The position among the variables of the path template.
    Path(usize),
    Query,
    Header(HeaderName),
    Cookie,
}

impl Location {
    fn as_str(&self) -> &'static str {
        match self {
            Self::Path(_) => "path",
            Self::Query => "query",
            Self::Header(_) => "header",
            Self::Cookie => "cookie",
        }
    }
}

/// The OpenAPI serialization styles that need special handling.
#[derive(PartialEq)]
enum Style {
    Plain,
    /// A path value such as `.5`.
    Label,
    /// A path value such as `;id=5`.
    Matrix,
    /// Each property of an object is a parameter of its own.
    ExplodedObject,
    Json,
}

/// A decoded name with its undecoded value.
type Pair<'r> = (Cow<'r, str>, &'r str);

fn query_pairs(text: &str) -> Vec<Pair<'_>> {
    query::parameters(text)
        .map(|pair| (pair.name(), pair.raw_value))
        .collect()
}

pub(crate) struct Parameter {
    name: String,
    location: Location,
    style: Style,
    syntax: Syntax,
    is_required: bool,
    allows_empty: bool,
    /// The JSON types that the schema allows, which guide the conversion from strings.
    shape: Arc<Shape>,
    schema: SchemaId,
}

impl Parameter {
    /// Reads a Parameter Object. `variables` are the names in the path template.
    pub(crate) fn new<'a>(
        document: &Document<'a>,
        definition: &'a Value,
        variables: &[String],
        schemas: &mut SchemaCompiler<'a>,
        shapes: &mut ShapeCache,
    ) -> Option<Self> {
        let name = definition["name"].as_str().unwrap_or_default();
        let location = match definition["in"].as_str().filter(|_| !name.is_empty()) {
            Some("path") => variables
                .iter()
                .position(|known| known == name)
                .map(Location::Path),
            Some("query") => Some(Location::Query),
            Some("header") if IGNORED_HEADERS.contains(&name.to_lowercase().as_str()) => {
                return None;
            }
            Some("header") => name.parse().ok().map(Location::Header),
            Some("cookie") => Some(Location::Cookie),
            _ => None,
        };
        let Some(location) = location else {
            document.warn(
                definition,
                "`name` and `in` identify no part of the request",
            );
            return None;
        };
        let content = entries(&definition["content"]).next();
        let style_name = definition["style"].as_str().unwrap_or("form");
        let is_known_style = matches!(
            style_name,
            "form"
                | "simple"
                | "label"
                | "matrix"
                | "spaceDelimited"
                | "pipeDelimited"
                | "deepObject"
        );
        let schema = match content {
            None if is_known_style => &definition["schema"],
            Some((name, media)) if is_json(name) || name == "text/plain" => &media["schema"],
            _ => {
                document.warn(
                    definition,
                    "the parameter's style or media type is not supported",
                );
                &Value::Null
            }
        };
        let shape = shapes.get(document, &[schema], 0);
        let syntax = parameter_syntax(definition, &location);
        let is_object = shape.allows(Types::OBJECT) && !shape.allows(Types::SCALAR);
        let style = match (&location, style_name) {
            _ if content.is_some_and(|(name, _)| is_json(name)) => Style::Json,
            (Location::Path(_), "label") => Style::Label,
            (Location::Path(_), "matrix") => Style::Matrix,
            (Location::Query | Location::Cookie, "form") if syntax.explode && is_object => {
                Style::ExplodedObject
            }
            _ => Style::Plain,
        };
        let is_required = definition["required"] == true;
        // A form sends its blank inputs too, and Django treats such a filter as absent.
        let allows_empty = definition["allowEmptyValue"]
            .as_bool()
            .unwrap_or(location == Location::Query && !is_required);
        Some(Self {
            name: name.to_owned(),
            location,
            style,
            syntax,
            is_required,
            allows_empty,
            shape,
            schema: schemas.add(schema),
        })
    }

    fn check_path(&self, raw: &str, schemas: &Schemas) -> Result<(), String> {
        let values = match self.style {
            Style::Label => raw.strip_prefix('.').map(|rest| vec![rest]),
            Style::Matrix => raw
                .strip_prefix(';')
                .and_then(|rest| self.matrix_values(rest)),
            _ => Some(vec![raw]),
        };
        let values = values.ok_or("value is not written in the parameter's style")?;
        self.check(
            &Field {
                values,
                ..Field::default()
            },
            schemas,
        )
    }

    fn matrix_values<'r>(&self, text: &'r str) -> Option<Vec<&'r str>> {
        if self.syntax.explode && self.shape.allows(Types::OBJECT) {
            return Some(vec![text]);
        }
        let pairs = text
            .split(';')
            .map(|pair| pair.split_once('=').unwrap_or((pair, "")));
        pairs
            .map(|(name, raw)| (name == self.name).then_some(raw))
            .collect()
    }

    fn check(&self, field: &Field<'_>, schemas: &Schemas) -> Result<(), String> {
        if field.is_empty() {
            // An exploded object without declared properties is indistinguishable from a missing
            // one.
            let may_be_empty = || {
                self.style == Style::ExplodedObject
                    && schemas
                        .check(&self.schema, Value::Object(Default::default()))
                        .is_ok()
            };
            if self.is_required && !may_be_empty() {
                return Err("the parameter is required".to_owned());
            }
            return Ok(());
        }
        if field.values.len() > 1 && (self.style == Style::Json || !self.shape.allows(Types::ARRAY))
        {
            return Err("the parameter must not be repeated".to_owned());
        }
        let result = match field.values[..] {
            [""] if self.allows_empty && field.children.is_empty() => Ok(()),
            [raw] if self.style == Style::Json => {
                let value = parse_json(&self.syntax.escaping.decode(raw));
                schemas.check(&self.schema, value.map_err(|_| "value is not valid JSON")?)
            }
            _ => check_interpretations(schemas, &self.schema, |interpretation| {
                field.to_json(&self.shape, self.syntax, interpretation)
            }),
        };
        result.map_err(|value| {
            let error = schemas.explain(&value).swap_remove(0);
            match error.pointer.as_str() {
                "" => error.message,
                pointer => format!("{pointer}: {}", error.message),
            }
        })
    }
}

fn parameter_syntax(definition: &Value, location: &Location) -> Syntax {
    let explode = definition["explode"] == true;
    let delimiter = match definition["style"].as_str() {
        Some("label") if explode => Some('.'),
        Some("matrix") if explode => Some(';'),
        _ => Some(','),
    };
    match location {
        Location::Query => Syntax::for_form(definition),
        Location::Cookie => Syntax {
            escaping: Escaping::Percent,
            ..Syntax::for_form(definition)
        },
        Location::Path(_) => Syntax {
            escaping: Escaping::Percent,
            delimiter,
            explode,
        },
        Location::Header(_) => Syntax {
            escaping: Escaping::None,
            delimiter,
            explode,
        },
    }
}

/// An operation's parameters. Parameters stripped by authentication still count as present.
#[derive(Default)]
pub(crate) struct Parameters(Vec<Parameter>);

impl Parameters {
    /// Adds a parameter, or overrides the one that the operation inherits from its path.
    pub(crate) fn insert(&mut self, new: Parameter) {
        let is_header = matches!(new.location, Location::Header(_));
        self.0
            .retain(|known| known.location != new.location || !is_header && known.name != new.name);
        self.0.push(new);
    }

    /// Whether `raw` is valid for the path template's variable with this index.
    pub(crate) fn accepts_path_value(&self, schemas: &Schemas, index: usize, raw: &str) -> bool {
        self.0
            .iter()
            .filter(|parameter| parameter.location == Location::Path(index))
            .all(|parameter| parameter.check_path(raw, schemas).is_ok())
    }

    /// Validates the path and query parameters.
    pub(crate) fn check_url(
        &self,
        schemas: &Schemas,
        ctx: &Exchange,
        variables: &[&str],
        query: &str,
    ) -> Vec<Violation> {
        let pairs = query_pairs(query);
        self.violations(|parameter| match parameter.location {
            Location::Path(index) => {
                parameter.check_path(variables.get(index).copied().unwrap_or_default(), schemas)
            }
            Location::Query => {
                let field = self.extract_field(parameter, &pairs);
                // An authentication plugin may have stripped the parameter, so check the original
                // URL too.
                if field.is_empty()
                    && parameter.is_required
                    && let Some(original) = original_uri(ctx)
                {
                    let pairs = query_pairs(original.query().unwrap_or_default());
                    return parameter.check(&self.extract_field(parameter, &pairs), schemas);
                }
                parameter.check(&field, schemas)
            }
            Location::Header(_) | Location::Cookie => Ok(()),
        })
    }

    /// Validates the header and cookie parameters.
    pub(crate) fn check_headers(
        &self,
        schemas: &Schemas,
        ctx: &Exchange,
        headers: &HeaderMap,
    ) -> Vec<Violation> {
        self.violations(|parameter| match &parameter.location {
            Location::Header(name) => {
                let lines = original_header_values(ctx, headers, name);
                let lines = Vec::from_iter(
                    lines
                        .iter()
                        .map(|line| String::from_utf8_lossy(line.as_bytes())),
                );
                let values = lines.iter().map(|line| &**line).collect();
                parameter.check(
                    &Field {
                        values,
                        ..Field::default()
                    },
                    schemas,
                )
            }
            Location::Cookie => {
                let lines = original_header_values(ctx, headers, &header::COOKIE);
                let mut pairs = Vec::new();
                for cookie in lines.iter().flat_map(cookie::in_line) {
                    let raw =
                        std::str::from_utf8(cookie.value.unwrap_or_default()).unwrap_or("\u{fffd}");
                    pairs.push((String::from_utf8_lossy(cookie.name), raw.trim_matches('"')));
                }
                parameter.check(&self.extract_field(parameter, &pairs), schemas)
            }
            Location::Path(_) | Location::Query => Ok(()),
        })
    }

    fn violations(&self, check: impl Fn(&Parameter) -> Result<(), String>) -> Vec<Violation> {
        let failures = self.0.iter().filter_map(|parameter| {
            let message = check(parameter).err()?;
            Some(Violation::new(
                parameter.location.as_str(),
                &parameter.name,
                &message,
            ))
        });
        failures.take(MAX_VIOLATIONS).collect()
    }

    /// Selects the pairs that belong to a parameter.
    fn extract_field<'r>(&self, parameter: &Parameter, pairs: &[Pair<'r>]) -> Field<'r> {
        let shape = &parameter.shape;
        let can_nest = parameter.style != Style::Json
            && (shape.allows(Types::ARRAY) || shape.allows(Types::OBJECT));
        let mut field = Field::default();
        for (name, raw) in pairs {
            if parameter.style == Style::ExplodedObject && shape.properties.contains_key(&**name) {
                field.child(name).values.push(*raw);
            } else if *name == parameter.name {
                field.values.push(*raw);
            } else if can_nest
                && let Some(brackets) = name.strip_prefix(parameter.name.as_str())
                && brackets.starts_with('[')
                && self.0.iter().all(|other| other.name != *name)
            {
                field.insert(brackets, raw);
            }
        }
        field
    }
}
