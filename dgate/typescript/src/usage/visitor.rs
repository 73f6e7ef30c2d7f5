//! Walks a JavaScript syntax tree and records each use of the names in a `Query`: the operation
//! (call, assignment, test and so on) and the object or scope that owns the name.
//!
//! Each node records the action on its operands before visiting them. A name without a recorded
//! action counts as [`Action::Read`].

use std::collections::{HashMap, HashSet};

use swc_core::common::{Mark, Span};
use swc_core::ecma::ast::*;
use swc_core::ecma::visit::{Visit, VisitWith};

use super::{Action, NamespaceMember, Owner, Query, Usage, Use, syntax};

/// Runs a usage query. The module's scopes must be resolved and its types stripped.
pub(crate) fn collect(module: &Module, unresolved: Mark, query: Query) -> Usage {
    let mut collector = Collector {
        query,
        unresolved,
        usage: Usage::default(),
        deferred_uses: Vec::new(),
        global_aliases: HashMap::new(),
        namespaces: namespace_imports(module),
        recorded_spans: HashSet::new(),
        is_in_symbol: false,
    };
    module.visit_with(&mut collector);
    collector.finish()
}

/// The specifier for each variable from `import * as`.
fn namespace_imports(module: &Module) -> HashMap<Id, String> {
    let mut namespaces = HashMap::new();
    for item in &module.body {
        if let ModuleItem::ModuleDecl(ModuleDecl::Import(import)) = item
            && let Some(ImportSpecifier::Namespace(alias)) = import.specifiers.last()
            && let Some(specifier) = import.src.value.as_str()
        {
            namespaces.insert(alias.local.to_id(), specifier.to_owned());
        }
    }
    namespaces
}

struct Collector {
    query: Query,
    /// The mark that swc's resolver assigns to undeclared, and therefore global, identifiers.
    unresolved: Mark,
    usage: Usage,
    /// Uses of properties whose object's name is known only after the pass.
    deferred_uses: Vec<(Id, Use)>,
    /// The variables that hold a global, with the name of the global.
    global_aliases: HashMap<Id, String>,
    /// The module specifier of each `import * as` variable.
    namespaces: HashMap<Id, String>,
    /// The nodes whose action has already been recorded.
    recorded_spans: HashSet<Span>,
    /// Whether the pass is inside a call of `Symbol.for`.
    is_in_symbol: bool,
}

impl Collector {
    /// Names the objects of the deferred uses, now that all aliases are known.
    fn finish(mut self) -> Usage {
        for (id, mut name_use) in self.deferred_uses {
            if let Some(name) = self.global_aliases.get(&id) {
                name_use.object.clone_from(name);
            }
            self.usage.uses.insert(name_use);
        }
        self.usage
    }

    /// Returns `name` if it is one of the queried names.
    fn queried_name(&self, name: Option<&str>) -> Option<&'static str> {
        let name = name?;
        self.query.names.iter().copied().find(|item| *item == name)
    }

    fn is_global(&self, name: &Ident) -> bool {
        name.ctxt.outer() == self.unresolved
    }

    /// Records that `name` occurs in the code, if the query selects it.
    fn record_mention(&mut self, name: Option<&str>) {
        let mention = name.filter(|name| (self.query.is_mention)(name));
        self.usage.mentions.extend(mention.map(str::to_owned));
    }

    /// Records a property that the code reads, whether or not it is among the requested names.
    fn record_any_property(&mut self, object: &Expr, name: Option<&str>) {
        self.record_mention(name);
        if let Expr::Ident(alias) = object.unwrap_parens()
            && let Some(specifier) = self.namespaces.get(&alias.to_id())
            && let Some(name) = name
        {
            self.usage.namespace_members.insert(NamespaceMember {
                specifier: specifier.clone(),
                name: name.to_owned(),
            });
        }
    }

    /// Records a use without an object.
    fn record_name(&mut self, name: Option<&str>, owner: Owner, action: Action) {
        self.record_mention(name);
        if let Some(name) = self.queried_name(name) {
            self.usage.uses.insert(Use {
                name: name.to_owned(),
                owner,
                object: String::new(),
                action,
            });
        }
    }

    fn record_property(&mut self, object: &Expr, name: Option<&str>, action: Action) {
        let Some(name) = self.queried_name(name) else {
            return;
        };
        let mut name_use = Use {
            name: name.to_owned(),
            owner: Owner::Object,
            object: String::new(),
            action,
        };
        match object.unwrap_parens() {
            Expr::Ident(variable) => {
                name_use.object = variable.sym.to_string();
                if !self.is_global(variable) {
                    self.deferred_uses.push((variable.to_id(), name_use));
                    return;
                }
            }
            other => {
                let last_name = syntax::member(other).and_then(syntax::property);
                name_use.object.push_str(last_name.unwrap_or_default());
            }
        }
        self.usage.uses.insert(name_use);
    }

    fn record_member(&mut self, member: &MemberExpr, action: Action) {
        if let Some(name) = self.queried_name(syntax::property(member)) {
            self.recorded_spans.insert(member.span);
            self.record_property(&member.obj, Some(name), action);
        }
    }

    /// Records an action on an operand, if that is a requested property or variable.
    fn record(&mut self, operand: &Expr, action: Action) {
        if let Some(member) = syntax::member(operand) {
            self.record_member(member, action);
        } else if let Expr::Ident(variable) = operand.unwrap_parens()
            && let Some(name) = self.queried_name(Some(&*variable.sym))
        {
            let owner = if self.is_global(variable) {
                Owner::GlobalScope
            } else {
                Owner::LocalScope
            };
            self.recorded_spans.insert(variable.span);
            self.record_name(Some(name), owner, action);
        }
    }

    fn record_call(&mut self, callee: &Expr, arguments: &[ExprOrSpread]) {
        let has_spread = arguments.iter().any(|item| item.spread.is_some());
        let count = if has_spread {
            usize::MAX
        } else {
            arguments.len()
        };
        self.record(callee, Action::Call(count));
        let action = if is_method(callee, "Array", "isArray") {
            Action::Test
        } else {
            Action::Pass
        };
        for argument in arguments {
            self.record(&argument.expr, action);
        }
    }

    fn record_assignment(&mut self, name: &Ident, value: &Expr) {
        if let Expr::Ident(global) = value.unwrap_parens()
            && self.is_global(global)
            && &*global.sym != "undefined"
        {
            self.global_aliases
                .insert(name.to_id(), global.sym.to_string());
        }
    }

    fn record_destructuring(&mut self, pattern: &ObjectPat, value: &Expr) {
        self.recorded_spans.insert(pattern.span);
        for property in &pattern.props {
            self.record_any_property(value, pattern_key(property));
            self.record_property(value, pattern_key(property), Action::Read);
        }
    }

    fn record_literal(&mut self, value: Option<&str>) {
        self.record_name(value, Owner::Literal, Action::Read);
        if self.is_in_symbol {
            self.usage.symbols.extend(value.map(str::to_owned));
        }
    }
}

/// Whether a callee is `object.name`.
fn is_method(callee: &Expr, object: &str, name: &str) -> bool {
    syntax::member(callee).is_some_and(|member| {
        member.obj.is_ident_ref_to(object) && syntax::property(member) == Some(name)
    })
}

fn pattern_key(property: &ObjectPatProp) -> Option<&str> {
    match property {
        ObjectPatProp::KeyValue(pair) => syntax::key(&pair.key),
        ObjectPatProp::Assign(shorthand) => Some(&*shorthand.key.id.sym),
        ObjectPatProp::Rest(_) => None,
    }
}

fn assigned_member(target: &AssignTarget) -> Option<&MemberExpr> {
    match target {
        AssignTarget::Simple(SimpleAssignTarget::Member(member)) => Some(member),
        AssignTarget::Simple(SimpleAssignTarget::Paren(inner)) => syntax::member(&inner.expr),
        _ => None,
    }
}

impl Visit for Collector {
    fn visit_expr(&mut self, expression: &Expr) {
        match expression {
            Expr::Ident(name) if !self.recorded_spans.contains(&name.span) => {
                self.record(expression, Action::Read);
            }
            Expr::Cond(conditional) => self.record(&conditional.test, Action::Test),
            Expr::Unary(unary) if matches!(unary.op, UnaryOp::Bang | UnaryOp::TypeOf) => {
                self.record(&unary.arg, Action::Test);
            }
            Expr::Lit(Lit::Regex(literal)) => {
                self.usage.patterns.insert(literal.exp.to_string());
            }
            Expr::Lit(Lit::Str(literal)) => self.record_literal(literal.value.as_str()),
            _ => {}
        }
        expression.visit_children_with(self);
    }

    fn visit_ident(&mut self, name: &Ident) {
        if self.is_global(name) {
            self.record_mention(Some(&*name.sym));
        }
    }

    fn visit_tpl_element(&mut self, part: &TplElement) {
        self.record_literal(Some(&*part.raw));
    }

    fn visit_if_stmt(&mut self, statement: &IfStmt) {
        self.record(&statement.test, Action::Test);
        statement.visit_children_with(self);
    }

    fn visit_member_expr(&mut self, member: &MemberExpr) {
        self.record_any_property(&member.obj, syntax::property(member));
        if !self.recorded_spans.contains(&member.span) {
            self.record_member(member, Action::Read);
        }
        if matches!(member.prop, MemberProp::Computed(_)) {
            self.record(&member.obj, Action::Index);
        }
        member.visit_children_with(self);
    }

    fn visit_bin_expr(&mut self, binary: &BinExpr) {
        match binary.op {
            BinaryOp::In => {
                self.record_property(&binary.right, syntax::string(&binary.left), Action::Test);
            }
            BinaryOp::NullishCoalescing
            | BinaryOp::LogicalOr
            | BinaryOp::LogicalAnd
            | BinaryOp::InstanceOf => self.record(&binary.left, Action::Test),
            BinaryOp::EqEq | BinaryOp::EqEqEq | BinaryOp::NotEq | BinaryOp::NotEqEq => {
                self.record(&binary.left, Action::Test);
                self.record(&binary.right, Action::Test);
            }
            _ => {}
        }
        binary.visit_children_with(self);
    }

    fn visit_assign_expr(&mut self, assignment: &AssignExpr) {
        if let Some(member) = assigned_member(&assignment.left) {
            self.record_member(member, Action::Assign);
            if matches!(assignment.op, AssignOp::NullishAssign | AssignOp::OrAssign) {
                self.record_member(member, Action::Test);
            }
        }
        match &assignment.left {
            AssignTarget::Simple(SimpleAssignTarget::Ident(name)) => {
                self.record_assignment(&name.id, &assignment.right);
            }
            AssignTarget::Pat(AssignTargetPat::Object(pattern)) => {
                self.record_destructuring(pattern, &assignment.right);
            }
            _ => {}
        }
        assignment.visit_children_with(self);
    }

    fn visit_opt_chain_expr(&mut self, chain: &OptChainExpr) {
        let operand = match &*chain.base {
            OptChainBase::Member(member) => &member.obj,
            OptChainBase::Call(call) => {
                self.record_call(&call.callee, &call.args);
                &call.callee
            }
        };
        if chain.optional {
            self.record(operand, Action::Test);
        }
        chain.visit_children_with(self);
    }

    fn visit_call_expr(&mut self, call: &CallExpr) {
        let was_in_symbol = self.is_in_symbol;
        if let Callee::Expr(callee) = &call.callee {
            self.record_call(callee, &call.args);
            self.is_in_symbol |= is_method(callee, "Symbol", "for");
        }
        call.visit_children_with(self);
        self.is_in_symbol = was_in_symbol;
    }

    fn visit_var_declarator(&mut self, declarator: &VarDeclarator) {
        match (&declarator.name, declarator.init.as_deref()) {
            (Pat::Ident(name), Some(value)) => self.record_assignment(&name.id, value),
            (Pat::Object(pattern), Some(value)) => self.record_destructuring(pattern, value),
            _ => {}
        }
        declarator.visit_children_with(self);
    }

    fn visit_object_pat(&mut self, pattern: &ObjectPat) {
        if !self.recorded_spans.contains(&pattern.span) {
            for property in &pattern.props {
                self.record_name(pattern_key(property), Owner::Object, Action::Read);
            }
        }
        pattern.visit_children_with(self);
    }

    fn visit_prop_name(&mut self, key: &PropName) {
        self.record_name(syntax::key(key), Owner::Object, Action::Define);
        key.visit_children_with(self);
    }

    fn visit_prop(&mut self, property: &Prop) {
        if let Prop::Shorthand(name) = property {
            self.record_name(Some(&*name.sym), Owner::Object, Action::Define);
        }
        property.visit_children_with(self);
    }

    fn visit_class(&mut self, class: &Class) {
        if let Some(parent) = &class.super_class {
            self.record(parent, Action::Extend);
        }
        class.visit_children_with(self);
    }
}
