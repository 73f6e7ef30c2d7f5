//! Walks compiled code, and chooses the text to insert for each statement, scope and function.
//!
//! Insertions at the same offset keep the order in which they were made. Each node therefore adds
//! its opening text before it visits its children, and its closing text afterwards.

use std::collections::{HashMap, HashSet};
use std::mem::replace;

use swc_core::common::{Span, Spanned};
use swc_core::ecma::ast::*;
use swc_core::ecma::atoms::Atom;
use swc_core::ecma::utils::find_pat_ids;
use swc_core::ecma::visit::{Visit, VisitWith};

use super::{ENTER, Location, OriginalFiles, Probes, Scope, Site, Variable, bindings};
use crate::extents::Insertion;
use crate::position::LineIndex;
use crate::span::range;
use crate::{Position, SourceMap};

const FRAME: &str = "$dgate_frame";
const REPORT_EXCEPTION: &str =
    "}catch($dgate_error){$dgate_frame.threw($dgate_error);throw $dgate_error}";
/// The index of the module scope.
const MODULE_SCOPE: usize = 0;

pub(super) fn visit(
    module: &Module,
    index: usize,
    lines: &LineIndex<'_>,
    map: Option<&SourceMap>,
    files: &mut dyn OriginalFiles,
) -> (Probes, Vec<Insertion>) {
    let top_level = bindings::in_module(module).into_iter();
    let mut visitor = ProbeInserter {
        module_index: index,
        lines,
        map,
        files,
        probes: Probes::default(),
        insertions: Vec::new(),
        function: FunctionState::default(),
        scope: scope_name(MODULE_SCOPE),
        local_names: Vec::new(),
        top_level_names: top_level.map(|name| name.sym).collect(),
        function_names: HashMap::new(),
    };
    visitor.module(module);
    (visitor.probes, visitor.insertions)
}

struct ProbeInserter<'a> {
    module_index: usize,
    lines: &'a LineIndex<'a>,
    map: Option<&'a SourceMap>,
    files: &'a mut dyn OriginalFiles,
    probes: Probes,
    insertions: Vec<Insertion>,
    function: FunctionState,
    /// The expression for the innermost scope.
    scope: String,
    /// The names that the enclosing functions and blocks declare.
    local_names: Vec<Atom>,
    top_level_names: HashSet<Atom>,
    /// The names that functions get from their surroundings, by the function's offset.
    function_names: HashMap<u32, String>,
}

/// The state of the innermost function or top-level statement.
#[derive(Clone, Copy, Default)]
struct FunctionState {
    has_frame: bool,
    /// Whether the code is inside a `try` block that has a `catch` clause.
    is_guarded: bool,
    /// Whether `return` awaits its value, as in an asynchronous generator.
    awaits_result: bool,
}

/// The body of a function or a static block.
#[derive(Clone, Copy)]
enum Body<'a> {
    Block(Span, &'a [Stmt]),
    Expression(&'a Expr),
}

impl ProbeInserter<'_> {
    fn insert(&mut self, offset: u32, text: impl std::fmt::Display) {
        let text = format!(" {text} ");
        self.insertions.push(Insertion { offset, text });
    }

    /// Visits `node` between two insertions.
    fn wrap<N: Spanned + VisitWith<Self>>(&mut self, before: &str, node: &N, after: &str) {
        self.insert(start(node), before);
        node.visit_with(self);
        self.insert(end(node), after);
    }

    fn locate(&mut self, offset: u32) -> Option<Location> {
        let mut position = self.lines.position(offset);
        if let Some(map) = self.map {
            let column = offset - self.lines.line_start(position.line) + 1;
            let (line, column) = map.original(position.line, column)?;
            position = Position { line, column };
        }
        self.files.locate(position)
    }

    /// Adds a site for the code at `offset`, and returns the call of the frame's `method` for it.
    fn probe(&mut self, offset: u32, method: &str) -> Option<String> {
        if !self.function.has_frame {
            return None;
        }
        let location = self.locate(offset)?;
        let sites = &mut self.probes.sites;
        // The compiler turns some statements, such as an `enum`, into several.
        if sites.last().is_some_and(|last| last.location == location) {
            return None;
        }
        let call = format!("{FRAME}.{method}({},{})", sites.len(), self.scope);
        sites.push(Site {
            location,
            is_guarded: self.function.is_guarded,
        });
        Some(call)
    }

    fn probe_statement(&mut self, offset: u32, method: &str) {
        if let Some(call) = self.probe(offset, method) {
            self.insert(offset, format!("{call};"));
        }
    }

    /// Visits the condition of a loop, and stops at `location` before each evaluation.
    fn condition(&mut self, condition: &Expr, location: u32) {
        if let Some(call) = self.probe(location, "probe") {
            self.insert(start(condition), format!("{call},"));
        }
        condition.visit_with(self);
    }

    /// Returns the variable that an original file has in the place of `name`.
    fn variable(&mut self, name: &Ident) -> Option<Variable> {
        let location = self.locate(start(name))?;
        let original = self.files.variable_at(location)?;
        // Helpers and temporary variables are mapped to the code that they were generated for.
        if name.sym.starts_with('_') && !name.sym.contains(&original) {
            return None;
        }
        if original.is_reserved() {
            return None;
        }
        Some(Variable {
            name: original,
            file: location.file,
            expression: name.sym.to_string(),
        })
    }

    /// Returns the top-level variable that `name` refers to.
    fn top_level_variable(&mut self, name: &Ident) -> Option<Variable> {
        let is_top_level = self.function.has_frame
            && self.top_level_names.contains(&name.sym)
            && !self.local_names.contains(&name.sym);
        if !is_top_level {
            return None;
        }
        self.variable(name)
    }

    fn add_variable(&mut self, scope: usize, variable: Variable) {
        let variables = &mut self.probes.scopes[scope].variables;
        let is_same = |other: &Variable| other.file == variable.file && other.name == variable.name;
        if !variables.iter().any(is_same) {
            variables.push(variable);
        }
    }

    /// Returns the expression that creates a scope at run time.
    fn scope_literal(&self, index: usize, parent: &str) -> String {
        let mut cases = String::new();
        for (at, variable) in self.probes.scopes[index].variables.iter().enumerate() {
            let name = &variable.expression;
            cases += &format!("case {at}:return $dgate_new.length?{name}=$dgate_new[0]:{name};");
        }
        let accessor = format!("switch($dgate_index){{{cases}default:return this}}");
        format!("[{index},($dgate_index,...$dgate_new)=>{{{accessor}}},{parent}]")
    }

    /// Runs `visit` in a new scope. The scope is stored in a constant at `declare_at`. Without a
    /// place for that constant, as in a `switch`, each probe creates the scope.
    fn in_scope(
        &mut self,
        kind: &'static str,
        names: Vec<Ident>,
        declare_at: Option<u32>,
        visit: impl FnOnce(&mut Self),
    ) {
        // A function needs a scope even without variables, because it has its own `this`.
        if !self.function.has_frame || names.is_empty() && kind != "local" {
            return visit(self);
        }
        let index = self.probes.scopes.len();
        let variables = Vec::new();
        self.probes.scopes.push(Scope { kind, variables });
        let outer_names = self.local_names.len();
        for name in names {
            if let Some(variable) = self.variable(&name) {
                self.add_variable(index, variable);
            }
            self.local_names.push(name.sym);
        }
        let mut scope = self.scope_literal(index, &self.scope);
        if let Some(offset) = declare_at {
            self.insert(offset, format!("const {}={scope};", scope_name(index)));
            scope = scope_name(index);
        }
        let outer_scope = replace(&mut self.scope, scope);
        visit(self);
        self.scope = outer_scope;
        self.local_names.truncate(outer_names);
    }

    /// Adds a function, and returns the expression that creates its frame.
    fn enter(&mut self, name: String) -> String {
        let index = self.probes.functions.len();
        self.probes.functions.push(name);
        format!("{ENTER}({},{index})", self.module_index)
    }

    fn module(&mut self, module: &Module) {
        self.probes.scopes.push(Scope {
            kind: "module",
            variables: Vec::new(),
        });
        let is_prologue = |item: &&ModuleItem| item.as_stmt().is_some_and(is_directive);
        let mut items = module.body.iter().skip_while(is_prologue).peekable();
        let (Some(first), Some(last)) = (items.peek(), module.body.last()) else {
            return;
        };
        let offset = start(*first);
        let enter = self.enter(String::new());
        for item in items {
            self.function.has_frame = self.locate(start(item)).is_some();
            item.visit_with(self);
        }
        // `var`, because a circular import can call a function before this statement has run.
        let scope = self.scope_literal(MODULE_SCOPE, "null");
        let text = format!(";var {FRAME}={enter},{}={scope}; ", self.scope);
        self.insertions.insert(0, Insertion { offset, text });
        self.insert(end(last), format!(";{FRAME}.leave();"));
    }

    /// Whether a function has code from a file of the user.
    fn is_debugged(&mut self, body: Body<'_>) -> bool {
        match body {
            Body::Expression(expression) => self.locate(start(expression)).is_some(),
            Body::Block(_, statements) => statements.iter().any(|statement| {
                !is_bundler_statement(statement) && self.locate(start(statement)).is_some()
            }),
        }
    }

    fn function_body(&mut self, span: Span, mut names: Vec<Ident>, body: Body<'_>, awaits: bool) {
        let state = FunctionState {
            has_frame: self.is_debugged(body),
            is_guarded: false,
            awaits_result: awaits,
        };
        let outer = replace(&mut self.function, state);
        let name = self.function_names.remove(&start(&span));
        let leave = format!("{REPORT_EXCEPTION}finally{{{FRAME}.leave()}}");
        match body {
            Body::Expression(expression) if !state.has_frame => expression.visit_with(self),
            Body::Block(_, statements) if !state.has_frame => statements.visit_with(self),
            Body::Expression(expression) => {
                let enter = self.enter(name.unwrap_or_default());
                let offset = start(expression);
                self.insert(offset, format!("{{const {FRAME}={enter};try{{"));
                self.in_scope("local", names, Some(offset), |this| {
                    this.probe_statement(offset, "probe");
                    this.wrap("return", expression, &format!("{leave}}}"));
                });
            }
            Body::Block(block, statements) => {
                let enter = self.enter(name.unwrap_or_default());
                let directives = statements.iter().take_while(|s| is_directive(s)).count();
                let statements = &statements[directives..];
                let offset = statements.first().map_or(end(&block) - 1, start);
                // Without `try`, the caller reports the function's exceptions.
                let has_try = bindings::is_valid_block(&names, statements);
                if has_try {
                    self.insert(offset, format!(";const {FRAME}={enter};try{{"));
                } else {
                    self.insert(offset, format!(";using {FRAME}={enter};"));
                }
                names.extend(bindings::hoisted(statements));
                names.extend(bindings::in_block(statements));
                self.in_scope("local", names, Some(offset), |this| {
                    statements.visit_with(this);
                });
                if has_try {
                    self.insert(end(&block) - 1, leave);
                }
            }
        }
        self.function = outer;
    }

    /// Visits the parameters of a function. Their default values cannot see the function's scope.
    fn parameters<N: VisitWith<Self>>(&mut self, parameters: &N, names: &[Ident]) {
        let outer_names = self.local_names.len();
        let symbols = names.iter().map(|name| name.sym.clone());
        self.local_names.extend(symbols);
        parameters.visit_with(self);
        self.local_names.truncate(outer_names);
    }

    /// Visits the body of an `if` or a loop, and adds the braces that its probe needs.
    fn branch(&mut self, body: &Stmt) {
        if self.function.has_frame && !body.is_block() {
            self.wrap("{", body, "}");
        } else {
            body.visit_with(self);
        }
    }

    /// Visits the body of a `for…in` or `for…of` loop.
    fn iteration(&mut self, head: &ForHead, body: &Stmt, is_await: bool) {
        let names = bindings::in_loop_head(head);
        self.parameters(head, &names);
        if !self.function.has_frame {
            return body.visit_with(self);
        }
        self.insert(start(body), if is_await { "try{" } else { "{" });
        self.in_scope("block", names, Some(start(body)), |this| {
            body.visit_with(this);
        });
        if is_await {
            self.insert(end(body), format!("}}finally{{{FRAME}.suspend()}}"));
        } else {
            self.insert(end(body), "}");
        }
    }

    /// Visits a value that the engine awaits without an `await` expression.
    fn implicitly_awaited(&mut self, value: &Expr) {
        self.wrap(&format!("{FRAME}.suspend(("), value, "))");
    }

    /// Detaches the frame during an `await` or `yield`.
    fn suspension(&mut self, span: Span, value: Option<&Expr>) {
        self.insert(start(&span), format!("{FRAME}.resume("));
        match value {
            Some(value) => self.wrap(&format!("{FRAME}.suspend("), value, "))"),
            None => self.insert(end(&span), format!("{FRAME}.suspend())")),
        }
    }

    /// Records the name of `value`, if it is a function.
    fn name_value(&mut self, value: &Expr, name: &str) {
        match value {
            Expr::Arrow(arrow) => self.name_function(arrow.span, name),
            Expr::Fn(function) => self.name_function(function.function.span, name),
            Expr::Paren(inner) => self.name_value(&inner.expr, name),
            Expr::Call(call) if calls(call, "__name") => {
                if let Some(function) = call.args.first() {
                    self.name_value(&function.expr, name);
                }
            }
            _ => {}
        }
    }

    fn name_function(&mut self, function: Span, name: &str) {
        if !name.is_empty() {
            self.function_names
                .insert(start(&function), name.to_owned());
        }
    }

    fn original_name(&mut self, name: &Ident) -> String {
        let variable = self.variable(name);
        variable.map(|variable| variable.name).unwrap_or_default()
    }
}

impl Visit for ProbeInserter<'_> {
    fn visit_module_decl(&mut self, node: &ModuleDecl) {
        let runs_code = match node {
            ModuleDecl::ExportDecl(export) => !export.decl.is_fn_decl(),
            ModuleDecl::ExportDefaultExpr(_) => true,
            // Only the local names are variables.
            ModuleDecl::Import(import) => {
                for name in &import.specifiers {
                    name.local().visit_with(self);
                }
                return;
            }
            ModuleDecl::ExportDefaultDecl(_) => false,
            _ => return,
        };
        if runs_code {
            self.probe_statement(start(node), "probe");
        }
        node.visit_children_with(self);
    }

    fn visit_stmt(&mut self, node: &Stmt) {
        if is_bundler_statement(node) {
            // Without a probe, `(name)` would continue a statement that relies on its line break.
            if self.function.has_frame {
                self.insert(start(node), ";");
            }
            return;
        }
        // A label must stay directly before its loop.
        let mut statement = node;
        while let Stmt::Labeled(labeled) = statement {
            statement = &labeled.body;
        }
        match statement {
            Stmt::Block(_) | Stmt::Empty(_) | Stmt::Try(_) | Stmt::Decl(Decl::Fn(_)) => {}
            Stmt::While(_) | Stmt::DoWhile(_) => {}
            Stmt::Debugger(_) => self.probe_statement(start(node), "debugger"),
            _ => self.probe_statement(start(node), "probe"),
        }
        statement.visit_children_with(self);
        // Resources are disposed in reverse order, so this one precedes the implicit `await`.
        if let Stmt::Decl(Decl::Using(using)) = statement
            && using.is_await
            && self.function.has_frame
        {
            let offset = end(node);
            let text = format!(";using $dgate_using{offset}={FRAME}.suspendOnDispose();");
            self.insert(offset, text);
        }
    }

    fn visit_block_stmt(&mut self, node: &BlockStmt) {
        let names = bindings::in_block(&node.stmts);
        self.in_scope("block", names, Some(start(node) + 1), |this| {
            node.stmts.visit_with(this);
        });
    }

    fn visit_if_stmt(&mut self, node: &IfStmt) {
        node.test.visit_with(self);
        self.branch(&node.cons);
        if let Some(alternative) = &node.alt {
            self.branch(alternative);
        }
    }

    fn visit_with_stmt(&mut self, node: &WithStmt) {
        node.obj.visit_with(self);
        self.branch(&node.body);
    }

    fn visit_while_stmt(&mut self, node: &WhileStmt) {
        self.condition(&node.test, start(node));
        self.branch(&node.body);
    }

    fn visit_do_while_stmt(&mut self, node: &DoWhileStmt) {
        self.branch(&node.body);
        self.condition(&node.test, start(&node.test));
    }

    fn visit_for_stmt(&mut self, node: &ForStmt) {
        let names = match &node.init {
            Some(VarDeclOrExpr::VarDecl(variables)) => bindings::lexical_variables(variables),
            _ => Vec::new(),
        };
        self.in_scope("block", names.clone(), None, |this| {
            node.init.visit_with(this);
            if let Some(test) = &node.test {
                this.condition(test, start(test));
            }
            node.update.visit_with(this);
        });
        if !self.function.has_frame {
            return node.body.visit_with(self);
        }
        self.insert(start(&node.body), "{");
        self.in_scope("block", names, Some(start(&node.body)), |this| {
            node.body.visit_with(this);
        });
        self.insert(end(&node.body), "}");
    }

    fn visit_for_in_stmt(&mut self, node: &ForInStmt) {
        node.right.visit_with(self);
        self.iteration(&node.left, &node.body, false);
    }

    fn visit_for_of_stmt(&mut self, node: &ForOfStmt) {
        if node.is_await && self.function.has_frame {
            self.implicitly_awaited(&node.right);
        } else {
            node.right.visit_with(self);
        }
        self.iteration(&node.left, &node.body, node.is_await);
    }

    fn visit_switch_stmt(&mut self, node: &SwitchStmt) {
        node.discriminant.visit_with(self);
        let cases = node.cases.iter();
        let names = cases.flat_map(|case| bindings::in_block(&case.cons));
        self.in_scope("block", names.collect(), None, |this| {
            node.cases.visit_with(this);
        });
    }

    fn visit_try_stmt(&mut self, node: &TryStmt) {
        if !self.function.has_frame {
            return node.visit_children_with(self);
        }
        let was_guarded = self.function.is_guarded;
        self.function.is_guarded |= node.handler.is_some();
        // Report an exception before `catch` or `finally` moves the frame to another site.
        self.wrap(
            "{try",
            &node.block,
            &format!("{}}}", &REPORT_EXCEPTION[1..]),
        );
        self.function.is_guarded = was_guarded;
        if let Some(handler) = &node.handler {
            let mut names: Vec<Ident> = find_pat_ids(&handler.param);
            self.parameters(&handler.param, &names);
            let body = &handler.body;
            names.extend(bindings::in_block(&body.stmts));
            self.insert(start(body) + 1, format!("{FRAME}.caught();try{{"));
            self.in_scope("catch", names, Some(start(body) + 1), |this| {
                body.stmts.visit_with(this);
            });
            self.insert(end(body) - 1, REPORT_EXCEPTION);
        }
        node.finalizer.visit_with(self);
    }

    fn visit_return_stmt(&mut self, node: &ReturnStmt) {
        match &node.arg {
            Some(value) if self.function.has_frame && self.function.awaits_result => {
                self.implicitly_awaited(value);
            }
            value => value.visit_with(self),
        }
    }

    fn visit_await_expr(&mut self, node: &AwaitExpr) {
        if self.function.has_frame {
            self.suspension(node.span, Some(&node.arg));
        } else {
            node.visit_children_with(self);
        }
    }

    fn visit_yield_expr(&mut self, node: &YieldExpr) {
        if self.function.has_frame {
            self.suspension(node.span, node.arg.as_deref());
        } else {
            node.visit_children_with(self);
        }
    }

    fn visit_function(&mut self, node: &Function) {
        let names: Vec<Ident> = find_pat_ids(&node.params);
        self.parameters(&node.params, &names);
        if let Some(body) = &node.body {
            let body = Body::Block(body.span, &body.stmts);
            self.function_body(node.span, names, body, node.is_async && node.is_generator);
        }
    }

    fn visit_arrow_expr(&mut self, node: &ArrowExpr) {
        let names: Vec<Ident> = find_pat_ids(&node.params);
        self.parameters(&node.params, &names);
        let body = match &*node.body {
            ArrowFunctionBody::FunctionBody(body) => Body::Block(body.span, &body.stmts),
            ArrowFunctionBody::Expr(expression) => Body::Expression(expression),
        };
        self.function_body(node.span, names, body, false);
    }

    fn visit_constructor(&mut self, node: &Constructor) {
        let names: Vec<Ident> = find_pat_ids(&node.params);
        self.parameters(&node.params, &names);
        if let Some(body) = &node.body {
            self.name_function(node.span, "constructor");
            self.function_body(node.span, names, Body::Block(body.span, &body.stmts), false);
        }
    }

    fn visit_static_block(&mut self, node: &StaticBlock) {
        let body = Body::Block(node.body.span, &node.body.stmts);
        self.function_body(node.span, Vec::new(), body, false);
    }

    fn visit_ident(&mut self, node: &Ident) {
        if let Some(variable) = self.top_level_variable(node) {
            self.add_variable(MODULE_SCOPE, variable);
        }
    }

    /// The bundler turns a name that is imported from CommonJS into `import_x.name`.
    fn visit_member_expr(&mut self, node: &MemberExpr) {
        if let (Expr::Ident(object), MemberProp::Ident(property)) = (&*node.obj, &node.prop)
            && let Some(mut variable) = self.top_level_variable(object)
            && variable.name != *object.sym
            && self.locate(start(object)) == self.locate(start(property))
        {
            variable.expression = format!("{}.{}", object.sym, property.sym);
            return self.add_variable(MODULE_SCOPE, variable);
        }
        node.visit_children_with(self);
    }

    fn visit_fn_decl(&mut self, node: &FnDecl) {
        let name = self.original_name(&node.ident);
        self.name_function(node.function.span, &name);
        node.visit_children_with(self);
    }

    fn visit_fn_expr(&mut self, node: &FnExpr) {
        if let Some(ident) = &node.ident {
            let name = self.original_name(ident);
            self.name_function(node.function.span, &name);
        }
        node.visit_children_with(self);
    }

    fn visit_var_declarator(&mut self, node: &VarDeclarator) {
        if let (Pat::Ident(variable), Some(value)) = (&node.name, &node.init)
            && self.function.has_frame
        {
            let name = self.original_name(&variable.id);
            self.name_value(value, &name);
        }
        node.visit_children_with(self);
    }

    fn visit_prop(&mut self, node: &Prop) {
        match node {
            Prop::KeyValue(KeyValueProp { key, value }) => self.name_value(value, key_name(key)),
            Prop::Method(MethodProp { key, function })
            | Prop::Getter(GetterProp { key, function, .. })
            | Prop::Setter(SetterProp { key, function, .. }) => {
                self.name_function(function.span, key_name(key));
            }
            _ => {}
        }
        node.visit_children_with(self);
    }

    fn visit_class_member(&mut self, node: &ClassMember) {
        match node {
            ClassMember::Method(method) => {
                self.name_function(method.function.span, key_name(&method.key));
            }
            ClassMember::PrivateMethod(method) => {
                self.name_function(method.function.span, &format!("#{}", method.key.name));
            }
            ClassMember::ClassProp(ClassProp {
                key,
                value: Some(value),
                ..
            }) => self.name_value(value, key_name(key)),
            _ => {}
        }
        node.visit_children_with(self);
    }
}

fn start(node: &impl Spanned) -> u32 {
    range(node).0
}

fn end(node: &impl Spanned) -> u32 {
    range(node).1
}

fn scope_name(index: usize) -> String {
    format!("$dgate_scope{index}")
}

fn key_name(key: &PropName) -> &str {
    key.as_ident().map_or("", |name| &name.sym)
}

fn calls(call: &CallExpr, name: &str) -> bool {
    let callee = call.callee.as_expr();
    callee.is_some_and(|callee| callee.is_ident_ref_to(name))
}

fn is_directive(statement: &Stmt) -> bool {
    let expression = statement.as_expr().map(|statement| &*statement.expr);
    matches!(expression, Some(Expr::Lit(Lit::Str(_))))
}

/// Whether esbuild has added a statement to name a function or to list a file's exports. The
/// `names` pass reduces some of these calls to an identifier in parentheses.
fn is_bundler_statement(statement: &Stmt) -> bool {
    match statement.as_expr().map(|statement| &*statement.expr) {
        Some(Expr::Call(call)) => calls(call, "__name") || calls(call, "__export"),
        Some(Expr::Paren(inner)) => inner.expr.is_ident(),
        _ => false,
    }
}
