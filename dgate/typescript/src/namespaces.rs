//! Implements TypeScript namespace merging. In
//! `namespace N { export const a = 1 } namespace N { export const b = a }`, the second block must
//! read `a` as `N.a`, but swc resolves each block separately.
//!
//! The fix has two phases. Before swc's resolver runs, each block gets temporary declarations
//! (`let a`) for the names that the other blocks export, so that the resolver binds their uses.
//! Afterwards, the declarations are removed, and each bound use is rewritten to a member access
//! (`N.a`).

use std::collections::{BTreeMap, BTreeSet, HashMap};

use swc_core::common::{BytePos, DUMMY_SP, Span};
use swc_core::ecma::ast::*;
use swc_core::ecma::atoms::Atom;
use swc_core::ecma::utils::for_each_binding_ident;
use swc_core::ecma::visit::{VisitMut, VisitMutWith, noop_visit_mut_type};

/// Adds the temporary declarations. Runs before the resolver.
pub(crate) fn add_temporary_declarations(module: &mut Module) {
    let mut index = NamespaceIndex::default();
    index.collect(&module.body, &QualifiedName::new());
    index
        .exports
        .retain(|_, exports| exports.block_count > 1 && !exports.names.is_empty());
    if !index.exports.is_empty() {
        index.add_temporary_declarations(&mut module.body, &QualifiedName::new());
    }
}

/// Replaces the uses with members, and removes the temporary declarations. Runs after the resolver.
pub(crate) fn rewrite_member_uses(module: &mut Module) {
    let mut rewriter = MemberRewriter::default();
    rewriter.collect(&mut module.body, None);
    if !rewriter.members.is_empty() {
        module.visit_mut_with(&mut rewriter);
    }
}

/// Distinguishes temporary declarations from those in the source.
const TEMPORARY_SPAN: Span = Span {
    lo: BytePos::PLACEHOLDER,
    hi: BytePos::PLACEHOLDER,
};

/// A namespace's qualified name, such as `A.B`.
type QualifiedName = Vec<Atom>;

/// The blocks of all namespaces.
#[derive(Default)]
struct NamespaceIndex {
    exports: BTreeMap<QualifiedName, Exports>,
}

/// The values that the blocks of one namespace export.
#[derive(Default)]
struct Exports {
    /// An enum with the name of the namespace counts as a block.
    block_count: usize,
    names: BTreeSet<Atom>,
}

/// The declaration in an item, and whether it is exported.
pub(crate) fn declaration(item: &ModuleItem) -> Option<(&Decl, bool)> {
    match item {
        ModuleItem::Stmt(Stmt::Decl(decl)) => Some((decl, false)),
        ModuleItem::ModuleDecl(ModuleDecl::ExportDecl(export)) => Some((&export.decl, true)),
        _ => None,
    }
}

fn as_namespace(item: &mut ModuleItem) -> Option<&mut TsModuleDecl> {
    match item {
        ModuleItem::Stmt(Stmt::Decl(Decl::TsModule(decl))) => Some(decl),
        ModuleItem::ModuleDecl(ModuleDecl::ExportDecl(ExportDecl {
            decl: Decl::TsModule(decl),
            ..
        })) => Some(decl),
        _ => None,
    }
}

fn child_path(path: &QualifiedName, name: &Atom) -> QualifiedName {
    path.iter().chain([name]).cloned().collect()
}

/// The names of values that a declaration creates.
fn value_names(decl: &Decl) -> Vec<Atom> {
    match decl {
        Decl::Class(class) if !class.declare => vec![class.ident.sym.clone()],
        Decl::Fn(function) if !function.declare => vec![function.ident.sym.clone()],
        Decl::TsEnum(declared) if !declared.declare => vec![declared.id.sym.clone()],
        Decl::TsModule(module) if !module.declare => match &module.id {
            TsModuleName::Ident(name) => vec![name.sym.clone()],
            TsModuleName::Str(_) => Vec::new(),
        },
        Decl::Var(var) if !var.declare => {
            let mut names = Vec::new();
            for declared in &var.decls {
                for_each_binding_ident(&declared.name, |name| names.push(name.sym.clone()));
            }
            names
        }
        _ => Vec::new(),
    }
}

impl NamespaceIndex {
    fn collect(&mut self, items: &[ModuleItem], path: &QualifiedName) {
        for (decl, exported) in items.iter().filter_map(declaration) {
            if exported && !path.is_empty() {
                let exports = self.exports.entry(path.clone()).or_default();
                exports.names.extend(value_names(decl));
            }
            match decl {
                Decl::TsModule(module) if !module.declare => {
                    if let TsModuleName::Ident(name) = &module.id
                        && let Some(body) = &module.body
                    {
                        self.collect_body(body, &child_path(path, &name.sym));
                    }
                }
                Decl::TsEnum(declared) if !declared.declare => {
                    let exports = self
                        .exports
                        .entry(child_path(path, &declared.id.sym))
                        .or_default();
                    exports.block_count += 1;
                    exports
                        .names
                        .extend(declared.members.iter().map(|member| match &member.id {
                            TsEnumMemberId::Ident(name) => name.sym.clone(),
                            TsEnumMemberId::Str(name) => {
                                name.value.to_string_lossy().as_ref().into()
                            }
                        }));
                }
                _ => {}
            }
        }
    }

    fn collect_body(&mut self, body: &TsNamespaceBody, path: &QualifiedName) {
        self.exports.entry(path.clone()).or_default().block_count += 1;
        match body {
            TsNamespaceBody::TsModuleBlock(block) => self.collect(&block.body, path),
            // In `namespace A.B`, A exports B.
            TsNamespaceBody::TsNamespaceDecl(inner) => {
                let exports = self.exports.entry(path.clone()).or_default();
                exports.names.insert(inner.id.sym.clone());
                self.collect_body(&inner.body, &child_path(path, &inner.id.sym));
            }
        }
    }

    fn add_temporary_declarations(&self, items: &mut [ModuleItem], path: &QualifiedName) {
        for module in items
            .iter_mut()
            .filter_map(as_namespace)
            .filter(|module| !module.declare)
        {
            if let TsModuleName::Ident(name) = &module.id
                && let Some(body) = &mut module.body
            {
                self.add_to_body(body, &child_path(path, &name.sym));
            }
        }
    }

    fn add_to_body(&self, body: &mut TsNamespaceBody, path: &QualifiedName) {
        let block = match body {
            TsNamespaceBody::TsModuleBlock(block) => block,
            TsNamespaceBody::TsNamespaceDecl(inner) => {
                return self.add_to_body(&mut inner.body, &child_path(path, &inner.id.sym));
            }
        };
        self.add_temporary_declarations(&mut block.body, path);
        let Some(exports) = self.exports.get(path) else {
            return;
        };
        let mut from_other_blocks = exports.names.clone();
        for item in &block.body {
            if let Some((decl, _)) = declaration(item) {
                for name in value_names(decl) {
                    from_other_blocks.remove(&name);
                }
            } else if let ModuleItem::ModuleDecl(ModuleDecl::TsImportEquals(import)) = item {
                from_other_blocks.remove(&import.id.sym);
            }
        }
        if !from_other_blocks.is_empty() {
            block.body.insert(
                0,
                ModuleItem::Stmt(Stmt::Decl(Decl::Var(Box::new(temporary_declaration(
                    from_other_blocks,
                ))))),
            );
        }
    }
}

fn temporary_declaration(names: BTreeSet<Atom>) -> VarDecl {
    let declare = |name| VarDeclarator {
        span: DUMMY_SP,
        name: Pat::Ident(Ident::new_no_ctxt(name, DUMMY_SP).into()),
        init: None,
        definite: false,
    };
    VarDecl {
        span: TEMPORARY_SPAN,
        kind: VarDeclKind::Let,
        decls: names.into_iter().map(declare).collect(),
        ..VarDecl::default()
    }
}

#[derive(Default)]
struct MemberRewriter {
    /// The namespace for each temporary name.
    members: HashMap<Id, Ident>,
}

impl MemberRewriter {
    /// Removes the temporary declarations from a block of the namespace `owner`.
    fn collect(&mut self, items: &mut Vec<ModuleItem>, owner: Option<&Ident>) {
        if let Some(owner) = owner {
            items.retain(|item| match item {
                ModuleItem::Stmt(Stmt::Decl(Decl::Var(var))) if var.span == TEMPORARY_SPAN => {
                    for declared in &var.decls {
                        if let Pat::Ident(name) = &declared.name {
                            self.members.insert(name.to_id(), owner.clone());
                        }
                    }
                    false
                }
                _ => true,
            });
        }
        for module in items.iter_mut().filter_map(as_namespace) {
            if let TsModuleName::Ident(name) = &module.id
                && let Some(body) = &mut module.body
            {
                self.collect_body(body, name);
            }
        }
    }

    fn collect_body(&mut self, body: &mut TsNamespaceBody, owner: &Ident) {
        match body {
            TsNamespaceBody::TsModuleBlock(block) => self.collect(&mut block.body, Some(owner)),
            TsNamespaceBody::TsNamespaceDecl(inner) => {
                self.collect_body(&mut inner.body, &inner.id);
            }
        }
    }

    fn member(&self, name: &Ident) -> Option<MemberExpr> {
        let owner = self.members.get(&name.to_id())?;
        let span: Span = name.span;
        Some(MemberExpr {
            span,
            obj: Box::new(Expr::Ident(Ident {
                span,
                ..owner.clone()
            })),
            prop: MemberProp::Ident(IdentName {
                span,
                sym: name.sym.clone(),
            }),
        })
    }
}

impl VisitMut for MemberRewriter {
    noop_visit_mut_type!();

    fn visit_mut_expr(&mut self, node: &mut Expr) {
        match node {
            Expr::Ident(name) => {
                if let Some(member) = self.member(name) {
                    *node = Expr::Member(member);
                }
            }
            _ => node.visit_mut_children_with(self),
        }
    }

    fn visit_mut_prop(&mut self, node: &mut Prop) {
        match node {
            Prop::Shorthand(name) => {
                if let Some(member) = self.member(name) {
                    let key = PropName::Ident(name.clone().into());
                    let value = Box::new(Expr::Member(member));
                    *node = Prop::KeyValue(KeyValueProp { key, value });
                }
            }
            _ => node.visit_mut_children_with(self),
        }
    }

    fn visit_mut_simple_assign_target(&mut self, node: &mut SimpleAssignTarget) {
        match node {
            SimpleAssignTarget::Ident(name) => {
                if let Some(member) = self.member(&name.id) {
                    *node = SimpleAssignTarget::Member(member);
                }
            }
            _ => node.visit_mut_children_with(self),
        }
    }

    fn visit_mut_pat(&mut self, node: &mut Pat) {
        match node {
            // A declared name never refers to a temporary declaration, because the resolver has
            // distinguished them.
            Pat::Ident(name) => {
                if let Some(member) = self.member(&name.id) {
                    *node = Pat::Expr(Box::new(Expr::Member(member)));
                }
            }
            _ => node.visit_mut_children_with(self),
        }
    }

    fn visit_mut_object_pat_prop(&mut self, node: &mut ObjectPatProp) {
        node.visit_mut_children_with(self);
        if let ObjectPatProp::Assign(assign) = node
            && let Some(member) = self.member(&assign.key.id)
        {
            let target = Pat::Expr(Box::new(Expr::Member(member)));
            let value = match assign.value.take() {
                None => target,
                Some(right) => Pat::Assign(AssignPat {
                    span: assign.span,
                    left: Box::new(target),
                    right,
                }),
            };
            *node = ObjectPatProp::KeyValue(KeyValuePatProp {
                key: PropName::Ident(assign.key.id.clone().into()),
                value: Box::new(value),
            });
        }
    }
}
