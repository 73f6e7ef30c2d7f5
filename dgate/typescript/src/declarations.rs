//! Lists a source file's imports and type names for command-line tools. Unlike a module, the file
//! may contain JSX or syntax errors.

use std::collections::BTreeSet;

use swc_core::ecma::ast::*;
use swc_core::ecma::visit::{Visit, VisitWith};

use crate::parse;

/// The declarations that precede a file's first syntax error.
#[derive(Clone, Debug, Default)]
pub struct Declarations {
    /// The specifiers of static and dynamic imports.
    pub imports: BTreeSet<String>,
    /// The names of interfaces and type aliases.
    pub types: BTreeSet<String>,
}

pub(crate) fn collect(source: &str) -> Declarations {
    let mut finder = DeclarationFinder(Declarations::default());
    // `<T>value` is valid only without JSX.
    for has_jsx in [false, true] {
        if let Some(module) = parse::valid_prefix(source, has_jsx) {
            module.visit_with(&mut finder);
        }
    }
    finder.0
}

struct DeclarationFinder(Declarations);

impl DeclarationFinder {
    fn add_import(&mut self, specifier: &Str) {
        self.0
            .imports
            .extend(specifier.value.as_str().map(str::to_owned));
    }
}

impl Visit for DeclarationFinder {
    fn visit_import_decl(&mut self, import: &ImportDecl) {
        self.add_import(&import.src);
    }

    fn visit_call_expr(&mut self, call: &CallExpr) {
        if matches!(call.callee, Callee::Import(_))
            && let Some(argument) = call.args.first()
            && let Expr::Lit(Lit::Str(specifier)) = &*argument.expr
        {
            self.add_import(specifier);
        }
        call.visit_children_with(self);
    }

    fn visit_ts_interface_decl(&mut self, interface: &TsInterfaceDecl) {
        self.0.types.insert(interface.id.sym.to_string());
    }

    fn visit_ts_type_alias_decl(&mut self, alias: &TsTypeAliasDecl) {
        self.0.types.insert(alias.id.sym.to_string());
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn ignores_comments_and_strings_and_tolerates_jsx_and_errors() {
        let found = crate::declarations(
            "// import 'comment'; interface Comment {}
            import { a } from 'first';
            const page = <p title=\"import 'string'\" />;
            declare global { interface Env {} }
            await import('second');
            let = = ;",
        );
        assert_eq!(Vec::from_iter(found.imports), ["first", "second"]);
        assert_eq!(Vec::from_iter(found.types), ["Env"]);
    }
}
