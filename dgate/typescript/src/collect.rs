//! Collects the imports and exports of a module after its types were removed.

use std::collections::HashMap;

use swc_core::common::{Mark, Spanned};
use swc_core::ecma::ast::*;
use swc_core::ecma::utils::for_each_binding_ident;
use swc_core::ecma::visit::{Visit, VisitWith};

use crate::diagnostic::SpannedError;
use crate::module::{
    DefaultExport, DynamicImport, Export, ExportFrom, Import as StaticImport, ImportKind, Imported,
    ImportedName, Property, Transpiled,
};
use crate::namespaces::declaration;
use crate::position::{LineIndex, Position};
use crate::span::{error_at, range};

/// Collects a module's imports and exports. Fails on duplicate exports and exports of undeclared
/// names.
pub(crate) fn collect(
    module: &Module,
    unresolved: Mark,
    lines: &LineIndex<'_>,
) -> Result<Transpiled, Vec<SpannedError>> {
    let mut collector = Collector {
        lines,
        unresolved,
        transpiled: Transpiled {
            code: String::new(),
            map: None,
            blanks: Vec::new(),
            imports: Vec::new(),
            exports: Vec::new(),
            default_export: None,
            dynamic_imports: Vec::new(),
            functions: Vec::new(),
            is_script: false,
            extents: crate::Extents::default(),
            usage: crate::usage::Usage::default(),
        },
        constants: object_constants(module),
        export_positions: HashMap::new(),
        errors: Vec::new(),
    };
    for item in &module.body {
        if let ModuleItem::ModuleDecl(declaration) = item {
            collector.add_declaration(declaration);
        }
    }
    module.visit_with(&mut DynamicImportFinder {
        lines,
        found: &mut collector.transpiled.dynamic_imports,
    });
    if collector.errors.is_empty() {
        Ok(collector.transpiled)
    } else {
        Err(collector.errors)
    }
}

/// The top-level `const`s that are objects, for `export default hooks`.
fn object_constants(module: &Module) -> HashMap<Id, &ObjectLit> {
    let declared = module.body.iter().filter_map(declaration);
    declared
        .filter_map(|(decl, _)| decl.as_var())
        .filter(|var| var.kind == VarDeclKind::Const)
        .flat_map(|var| &var.decls)
        .filter_map(
            |item| match (&item.name, item.init.as_deref().map(Expr::unwrap_parens)) {
                (Pat::Ident(name), Some(Expr::Object(object))) => Some((name.to_id(), object)),
                _ => None,
            },
        )
        .collect()
}

struct Collector<'a, 'm> {
    lines: &'a LineIndex<'a>,
    /// The mark that swc's resolver assigns to undeclared identifiers.
    unresolved: Mark,
    transpiled: Transpiled,
    constants: HashMap<Id, &'m ObjectLit>,
    export_positions: HashMap<String, Position>,
    errors: Vec<SpannedError>,
}

impl<'m> Collector<'_, 'm> {
    fn position_of(&self, node: &impl Spanned) -> Position {
        self.lines.position(range(node).0)
    }

    fn add_declaration(&mut self, declaration: &'m ModuleDecl) {
        match declaration {
            ModuleDecl::Import(import) => self.add_import_declaration(import),
            ModuleDecl::ExportAll(all) => self.add_import(&all.src, ImportKind::Star, Vec::new()),
            ModuleDecl::ExportNamed(named) => match &named.src {
                Some(from) => self.add_reexports(named, from),
                None => self.add_named_exports(named),
            },
            ModuleDecl::ExportDecl(export) => self.add_exported_declaration(&export.decl),
            ModuleDecl::ExportDefaultDecl(export) => {
                let kind = match &export.decl {
                    DefaultDecl::Class(_) => DefaultExport::Class,
                    DefaultDecl::Fn(_) => DefaultExport::Function,
                    DefaultDecl::TsInterfaceDecl(_) => return,
                };
                self.add_export("default".into(), export, ExportFrom::Local);
                self.transpiled.default_export = Some(kind);
            }
            ModuleDecl::ExportDefaultExpr(export) => {
                self.add_export("default".into(), export, ExportFrom::Local);
                self.transpiled.default_export =
                    Some(self.describe_default_export(export.expr.unwrap_parens()));
            }
            ModuleDecl::TsImportEquals(_)
            | ModuleDecl::TsExportAssignment(_)
            | ModuleDecl::TsNamespaceExport(_) => {}
        }
    }

    fn add_import_declaration(&mut self, import: &ImportDecl) {
        let names = import.specifiers.iter().map(|specifier| {
            let local = specifier.local();
            let (imported, position) = match specifier {
                ImportSpecifier::Named(named) => match &named.imported {
                    Some(name) => (Imported::Name(export_name(name)), self.position_of(name)),
                    None => (
                        Imported::Name(local.sym.to_string()),
                        self.position_of(local),
                    ),
                },
                ImportSpecifier::Default(_) => {
                    (Imported::Name("default".into()), self.position_of(local))
                }
                ImportSpecifier::Namespace(star) => (Imported::Namespace, self.position_of(star)),
            };
            ImportedName {
                imported,
                local: local.sym.to_string(),
                position,
            }
        });
        let names = names.collect();
        self.add_import(&import.src, ImportKind::Import, names);
    }

    fn add_reexports(&mut self, named: &NamedExport, from: &Str) {
        let mut names = Vec::new();
        for specifier in &named.specifiers {
            let (imported, imported_span, exported) = match specifier {
                ExportSpecifier::Namespace(star) => (Imported::Namespace, star.span, &star.name),
                ExportSpecifier::Named(item) => (
                    Imported::Name(export_name(&item.orig)),
                    item.orig.span(),
                    item.exported.as_ref().unwrap_or(&item.orig),
                ),
                // `export v from` is a proposal that the parser does not support.
                ExportSpecifier::Default(_) => continue,
            };
            let local = export_name(exported);
            names.push(ImportedName {
                imported: imported.clone(),
                local: local.clone(),
                position: self.position_of(&imported_span),
            });
            if local == "default" {
                self.transpiled.default_export = Some(DefaultExport::Other);
            }
            let specifier = string_value(from);
            self.add_export(
                local,
                exported,
                ExportFrom::Module {
                    specifier,
                    imported,
                },
            );
        }
        self.add_import(from, ImportKind::Reexport, names);
    }

    fn add_named_exports(&mut self, named: &'m NamedExport) {
        for specifier in &named.specifiers {
            let ExportSpecifier::Named(item) = specifier else {
                continue;
            };
            let exported = item.exported.as_ref().unwrap_or(&item.orig);
            let name = export_name(exported);
            if let ModuleExportName::Ident(local) = &item.orig {
                if local.ctxt.outer() == self.unresolved {
                    let message = format!("`{}` is exported but not declared", local.sym);
                    self.errors.push(error_at(local, message));
                }
                if name == "default" {
                    let kind = self
                        .describe_constant(local)
                        .unwrap_or(DefaultExport::Other);
                    self.transpiled.default_export = Some(kind);
                }
            }
            self.add_export(name, exported, ExportFrom::Local);
        }
    }

    fn add_exported_declaration(&mut self, declaration: &Decl) {
        match declaration {
            Decl::Class(class) => self.add_local_export(&class.ident),
            Decl::Fn(function) => self.add_local_export(&function.ident),
            Decl::Var(var) => {
                for declarator in &var.decls {
                    for_each_binding_ident(&declarator.name, |name| {
                        self.add_local_export(&name.id)
                    });
                }
            }
            _ => {}
        }
    }

    fn add_local_export(&mut self, name: &Ident) {
        self.add_export(name.sym.to_string(), name, ExportFrom::Local);
    }

    fn add_import(&mut self, specifier: &Str, kind: ImportKind, names: Vec<ImportedName>) {
        let position = self.position_of(specifier);
        self.transpiled.imports.push(StaticImport {
            specifier: string_value(specifier),
            position,
            kind,
            names,
        });
    }

    fn add_export(&mut self, name: String, node: &impl Spanned, from: ExportFrom) {
        let position = self.position_of(node);
        if let Some(before) = self.export_positions.get(&name) {
            self.errors.push(error_at(
                node,
                format!("`{name}` is already exported at {before}"),
            ));
            return;
        }
        self.export_positions.insert(name.clone(), position);
        self.transpiled.exports.push(Export {
            name,
            position,
            from,
        });
    }

    /// Describes the object literal assigned to the top-level constant `name`, if there is one.
    fn describe_constant(&self, name: &Ident) -> Option<DefaultExport> {
        self.constants
            .get(&name.to_id())
            .map(|object| self.describe_object(object))
    }

    fn describe_default_export(&self, expression: &Expr) -> DefaultExport {
        match expression {
            Expr::Object(object) => self.describe_object(object),
            Expr::Ident(name) => self.describe_constant(name).unwrap_or(DefaultExport::Other),
            Expr::Arrow(_) | Expr::Fn(_) => DefaultExport::Function,
            Expr::Class(_) => DefaultExport::Class,
            _ => DefaultExport::Other,
        }
    }

    /// Lists an object literal's statically known properties. The result is `open` if a spread or
    /// computed key may add more.
    fn describe_object(&self, object: &ObjectLit) -> DefaultExport {
        let mut properties: Vec<Property> = Vec::new();
        let mut open = false;
        for property in &object.props {
            let key = match property {
                PropOrSpread::Spread(_) => None,
                PropOrSpread::Prop(property) => match &**property {
                    Prop::Shorthand(name) => Some((name.sym.to_string(), self.position_of(name))),
                    Prop::KeyValue(KeyValueProp { key, .. })
                    | Prop::Getter(GetterProp { key, .. })
                    | Prop::Method(MethodProp { key, .. }) => {
                        property_name(key).map(|name| (name, self.position_of(key)))
                    }
                    // A setter alone reads as undefined. If there is also a getter, it is already
                    // listed.
                    Prop::Setter(_) | Prop::Assign(_) => continue,
                },
            };
            match key {
                Some((name, position)) => {
                    if !properties.iter().any(|known| known.name == name) {
                        properties.push(Property { name, position });
                    }
                }
                None => open = true,
            }
        }
        DefaultExport::Object { properties, open }
    }
}

fn string_value(string: &Str) -> String {
    string.value.to_string_lossy().into_owned()
}

fn export_name(name: &ModuleExportName) -> String {
    match name {
        ModuleExportName::Ident(name) => name.sym.to_string(),
        ModuleExportName::Str(name) => string_value(name),
    }
}

fn property_name(key: &PropName) -> Option<String> {
    match key {
        PropName::Ident(name) => Some(name.sym.to_string()),
        PropName::Str(name) => Some(string_value(name)),
        PropName::Num(number) => Some(number.value.to_string()),
        PropName::BigInt(number) => Some(number.value.to_string()),
        PropName::Computed(name) => match &*name.expr {
            Expr::Lit(Lit::Str(name)) => Some(string_value(name)),
            _ => None,
        },
    }
}

struct DynamicImportFinder<'a> {
    lines: &'a LineIndex<'a>,
    found: &'a mut Vec<DynamicImport>,
}

impl Visit for DynamicImportFinder<'_> {
    fn visit_call_expr(&mut self, call: &CallExpr) {
        if let Callee::Import(import) = &call.callee {
            let argument = call.args.first().map(|argument| &*argument.expr);
            let specifier = match argument {
                Some(Expr::Lit(Lit::Str(literal))) => Some(string_value(literal)),
                Some(Expr::Tpl(template)) if template.exprs.is_empty() => template
                    .quasis
                    .first()
                    .and_then(|part| part.cooked.as_ref())
                    .map(|part| part.to_string_lossy().into_owned()),
                _ => None,
            };
            let offset = argument.map_or_else(|| range(import).0, |argument| range(argument).0);
            let position = self.lines.position(offset);
            self.found.push(DynamicImport {
                specifier,
                position,
            });
        }
        call.visit_children_with(self);
    }
}
