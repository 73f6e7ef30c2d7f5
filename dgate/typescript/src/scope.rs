//! Finds redeclarations (`let a; let a`), which swc accepts and the engine reports only one at a
//! time.
//!
//! It works on the original tree with its types. Where TypeScript merges declarations (enums,
//! namespaces and overloads), it is tolerant, and the engine finds remaining errors.

use std::collections::HashMap;

use swc_core::ecma::ast::*;
use swc_core::ecma::atoms::Atom;
use swc_core::ecma::utils::for_each_binding_ident;
use swc_core::ecma::visit::{Visit, VisitWith, noop_visit_type};

use crate::diagnostic::SpannedError;
use crate::span::error_at;

/// Returns all redeclarations in a module.
pub(crate) fn check(module: &Module) -> Vec<SpannedError> {
    let mut scopes = Scopes {
        stack: vec![Scope::new(ScopeKind::Module)],
        errors: Vec::new(),
    };
    module.visit_children_with(&mut scopes);
    scopes.errors
}

#[derive(Clone, Copy, PartialEq)]
enum ScopeKind {
    Module,
    /// The body of a function, static block or namespace, which is the scope of a `var`.
    Function,
    Block,
}

#[derive(Clone, Copy, PartialEq)]
enum Binding {
    /// `let`, `const`, `class`, an import, or a function in a block or at the top level of a
    /// module.
    Lexical,
    /// A `var`, or a function at the top level of a function.
    Var,
    Parameter,
    /// The parameter of a `catch`, which a `var` may redeclare.
    Catch,
    Enum,
}

struct Scope {
    kind: ScopeKind,
    names: HashMap<Atom, Binding>,
}

impl Scope {
    fn new(kind: ScopeKind) -> Self {
        Self {
            kind,
            names: HashMap::new(),
        }
    }
}

struct Scopes {
    stack: Vec<Scope>,
    errors: Vec<SpannedError>,
}

impl Scopes {
    fn in_scope(&mut self, kind: ScopeKind, work: impl FnOnce(&mut Self)) {
        self.stack.push(Scope::new(kind));
        work(self);
        self.stack.pop();
    }

    fn declare(&mut self, name: &Ident, binding: Binding) {
        if binding == Binding::Var {
            return self.declare_var(name);
        }
        let Some(scope) = self.stack.last_mut() else {
            return;
        };
        match scope.names.insert(name.sym.clone(), binding) {
            None => {}
            Some(before) if before == Binding::Enum && binding == Binding::Enum => {}
            Some(_) => self.report_redeclaration(name),
        }
    }

    /// A `var` belongs to its function, and conflicts with declarations in every block in between.
    fn declare_var(&mut self, name: &Ident) {
        for scope in self.stack.iter_mut().rev() {
            match scope.names.get(&name.sym) {
                None => {
                    scope.names.insert(name.sym.clone(), Binding::Var);
                }
                Some(Binding::Var | Binding::Parameter | Binding::Catch) => {}
                Some(Binding::Lexical | Binding::Enum) => return self.report_redeclaration(name),
            }
            if scope.kind != ScopeKind::Block {
                return;
            }
        }
    }

    fn report_redeclaration(&mut self, name: &Ident) {
        self.errors.push(error_at(
            name,
            format!("`{}` is already declared", name.sym),
        ));
    }

    fn declare_pattern(&mut self, pattern: &Pat, binding: Binding) {
        for_each_binding_ident(pattern, |name| self.declare(&name.id, binding));
    }

    fn declare_variables(&mut self, kind: VarDeclKind, declarators: &[VarDeclarator]) {
        let binding = if kind == VarDeclKind::Var {
            Binding::Var
        } else {
            Binding::Lexical
        };
        for declarator in declarators {
            self.declare_pattern(&declarator.name, binding);
        }
    }

    /// Declares the name of a function. At the top level of a function, it is like a `var`.
    fn declare_function(&mut self, name: &Ident) {
        let binding = if self.kind() == ScopeKind::Function {
            Binding::Var
        } else {
            Binding::Lexical
        };
        self.declare(name, binding);
    }

    fn kind(&self) -> ScopeKind {
        self.stack
            .last()
            .map_or(ScopeKind::Module, |scope| scope.kind)
    }
}

impl Visit for Scopes {
    noop_visit_type!();

    fn visit_import_decl(&mut self, import: &ImportDecl) {
        for specifier in &import.specifiers {
            if !import.type_only && !specifier.is_type_only() {
                self.declare(specifier.local(), Binding::Lexical);
            }
        }
    }

    fn visit_ts_import_equals_decl(&mut self, import: &TsImportEqualsDecl) {
        // An alias for a namespace's type may have the same name as a value.
        if let TsModuleRef::TsExternalModuleRef(_) = import.module_ref {
            self.declare(&import.id, Binding::Lexical);
        }
    }

    fn visit_class_decl(&mut self, class: &ClassDecl) {
        if !class.declare {
            self.declare(&class.ident, Binding::Lexical);
            class.class.visit_with(self);
        }
    }

    fn visit_fn_decl(&mut self, function: &FnDecl) {
        // A function without a body is an overload or an ambient declaration.
        if function.function.body.is_some() && !function.declare {
            self.declare_function(&function.ident);
            function.function.visit_with(self);
        }
    }

    fn visit_default_decl(&mut self, declaration: &DefaultDecl) {
        match declaration {
            DefaultDecl::Class(ClassExpr {
                ident: Some(name), ..
            }) => {
                self.declare(name, Binding::Lexical);
            }
            DefaultDecl::Fn(FnExpr {
                ident: Some(name),
                function,
            }) if function.body.is_some() => {
                self.declare_function(name);
            }
            _ => {}
        }
        declaration.visit_children_with(self);
    }

    fn visit_var_decl(&mut self, var: &VarDecl) {
        if !var.declare {
            self.declare_variables(var.kind, &var.decls);
            var.visit_children_with(self);
        }
    }

    fn visit_using_decl(&mut self, using: &UsingDecl) {
        self.declare_variables(VarDeclKind::Const, &using.decls);
        using.visit_children_with(self);
    }

    fn visit_ts_enum_decl(&mut self, declaration: &TsEnumDecl) {
        if !declaration.declare {
            self.declare(&declaration.id, Binding::Enum);
            declaration.visit_children_with(self);
        }
    }

    fn visit_ts_module_decl(&mut self, declaration: &TsModuleDecl) {
        if !declaration.declare && !declaration.global {
            self.in_scope(ScopeKind::Function, |scopes| {
                declaration.body.visit_with(scopes)
            });
        }
    }

    fn visit_function(&mut self, function: &Function) {
        self.in_scope(ScopeKind::Function, |scopes| {
            function.decorators.visit_with(scopes);
            for parameter in &function.params {
                scopes.declare_pattern(&parameter.pat, Binding::Parameter);
                parameter.visit_with(scopes);
            }
            if let Some(body) = &function.body {
                body.stmts.visit_with(scopes);
            }
        });
    }

    fn visit_constructor(&mut self, constructor: &Constructor) {
        self.in_scope(ScopeKind::Function, |scopes| {
            for parameter in &constructor.params {
                match parameter {
                    ParamOrTsParamProp::Param(parameter) => {
                        scopes.declare_pattern(&parameter.pat, Binding::Parameter);
                    }
                    ParamOrTsParamProp::TsParamProp(property) => match &property.param {
                        TsParamPropParam::Ident(name) => {
                            scopes.declare(&name.id, Binding::Parameter);
                        }
                        TsParamPropParam::Assign(assign) => {
                            scopes.declare_pattern(&assign.left, Binding::Parameter);
                        }
                    },
                }
                parameter.visit_with(scopes);
            }
            if let Some(body) = &constructor.body {
                body.stmts.visit_with(scopes);
            }
        });
    }

    fn visit_arrow_expr(&mut self, arrow: &ArrowExpr) {
        self.in_scope(ScopeKind::Function, |scopes| {
            for parameter in &arrow.params {
                scopes.declare_pattern(parameter, Binding::Parameter);
                parameter.visit_with(scopes);
            }
            match &*arrow.body {
                ArrowFunctionBody::FunctionBody(body) => body.stmts.visit_with(scopes),
                ArrowFunctionBody::Expr(value) => value.visit_with(scopes),
            }
        });
    }

    fn visit_static_block(&mut self, block: &StaticBlock) {
        self.in_scope(ScopeKind::Function, |scopes| {
            block.body.stmts.visit_with(scopes)
        });
    }

    fn visit_block_stmt(&mut self, block: &BlockStmt) {
        self.in_scope(ScopeKind::Block, |scopes| block.stmts.visit_with(scopes));
    }

    fn visit_for_stmt(&mut self, statement: &ForStmt) {
        self.in_scope(ScopeKind::Block, |scopes| {
            statement.visit_children_with(scopes)
        });
    }

    fn visit_for_in_stmt(&mut self, statement: &ForInStmt) {
        self.in_scope(ScopeKind::Block, |scopes| {
            statement.visit_children_with(scopes)
        });
    }

    fn visit_for_of_stmt(&mut self, statement: &ForOfStmt) {
        self.in_scope(ScopeKind::Block, |scopes| {
            statement.visit_children_with(scopes)
        });
    }

    fn visit_switch_stmt(&mut self, switch: &SwitchStmt) {
        switch.discriminant.visit_with(self);
        self.in_scope(ScopeKind::Block, |scopes| switch.cases.visit_with(scopes));
    }

    fn visit_catch_clause(&mut self, clause: &CatchClause) {
        self.in_scope(ScopeKind::Block, |scopes| {
            match &clause.param {
                // A `var` may redeclare a simple parameter, but not parts of a pattern.
                Some(name @ Pat::Ident(_)) => scopes.declare_pattern(name, Binding::Catch),
                Some(pattern) => scopes.declare_pattern(pattern, Binding::Lexical),
                None => {}
            }
            clause.param.visit_with(scopes);
            clause.body.stmts.visit_with(scopes);
        });
    }
}
