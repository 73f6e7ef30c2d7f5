//! A data flow analysis that finds the variables holding a request context. The gateway passes this
//! `ctx` object to a module's exported functions, called *hooks*, and the analysis follows it
//! through assignments and calls to named functions.
//!
//! Tracking stops when the context is stored in an object or passed to a method. Variables that
//! receive it that way are reported as unknown objects.

use std::collections::{HashMap, HashSet};

use swc_core::ecma::ast::{Expr, ExprOrSpread, Function, Id, Ident, Pat};

use super::Parameter;
use super::syntax::without_default;

/// A node in the data flow graph.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) enum FlowNode {
    /// The graph's root, which has an edge to every hook parameter that receives a context.
    Gateway,
    Variable(Id),
    /// An argument of a named function, identified by the function's binding and the argument's
    /// index.
    Argument(Id, usize),
}

/// The data flow graph.
#[derive(Default)]
pub(super) struct Flow {
    edges: HashMap<FlowNode, Vec<FlowNode>>,
    /// For each parameter of a named function, that function and the parameter's index.
    parameters: HashMap<Id, (Id, usize)>,
}

/// The parameters of a function, as patterns.
pub(super) fn patterns(function: &Function) -> Vec<&Pat> {
    function.params.iter().map(|item| &item.pat).collect()
}

/// The parameters of a function expression. esbuild wraps each one in a call of `__name`.
fn function_parameters(value: &Expr) -> Vec<&Pat> {
    match value.unwrap_parens() {
        Expr::Arrow(arrow) => arrow.params.iter().collect(),
        Expr::Fn(expression) => patterns(&expression.function),
        Expr::Call(call) => match (call.callee.as_expr(), call.args.first()) {
            (Some(callee), Some(first)) if callee.is_ident_ref_to("__name") => {
                function_parameters(&first.expr)
            }
            _ => Vec::new(),
        },
        _ => Vec::new(),
    }
}

fn bound_variable(pattern: &Pat) -> Option<Id> {
    Some(without_default(pattern).as_ident()?.id.to_id())
}

impl Flow {
    fn add_edge(&mut self, from: FlowNode, to: FlowNode) {
        self.edges.entry(from).or_default().push(to);
    }

    /// Records `function name(…parameters) {}`: each argument flows into the corresponding
    /// parameter.
    pub(super) fn add_function(&mut self, name: &Ident, parameters: &[&Pat]) {
        for (index, pattern) in parameters.iter().enumerate() {
            let Some(id) = bound_variable(pattern) else {
                continue;
            };
            self.parameters.insert(id.clone(), (name.to_id(), index));
            self.add_edge(
                FlowNode::Argument(name.to_id(), index),
                FlowNode::Variable(id),
            );
        }
    }

    /// Records `name = value`, where the value is another variable or a function.
    pub(super) fn add_assignment(&mut self, name: &Ident, value: &Expr) {
        match value.unwrap_parens() {
            Expr::Ident(source) => self.add_edge(
                FlowNode::Variable(source.to_id()),
                FlowNode::Variable(name.to_id()),
            ),
            other => self.add_function(name, &function_parameters(other)),
        }
    }

    /// Records `callee(…arguments)`: each variable flows into the corresponding argument.
    pub(super) fn add_call(&mut self, callee: &Ident, arguments: &[ExprOrSpread]) {
        for (index, argument) in arguments.iter().enumerate() {
            if let Expr::Ident(source) = argument.expr.unwrap_parens() {
                self.add_edge(
                    FlowNode::Variable(source.to_id()),
                    FlowNode::Argument(callee.to_id(), index),
                );
            }
        }
    }

    /// Marks a named function as a hook whose parameter at `index` receives the context.
    pub(super) fn add_named_hook(&mut self, name: &Ident, index: usize) {
        self.add_edge(FlowNode::Gateway, FlowNode::Argument(name.to_id(), index));
    }

    /// Marks the parameter at `index` as receiving the context.
    pub(super) fn add_hook_parameters(&mut self, parameters: &[&Pat], index: usize) {
        if let Some(id) = parameters.get(index).copied().and_then(bound_variable) {
            self.add_edge(FlowNode::Gateway, FlowNode::Variable(id));
        }
    }

    /// Marks an expression as a hook. In `withLogging(handler)`, the wrapped function is treated as
    /// the hook.
    pub(super) fn add_hook(&mut self, value: &Expr, index: usize) {
        match value.unwrap_parens() {
            Expr::Ident(name) => self.add_named_hook(name, index),
            Expr::Call(call) => {
                for argument in &call.args {
                    self.add_hook(&argument.expr, index);
                }
            }
            other => self.add_hook_parameters(&function_parameters(other), index),
        }
    }

    /// Returns all nodes that a context can reach.
    pub(super) fn contexts(&self) -> HashSet<&FlowNode> {
        let mut reached = HashSet::new();
        let mut pending = Vec::from_iter(self.edges.get(&FlowNode::Gateway));
        while let Some(nodes) = pending.pop() {
            for node in nodes {
                if reached.insert(node) {
                    pending.extend(self.edges.get(node));
                }
            }
        }
        reached
    }

    /// Describes a variable that is a parameter of a named function.
    pub(super) fn parameter(&self, id: &Id) -> Option<Parameter> {
        let ((function, _), index) = self.parameters.get(id)?;
        Some(Parameter {
            function: function.to_string(),
            index: *index,
        })
    }
}
