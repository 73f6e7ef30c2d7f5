//! Compiles `accessor x = 1` to a private field with a getter and a setter, because neither the
//! engine nor swc's legacy decorators support it. Decorators are applied to the getter, as by
//! `tsc`.

use std::collections::HashSet;

use swc_core::common::{DUMMY_SP, Span};
use swc_core::ecma::ast::*;
use swc_core::ecma::visit::{Visit, VisitMut, VisitMutWith, VisitWith};

use crate::diagnostic::SpannedError;
use crate::span::error_at;

/// Compiles all accessors of a module. Returns whether there were any, or the errors.
pub(crate) fn lower(module: &mut Module) -> Result<bool, Vec<SpannedError>> {
    let mut finder = AccessorFinder::default();
    module.visit_with(&mut finder);
    if !finder.errors.is_empty() {
        return Err(finder.errors);
    }
    if finder.has_accessors {
        module.visit_mut_with(&mut AccessorLowering {
            used_names: finder.private_names,
        });
    }
    Ok(finder.has_accessors)
}

#[derive(Default)]
struct AccessorFinder {
    has_accessors: bool,
    private_names: HashSet<String>,
    errors: Vec<SpannedError>,
}

impl Visit for AccessorFinder {
    fn visit_auto_accessor(&mut self, node: &AutoAccessor) {
        self.has_accessors = true;
        // The name would have to be evaluated once and stored for the setter. This is too rare to
        // support.
        if let Key::Public(PropName::Computed(name)) = &node.key {
            self.errors.push(error_at(
                name,
                "an `accessor` can't have a computed name here",
            ));
        }
        node.visit_children_with(self);
    }

    fn visit_private_name(&mut self, node: &PrivateName) {
        self.private_names.insert(node.name.to_string());
    }
}

struct AccessorLowering {
    used_names: HashSet<String>,
}

impl VisitMut for AccessorLowering {
    fn visit_mut_class(&mut self, class: &mut Class) {
        class.visit_mut_children_with(self);
        let members = std::mem::take(&mut class.body);
        for member in members {
            match member {
                ClassMember::AutoAccessor(accessor) if !accessor.is_abstract => {
                    class.body.extend(self.lower(accessor));
                }
                // An abstract accessor is only a type.
                ClassMember::AutoAccessor(_) => {}
                member => class.body.push(member),
            }
        }
    }
}

impl AccessorLowering {
    fn backing_field_name(&mut self, key: &Key) -> PrivateName {
        let name = match key {
            Key::Private(name) => name.name.to_string(),
            Key::Public(PropName::Ident(name)) => name.sym.to_string(),
            Key::Public(_) => "value".to_owned(),
        };
        let mut storage = format!("{name}_accessor");
        while !self.used_names.insert(storage.clone()) {
            storage.push('_');
        }
        PrivateName {
            span: DUMMY_SP,
            name: storage.into(),
        }
    }

    fn lower(&mut self, accessor: AutoAccessor) -> [ClassMember; 3] {
        let AutoAccessor {
            span,
            key,
            value,
            is_static,
            decorators,
            ..
        } = accessor;
        let storage = self.backing_field_name(&key);
        let field = || MemberExpr {
            span,
            obj: Box::new(Expr::This(ThisExpr { span })),
            prop: MemberProp::PrivateName(storage.clone()),
        };
        let get = Stmt::Return(ReturnStmt {
            span,
            arg: Some(Box::new(Expr::Member(field()))),
        });
        let argument = Ident::new_no_ctxt("value".into(), DUMMY_SP);
        let set = Stmt::Expr(ExprStmt {
            span,
            expr: Box::new(Expr::Assign(AssignExpr {
                span,
                op: AssignOp::Assign,
                left: AssignTarget::Simple(SimpleAssignTarget::Member(field())),
                right: Box::new(Expr::Ident(argument.clone())),
            })),
        });
        let parameter = Param {
            span,
            decorators: Vec::new(),
            pat: argument.into(),
        };
        [
            ClassMember::PrivateProp(PrivateProp {
                span,
                key: storage.clone(),
                value,
                is_static,
                ..PrivateProp::default()
            }),
            method(
                &key,
                MethodKind::Getter,
                is_static,
                function(span, decorators, vec![], get),
            ),
            method(
                &key,
                MethodKind::Setter,
                is_static,
                function(span, vec![], vec![parameter], set),
            ),
        ]
    }
}

fn function(span: Span, decorators: Vec<Decorator>, params: Vec<Param>, stmt: Stmt) -> Function {
    let body = Some(FunctionBody {
        span,
        stmts: vec![stmt],
    });
    Function {
        span,
        decorators,
        params,
        body,
        ..Function::default()
    }
}

fn method(key: &Key, kind: MethodKind, is_static: bool, function: Function) -> ClassMember {
    let span = function.span;
    let function = Box::new(function);
    match key.clone() {
        Key::Public(key) => ClassMember::Method(ClassMethod {
            span,
            key,
            function,
            kind,
            is_static,
            ..ClassMethod::default()
        }),
        Key::Private(key) => ClassMember::PrivateMethod(PrivateMethod {
            span,
            key,
            function,
            kind,
            is_static,
            ..PrivateMethod::default()
        }),
    }
}
