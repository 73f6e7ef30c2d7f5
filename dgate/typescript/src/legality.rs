//! Rejects syntax that swc accepts but gateway modules do not support. Runs before any
//! transformation.

use swc_core::ecma::ast::*;
use swc_core::ecma::visit::{Visit, VisitWith};

use crate::diagnostic::SpannedError;
use crate::span::error_at;

/// Returns an error for each use of unsupported syntax.
pub(crate) fn check(module: &Module) -> Vec<SpannedError> {
    let mut finder = UnsupportedSyntaxFinder(Vec::new());
    module.visit_with(&mut finder);
    finder.0
}

struct UnsupportedSyntaxFinder(Vec<SpannedError>);

impl UnsupportedSyntaxFinder {
    fn check_import_phase(&mut self, node: &impl swc_core::common::Spanned, phase: ImportPhase) {
        let word = match phase {
            ImportPhase::Evaluation => return,
            ImportPhase::Source => "source",
            ImportPhase::Defer => "defer",
        };
        self.0
            .push(error_at(node, format!("`import {word}` is not supported")));
    }
}

impl Visit for UnsupportedSyntaxFinder {
    fn visit_ts_import_equals_decl(&mut self, node: &TsImportEqualsDecl) {
        if !node.is_type_only
            && let TsModuleRef::TsExternalModuleRef(target) = &node.module_ref
        {
            let message = format!(
                "`require` is not supported: write `import {} from {}`",
                node.id.sym,
                target.expr.raw.as_ref().map_or("…", |raw| raw)
            );
            self.0.push(error_at(node, message));
        }
    }

    fn visit_ts_export_assignment(&mut self, node: &TsExportAssignment) {
        self.0.push(error_at(
            node,
            "`export =` is CommonJS: write `export default`",
        ));
    }

    fn visit_ts_namespace_export_decl(&mut self, node: &TsNamespaceExportDecl) {
        self.0.push(error_at(
            node,
            "`export as namespace` is for declaration files only",
        ));
    }

    fn visit_import_decl(&mut self, node: &ImportDecl) {
        self.check_import_phase(node, node.phase);
    }

    fn visit_import(&mut self, node: &Import) {
        self.check_import_phase(node, node.phase);
    }
}
