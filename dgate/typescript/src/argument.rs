//! Determines which properties of its first argument a function accesses. Used by `outline`.
//!
//! `(ctx) => ctx.response.ok` uses only `response`, while `(ctx) => log(ctx)` may use any property.
//! The gateway omits data that is reported as unused, so the analysis must never miss a use. It
//! therefore ignores scopes, and counts a variable that shadows the argument as the argument
//! itself.

use swc_core::ecma::ast::*;
use swc_core::ecma::visit::{Visit, VisitWith};

/// Returns the properties that a function accesses on its first argument, or `None` if it may
/// access any.
pub(crate) fn used_properties<B>(parameters: &[&Pat], body: &B) -> Option<Vec<String>>
where
    B: VisitWith<PropertyCollector>,
{
    let mut collector = PropertyCollector::default();
    match parameters.first() {
        None => {}
        Some(Pat::Ident(name)) => collector.argument = name.id.sym.to_string(),
        Some(Pat::Object(pattern)) => {
            collector.properties = pattern.props.iter().map(key).collect::<Option<_>>()?;
            pattern.visit_with(&mut collector);
        }
        Some(_) => return None,
    }
    for other in parameters.iter().skip(1) {
        other.visit_with(&mut collector);
    }
    body.visit_with(&mut collector);
    (!collector.may_use_any).then_some(collector.properties)
}

/// The name of a destructured property.
fn key(property: &ObjectPatProp) -> Option<String> {
    match property {
        ObjectPatProp::Assign(shorthand) => Some(shorthand.key.id.sym.to_string()),
        ObjectPatProp::KeyValue(pair) => Some(pair.key.as_ident()?.sym.to_string()),
        _ => None,
    }
}

#[derive(Default)]
pub(crate) struct PropertyCollector {
    /// The parameter's name. Empty if it is missing or destructured.
    argument: String,
    properties: Vec<String>,
    may_use_any: bool,
}

impl PropertyCollector {
    /// The property in `argument.property`.
    fn property<'a>(&self, member: &'a MemberExpr) -> Option<&'a str> {
        let object = member.obj.as_ident()?;
        let property = member.prop.as_ident()?;
        (*object.sym == *self.argument).then_some(&*property.sym)
    }

    /// Detects method calls on the argument, which expose the whole object as `this`.
    fn check_callee(&mut self, callee: &Expr) {
        let member = match callee.unwrap_parens() {
            Expr::OptChain(chain) => chain.base.as_member(),
            other => other.as_member(),
        };
        if member.is_some_and(|member| self.property(member).is_some()) {
            self.may_use_any = true;
        }
    }
}

impl Visit for PropertyCollector {
    fn visit_ident(&mut self, name: &Ident) {
        let name = &*name.sym;
        if name == self.argument || name == "arguments" || name == "eval" {
            self.may_use_any = true;
        }
    }

    fn visit_member_expr(&mut self, member: &MemberExpr) {
        match self.property(member) {
            Some(property) => self.properties.push(property.to_owned()),
            None => member.visit_children_with(self),
        }
    }

    fn visit_callee(&mut self, callee: &Callee) {
        if let Some(callee) = callee.as_expr() {
            self.check_callee(callee);
        }
        callee.visit_children_with(self);
    }

    fn visit_opt_call(&mut self, call: &OptCall) {
        self.check_callee(&call.callee);
        call.visit_children_with(self);
    }

    fn visit_tagged_tpl(&mut self, template: &TaggedTpl) {
        self.check_callee(&template.tag);
        template.visit_children_with(self);
    }
}
