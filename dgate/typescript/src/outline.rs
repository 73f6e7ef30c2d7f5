//! Describes the functions at the top level of a module: whether they are used, and what they do
//! with their arguments.

use std::collections::HashMap;

use serde::{Deserialize, Serialize};
use swc_core::ecma::ast::*;
use swc_core::ecma::visit::{Visit, VisitWith};

use crate::argument::used_properties;
use crate::namespaces::declaration;
use crate::position::{LineIndex, Position};
use crate::span::range;

/// A summary of a top-level function. Used by `dgate-js`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Outline {
    pub name: String,
    pub position: Position,
    /// Whether the function is exported or referenced by other code.
    pub is_used: bool,
    /// The methods that the function calls on its first argument.
    pub calls: Vec<(String, Position)>,
    /// The properties accessed on the first argument. `None` if the function may access any, is not
    /// exported, or may be reassigned.
    pub first: Option<Vec<String>>,
    /// The properties accessed on the second argument. `None` if the function may access any.
    pub second: Option<Vec<String>>,
}

/// Summarizes each top-level function declaration, and each function assigned to a top-level
/// variable.
pub(crate) fn outline(module: &Module, lines: &LineIndex<'_>) -> Vec<Outline> {
    let mut uses = UsageCollector::default();
    module.visit_with(&mut uses);
    let mut outlines = Vec::new();
    let has_eval = uses.0.keys().any(|(name, _)| &**name == "eval");
    let mut add = |name: &Ident, is_exported: bool, parameters: Vec<&Pat>, first: Option<_>| {
        let is_referenced = uses
            .0
            .get(&name.to_id())
            .is_some_and(|usage| usage.count > 1);
        let may_be_reassigned = is_referenced || has_eval;
        let find_uses = |pattern: &Pat| uses.0.get(&pattern.as_ident()?.to_id());
        let members = parameters.first().and_then(|first| find_uses(first));
        let members = members.iter().flat_map(|first| &first.members);
        let calls = members.filter(|member| member.is_called);
        // The property list is complete only if every occurrence except the declaration is a member
        // access.
        let second = match parameters.get(1) {
            Some(second) => find_uses(second)
                .filter(|second| second.count == second.members.len() + 1)
                .map(|second| second.members.iter().map(|m| m.name.clone()).collect()),
            None => parameters.iter().all(|item| !item.is_rest()).then(Vec::new),
        };
        outlines.push(Outline {
            name: name.sym.to_string(),
            position: lines.position(range(name).0),
            is_used: is_exported || is_referenced,
            calls: calls
                .map(|member| (member.name.clone(), lines.position(member.offset)))
                .collect(),
            first: first.filter(|_| is_exported && !may_be_reassigned),
            second,
        });
    };
    fn patterns(function: &Function) -> Vec<&Pat> {
        function.params.iter().map(|item| &item.pat).collect()
    }
    for (declared, is_exported) in module.body.iter().filter_map(declaration) {
        if let Decl::Fn(item) = declared {
            let parameters = patterns(&item.function);
            let first = used_properties(&parameters, &item.function.body);
            add(&item.ident, is_exported, parameters, first);
        }
        for item in declared.as_var().iter().flat_map(|var| &var.decls) {
            match (&item.name, item.init.as_deref().map(Expr::unwrap_parens)) {
                (Pat::Ident(name), Some(Expr::Arrow(arrow))) => {
                    let parameters: Vec<_> = arrow.params.iter().collect();
                    let first = used_properties(&parameters, &*arrow.body);
                    add(&name.id, is_exported, parameters, first);
                }
                (Pat::Ident(name), Some(Expr::Fn(value))) => {
                    let parameters = patterns(&value.function);
                    let first = used_properties(&parameters, &value.function.body);
                    add(&name.id, is_exported, parameters, first);
                }
                _ => {}
            }
        }
    }
    outlines
}

/// Counts the occurrences of each identifier, and records the properties accessed on it.
#[derive(Default)]
struct UsageCollector(HashMap<Id, Usage>);

#[derive(Default)]
struct Usage {
    /// The number of occurrences, including the declaration.
    count: usize,
    members: Vec<MemberAccess>,
}

struct MemberAccess {
    name: String,
    offset: u32,
    is_called: bool,
}

impl UsageCollector {
    fn record_member_access(&mut self, member: &MemberExpr, is_called: bool) {
        if let Expr::Ident(object) = member.obj.unwrap_parens()
            && let MemberProp::Ident(name) = &member.prop
        {
            let members = &mut self.0.entry(object.to_id()).or_default().members;
            members.push(MemberAccess {
                name: name.sym.to_string(),
                offset: range(object).0,
                is_called,
            });
        }
        member.visit_children_with(self);
    }
}

impl Visit for UsageCollector {
    fn visit_ident(&mut self, name: &Ident) {
        self.0.entry(name.to_id()).or_default().count += 1;
    }

    fn visit_member_expr(&mut self, member: &MemberExpr) {
        self.record_member_access(member, false);
    }

    fn visit_callee(&mut self, callee: &Callee) {
        match callee.as_expr().and_then(|callee| callee.as_member()) {
            Some(member) => self.record_member_access(member, true),
            None => callee.visit_children_with(self),
        }
    }
}
