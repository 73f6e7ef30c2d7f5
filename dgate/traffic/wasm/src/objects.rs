//! Creates and changes the instances, memories, tables and globals of a store.

use crate::store::{Context, from_val, function_ref, to_val};
use crate::{
    Error, Function, FunctionRef, Host, Interface, MemoryView, Module, Signature, Store, Type,
    Value,
};
use std::sync::Arc;
use wasmtime::{
    AsContextMut, Extern, Global, GlobalType, Instance, Memory, MemoryType, Mutability, Ref,
    RefType, RootScope, Table, TableType, format_err,
};

/// What a store allocates for an empty table or a global, in bytes.
const OBJECT_BYTES: usize = 512;

/// A memory, a table or a global in a store.
pub type ObjectId = usize;

/// An import or an export.
#[derive(Clone, Copy)]
pub enum External {
    Function(FunctionRef),
    Object(ObjectId),
}

impl Module {
    /// The signature of each import that is a function.
    pub fn import_signatures(&self) -> impl Iterator<Item = Option<Arc<Signature>>> {
        let imports = self.0.imports();
        imports.map(|import| import.ty().func().cloned().map(Signature::new))
    }
}

impl Store {
    fn add(&self, object: impl Into<Extern>) -> ObjectId {
        let mut objects = self.objects.borrow_mut();
        objects.push(object.into());
        objects.len() - 1
    }

    fn find<T>(&self, id: ObjectId, cast: fn(Extern) -> Option<T>) -> wasmtime::Result<T> {
        let object = self.objects.borrow().get(id).cloned();
        let object = object.and_then(cast);
        object.ok_or_else(|| format_err!("the store has no such object"))
    }

    /// Creates an instance and runs its start function. `interface` must be the module's. Returns
    /// the exports in its order.
    pub fn instantiate(
        &self,
        host: &dyn Host,
        module: &Module,
        interface: &Interface,
        imports: &[External],
    ) -> Result<Vec<External>, Error> {
        self.enter(host, Error::Link, |mut cx| {
            let imports = imports.iter().map(|import| match *import {
                External::Function(function) => Ok(function.func.into()),
                External::Object(id) => self.find(id, Some),
            });
            let imports = imports.collect::<wasmtime::Result<Vec<Extern>>>()?;
            cx.data_mut().charge(interface.instance_bytes())?;
            let instance = Instance::new(&mut cx, &module.0, &imports)?;
            let exports = interface.exports.iter().map(|export| {
                match instance.get_export(&mut cx, &export.name) {
                    Some(Extern::Func(func)) => Ok(External::Function(function_ref(&cx, func))),
                    Some(object) => Ok(External::Object(self.add(object))),
                    None => Err(format_err!("the export `{}` is missing", export.name)),
                }
            });
            exports.collect()
        })
    }

    pub fn function(&self, host: &dyn Host, reference: FunctionRef) -> Result<Function, Error> {
        self.enter(host, Error::Trap, |cx| {
            Ok(Function {
                reference,
                signature: Signature::new(reference.func.ty(&cx)),
            })
        })
    }

    /// Releases the references that WebAssembly no longer has.
    pub fn collect_garbage(&self, host: &dyn Host) -> Result<(), Error> {
        self.enter(host, Error::Range, |mut cx| cx.gc(None))
    }

    /// Creates a memory. Its sizes are in pages.
    pub fn new_memory(
        &self,
        host: &dyn Host,
        initial: u32,
        maximum: Option<u32>,
    ) -> Result<ObjectId, Error> {
        self.enter(host, Error::Range, |cx| {
            Ok(self.add(Memory::new(cx, MemoryType::new(initial, maximum)?)?))
        })
    }

    pub fn memory_view(&self, host: &dyn Host, id: ObjectId) -> Result<MemoryView, Error> {
        self.enter(host, Error::Range, |cx| {
            Ok(self.view(&cx, self.find(id, Extern::into_memory)?))
        })
    }

    /// Returns the earlier number of pages.
    pub fn grow_memory(&self, host: &dyn Host, id: ObjectId, pages: u32) -> Result<u64, Error> {
        self.enter(host, Error::Range, |cx| {
            self.find(id, Extern::into_memory)?.grow(cx, pages.into())
        })
    }

    /// Creates a table whose elements have the type of `fill`.
    pub fn new_table(
        &self,
        host: &dyn Host,
        initial: u32,
        maximum: Option<u32>,
        fill: &Value,
    ) -> Result<ObjectId, Error> {
        let element = match fill {
            Value::Function(_) => RefType::FUNCREF,
            _ => RefType::EXTERNREF,
        };
        self.with_element(host, fill, |mut cx, fill| {
            cx.data_mut().charge(OBJECT_BYTES)?;
            let table_type = TableType::new(element, initial, maximum)?;
            Ok(self.add(Table::new(cx, table_type, fill)?))
        })
    }

    pub fn table_length(&self, host: &dyn Host, id: ObjectId) -> Result<u64, Error> {
        self.enter(host, Error::Range, |cx| {
            Ok(self.find(id, Extern::into_table)?.size(&cx))
        })
    }

    pub fn table_get(&self, host: &dyn Host, id: ObjectId, index: u32) -> Result<Value, Error> {
        self.enter(host, Error::Range, |cx| {
            let mut scope = RootScope::new(cx);
            let table = self.find(id, Extern::into_table)?;
            let element = table.get(&mut scope, index.into());
            let element = element.ok_or_else(|| format_err!("the table has no index {index}"))?;
            from_val(scope.as_context_mut(), element.into())
        })
    }

    pub fn table_set(
        &self,
        host: &dyn Host,
        id: ObjectId,
        index: u32,
        value: &Value,
    ) -> Result<(), Error> {
        self.with_element(host, value, |cx, element| {
            let table = self.find(id, Extern::into_table)?;
            // An invalid index from the host is not a trap.
            let result = table.set(cx, index.into(), element);
            result.map_err(|_| format_err!("the table has no index {index}"))
        })
    }

    /// Returns the earlier length.
    pub fn grow_table(
        &self,
        host: &dyn Host,
        id: ObjectId,
        added: u32,
        fill: &Value,
    ) -> Result<u64, Error> {
        self.with_element(host, fill, |cx, fill| {
            let table = self.find(id, Extern::into_table)?;
            table.grow(cx, added.into(), fill)
        })
    }

    fn with_element<R>(
        &self,
        host: &dyn Host,
        value: &Value,
        work: impl FnOnce(Context<'_>, Ref) -> wasmtime::Result<R>,
    ) -> Result<R, Error> {
        self.enter(host, Error::Range, |cx| {
            let mut scope = RootScope::new(cx);
            let element = to_val(&mut scope, value)?.ref_();
            let element = element.ok_or_else(|| format_err!("a table contains no numbers"))?;
            work(scope.as_context_mut(), element)
        })
    }

    pub fn new_global(
        &self,
        host: &dyn Host,
        value_type: Type,
        is_mutable: bool,
        value: &Value,
    ) -> Result<ObjectId, Error> {
        let mutability = if is_mutable {
            Mutability::Var
        } else {
            Mutability::Const
        };
        self.enter(host, Error::Range, |mut cx| {
            cx.data_mut().charge(OBJECT_BYTES)?;
            let mut scope = RootScope::new(cx);
            let value = to_val(&mut scope, value)?;
            let global_type = GlobalType::new(value_type.to_wasmtime(), mutability);
            Ok(self.add(Global::new(&mut scope, global_type, value)?))
        })
    }

    pub fn global_get(&self, host: &dyn Host, id: ObjectId) -> Result<Value, Error> {
        self.enter(host, Error::Range, |cx| {
            let mut scope = RootScope::new(cx);
            let value = self.find(id, Extern::into_global)?.get(&mut scope);
            from_val(scope.as_context_mut(), value)
        })
    }

    pub fn global_set(&self, host: &dyn Host, id: ObjectId, value: &Value) -> Result<(), Error> {
        self.enter(host, Error::Range, |cx| {
            let mut scope = RootScope::new(cx);
            let value = to_val(&mut scope, value)?;
            self.find(id, Extern::into_global)?.set(&mut scope, value)
        })
    }

    /// The type of a global or of a table's elements, and whether the host may set them.
    pub fn content_type(&self, host: &dyn Host, id: ObjectId) -> Result<(Type, bool), Error> {
        self.enter(host, Error::Range, |cx| match self.find(id, Some)? {
            Extern::Table(table) => {
                let element = table.ty(&cx).element().clone();
                Ok((Type::from_wasmtime(element.into()), true))
            }
            Extern::Global(global) => {
                let global_type = global.ty(&cx);
                let is_mutable = global_type.mutability() == Mutability::Var;
                Ok((
                    Type::from_wasmtime(global_type.content().clone()),
                    is_mutable,
                ))
            }
            _ => Err(format_err!("the object has no values")),
        })
    }
}
