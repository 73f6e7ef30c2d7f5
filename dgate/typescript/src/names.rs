//! Removes redundant `__name` calls from esbuild bundles.
//!
//! esbuild wraps every function in such a call to preserve its name if its variable is renamed. The
//! call runs whenever the function is created, which accounts for a quarter of a Hono request's
//! work. The calls are replaced with spaces, so the source map stays valid.

use std::ops::Range;

use swc_core::common::{BytePos, Spanned};
use swc_core::ecma::ast::*;
use swc_core::ecma::visit::{Visit, VisitWith};

use crate::span::BASE;

/// Returns the sorted byte ranges that remove the redundant `__name` calls.
pub(crate) fn find_name_calls(source: &str, module: &Module) -> Vec<Range<u32>> {
    let mut remover = NameCallRemover {
        source,
        blanks: Vec::new(),
    };
    module.visit_with(&mut remover);
    remover.blanks.sort_unstable_by_key(|blank| blank.start);
    remover.blanks
}

/// Returns a range of `text`, with spaces in place of the `blanks` within it.
pub(crate) fn with_blanks(
    text: &str,
    range: Range<usize>,
    blanks: &[Range<u32>],
) -> Option<String> {
    let mut code = String::with_capacity(range.len());
    let mut copied = range.start;
    let first = blanks.partition_point(|blank| (blank.start as usize) < range.start);
    let within = blanks[first..].iter();
    for blank in within.take_while(|blank| blank.end as usize <= range.end) {
        code.push_str(text.get(copied..blank.start as usize)?);
        code.extend(std::iter::repeat_n(' ', blank.len()));
        copied = blank.end as usize;
    }
    code.push_str(text.get(copied..range.end)?);
    Some(code)
}

struct NameCallRemover<'a> {
    source: &'a str,
    blanks: Vec<Range<u32>>,
}

impl NameCallRemover<'_> {
    /// Leaves only the parentheses and the first argument of `__name(…, "name")`, if `has_name`
    /// accepts that argument.
    fn remove_call(&mut self, name: &str, value: &Expr, has_name: impl Fn(&Expr) -> bool) {
        let Expr::Call(call) = value else { return };
        let Callee::Expr(callee) = &call.callee else {
            return;
        };
        let [function, name_argument] = &call.args[..] else {
            return;
        };
        let has_same_name =
            matches!(&*name_argument.expr, Expr::Lit(Lit::Str(text)) if text.value == *name);
        if !(callee.is_ident_ref_to("__name") && has_same_name && has_name(&function.expr)) {
            return;
        }
        let range = |start: BytePos, end: BytePos| start.0 - BASE..end.0 - BASE;
        let second_argument = range(function.expr.span_hi(), name_argument.expr.span_hi());
        // Positions are preserved only if the text contains no line breaks or multi-byte
        // characters.
        if self
            .source
            .get(second_argument.start as usize..second_argument.end as usize)
            .is_some_and(|text| text.is_ascii() && !text.contains(['\n', '\r']))
        {
            self.blanks
                .extend([range(callee.span_lo(), callee.span_hi()), second_argument]);
        }
    }

    /// Removes the call around an assigned anonymous function, which infers its name from the
    /// target.
    fn remove_from_assignment(&mut self, name: &str, value: Option<&Expr>) {
        let is_anonymous = |function: &Expr| {
            matches!(
                function,
                Expr::Arrow(_) | Expr::Fn(FnExpr { ident: None, .. })
            )
        };
        if let Some(value) = value {
            self.remove_call(name, value, is_anonymous);
        }
    }
}

impl Visit for NameCallRemover<'_> {
    fn visit_var_declarator(&mut self, variable: &VarDeclarator) {
        if let Pat::Ident(name) = &variable.name {
            self.remove_from_assignment(&name.sym, variable.init.as_deref());
        }
        variable.visit_children_with(self);
    }

    fn visit_class_prop(&mut self, field: &ClassProp) {
        if let PropName::Ident(name) = &field.key {
            self.remove_from_assignment(&name.sym, field.value.as_deref());
        }
        field.visit_children_with(self);
    }

    fn visit_key_value_prop(&mut self, property: &KeyValueProp) {
        if let PropName::Ident(name) = &property.key {
            self.remove_from_assignment(&name.sym, Some(&property.value));
        }
        property.visit_children_with(self);
    }

    /// `function run() {}` is followed by `__name(run, "run")`.
    fn visit_stmts(&mut self, statements: &[Stmt]) {
        for pair in statements.windows(2) {
            if let [Stmt::Decl(Decl::Fn(function)), Stmt::Expr(next)] = pair {
                let name = &*function.ident.sym;
                self.remove_call(name, &next.expr, |argument| argument.is_ident_ref_to(name));
            }
        }
        statements.visit_children_with(self);
    }
}
