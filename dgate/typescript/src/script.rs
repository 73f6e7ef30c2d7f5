//! Recognizes scripts in the service worker syntax, which register their handlers with
//! `addEventListener`.

use swc_core::ecma::ast::{Ident, IdentName, MetaPropExpr, MetaPropKind, Module, Str};
use swc_core::ecma::visit::{Visit, VisitWith};

const REGISTER: &str = "addEventListener";

/// Whether the code uses `addEventListener`, and no syntax that only modules have.
pub(crate) fn is_script(module: &Module) -> bool {
    if !module.body.iter().all(|item| item.is_stmt()) {
        return false;
    }
    let mut finder = ScriptFinder::default();
    module.visit_with(&mut finder);
    finder.registers_listener && !finder.has_import_meta
}

#[derive(Default)]
struct ScriptFinder {
    registers_listener: bool,
    has_import_meta: bool,
}

impl Visit for ScriptFinder {
    fn visit_ident(&mut self, name: &Ident) {
        self.registers_listener |= &*name.sym == REGISTER;
    }

    fn visit_ident_name(&mut self, name: &IdentName) {
        self.registers_listener |= &*name.sym == REGISTER;
    }

    fn visit_str(&mut self, string: &Str) {
        self.registers_listener |= string.value == *REGISTER;
    }

    fn visit_meta_prop_expr(&mut self, property: &MetaPropExpr) {
        self.has_import_meta |= matches!(property.kind, MetaPropKind::ImportMeta);
    }
}
