//! Parses a Traefik router rule into disjunctive normal form. For example, `A && !(B && C)` becomes
//! the alternatives `A && !B` and `A && !C`, each of which can be expressed as one route.

use super::budget::Budget;
use super::matcher::{Alternative, Matcher, Term};
use std::rc::Rc;

const MAX_LENGTH: usize = 32 << 10;
const MAX_ALTERNATIVES: usize = 256;
const MAX_DEPTH: usize = 32;

/// A disjunction of conjunctions: a request must satisfy every term in at least one list.
type Disjunction = Vec<Vec<Term>>;

pub(super) fn parse(rule: &str, budget: &Budget) -> Result<Vec<Alternative>, String> {
    if rule.len() > MAX_LENGTH {
        return Err(format!(
            "it is longer than {} KiB: split the router",
            MAX_LENGTH >> 10
        ));
    }
    let mut parser = Parser {
        rest: rule,
        depth: 0,
        is_negated: false,
        budget,
    };
    let choices = parser.parse_or()?;
    if !parser.rest.trim().is_empty() {
        return Err(parser.expected("`&&` or `||`"));
    }
    choices
        .iter()
        .filter_map(|terms| Alternative::from_terms(terms, budget).transpose())
        .collect()
}

#[derive(Clone, Copy, PartialEq)]
enum Operator {
    And,
    Or,
}

struct Parser<'r> {
    rest: &'r str,
    depth: usize,
    /// Whether an odd number of `!` operators applies. If so, `&&` and `||` are swapped (De
    /// Morgan's laws).
    is_negated: bool,
    budget: &'r Budget,
}

impl Parser<'_> {
    fn consume(&mut self, token: &str) -> bool {
        let rest = self.rest.trim_start().strip_prefix(token);
        self.rest = rest.unwrap_or(self.rest);
        rest.is_some()
    }

    fn require(&mut self, token: &str) -> Result<(), String> {
        if self.consume(token) {
            Ok(())
        } else {
            Err(self.expected(&format!("`{token}`")))
        }
    }

    fn expected(&self, what: &str) -> String {
        match self.rest.trim() {
            "" => format!("expected {what} at its end"),
            rest => format!("expected {what} before `{rest}`"),
        }
    }

    fn join(
        &self,
        mut left: Disjunction,
        operator: Operator,
        right: Disjunction,
    ) -> Result<Disjunction, String> {
        if (operator == Operator::Or) != self.is_negated {
            check_count(left.len() + right.len())?;
            left.extend(right);
            return Ok(left);
        }
        check_count(left.len() * right.len())?;
        let mut pairs = Vec::new();
        for first in &left {
            for other in &right {
                let terms = [&first[..], &other[..]].concat();
                self.budget.spend(size_of_val(&terms[..]))?;
                pairs.push(terms);
            }
        }
        Ok(pairs)
    }

    fn parse_or(&mut self) -> Result<Disjunction, String> {
        let mut choices = self.parse_and()?;
        while self.consume("||") {
            let next = self.parse_and()?;
            choices = self.join(choices, Operator::Or, next)?;
        }
        Ok(choices)
    }

    fn parse_and(&mut self) -> Result<Disjunction, String> {
        let mut choices = self.parse_operand()?;
        while self.consume("&&") {
            let next = self.parse_operand()?;
            choices = self.join(choices, Operator::And, next)?;
        }
        Ok(choices)
    }

    fn parse_operand(&mut self) -> Result<Disjunction, String> {
        self.depth += 1;
        if self.depth > MAX_DEPTH {
            return Err(format!("it is nested more than {MAX_DEPTH} times"));
        }
        let alternatives = if self.consume("!") {
            self.is_negated = !self.is_negated;
            let inner = self.parse_operand()?;
            self.is_negated = !self.is_negated;
            inner
        } else if self.consume("(") {
            let inner = self.parse_or()?;
            self.require(")")?;
            inner
        } else {
            self.matcher()?
        };
        self.depth -= 1;
        Ok(alternatives)
    }

    fn matcher(&mut self) -> Result<Disjunction, String> {
        let text = self.rest.trim_start();
        let (name, rest) = text.split_at(
            text.find(|c: char| !c.is_ascii_alphabetic())
                .unwrap_or(text.len()),
        );
        if name.is_empty() {
            return Err(self.expected("a matcher such as `Host`"));
        }
        self.rest = rest;
        self.require("(")?;
        let mut values = vec![self.parse_string()?];
        while self.consume(",") {
            values.push(self.parse_string()?);
            check_count(values.len())?;
        }
        self.require(")")?;
        let terms = Matcher::from_call(name, &values, self.budget)?
            .into_iter()
            .map(|matcher| Term {
                matcher: Rc::new(matcher),
                must_match: !self.is_negated,
            });
        if self.is_negated {
            return Ok(vec![terms.collect()]);
        }
        Ok(terms.map(|term| vec![term]).collect())
    }

    fn parse_string(&mut self) -> Result<String, String> {
        let quote = ["`", "\""].into_iter().find(|quote| self.consume(quote));
        let split = quote
            .and_then(|quote| self.rest.split_once(quote))
            .filter(|(text, _)| !text.is_empty());
        let (text, rest) = split.ok_or_else(|| self.expected("a string in backticks"))?;
        self.rest = rest;
        if quote == Some("`") {
            return Ok(text.to_owned());
        }
        serde_json::from_str(&format!("\"{text}\""))
            .map_err(|_| format!("\"{text}\" has an invalid escape: write it between backticks"))
    }
}

fn check_count(count: usize) -> Result<(), String> {
    if count > MAX_ALTERNATIVES {
        return Err(format!(
            "it has more than {MAX_ALTERNATIVES} combinations of hosts and paths: split the router"
        ));
    }
    Ok(())
}
