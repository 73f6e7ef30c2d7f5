//! Extracts names and values from equivalent syntax forms, such as `a.b`, `a?.b` and `a["b"]`.

use swc_core::ecma::ast::{Expr, Lit, MemberExpr, MemberProp, PropName};

/// The value of a string literal.
pub(super) fn string(expression: &Expr) -> Option<&str> {
    match expression.unwrap_parens() {
        Expr::Lit(Lit::Str(literal)) => literal.value.as_str(),
        Expr::Tpl(template) if template.exprs.is_empty() => Some(&*template.quasis.first()?.raw),
        _ => None,
    }
}

/// `a.b`, `a?.b` or `a[b]`.
pub(super) fn member(expression: &Expr) -> Option<&MemberExpr> {
    match expression.unwrap_parens() {
        Expr::OptChain(chain) => chain.base.as_member(),
        other => other.as_member(),
    }
}

/// The name in `a.name` or `a["name"]`.
pub(super) fn property(member: &MemberExpr) -> Option<&str> {
    match &member.prop {
        MemberProp::Ident(name) => Some(&*name.sym),
        MemberProp::Computed(computed) => string(&computed.expr),
        MemberProp::PrivateName(_) => None,
    }
}

/// The name of a key in an object literal, a class or a pattern.
pub(super) fn key(key: &PropName) -> Option<&str> {
    match key {
        PropName::Ident(name) => Some(&*name.sym),
        PropName::Str(literal) => literal.value.as_str(),
        PropName::Computed(computed) => string(&computed.expr),
        PropName::Num(_) | PropName::BigInt(_) => None,
    }
}
