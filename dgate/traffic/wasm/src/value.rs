//! The values that cross between WebAssembly and its host, and their types.

use parking_lot::Mutex;
use smallvec::SmallVec;
use std::sync::Arc;
use wasmtime::{Func, FuncType, ValType};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Type {
    I32,
    I64,
    F32,
    F64,
    /// No [`Value`] has this type.
    V128,
    Extern,
    Function,
}

impl Type {
    const ALL: [Self; 7] = [
        Self::I32,
        Self::I64,
        Self::F32,
        Self::F64,
        Self::V128,
        Self::Extern,
        Self::Function,
    ];

    /// The name in the JavaScript API.
    pub fn name(self) -> &'static str {
        match self {
            Self::I32 => "i32",
            Self::I64 => "i64",
            Self::F32 => "f32",
            Self::F64 => "f64",
            Self::V128 => "v128",
            Self::Extern => "externref",
            Self::Function => "anyfunc",
        }
    }

    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|known| known.name() == name)
    }

    pub(crate) fn from_wasmtime(other: ValType) -> Self {
        match other {
            ValType::I32 => Self::I32,
            ValType::I64 => Self::I64,
            ValType::F32 => Self::F32,
            ValType::F64 => Self::F64,
            ValType::V128 => Self::V128,
            // Wasm 2.0 has only these two reference types.
            ValType::Ref(_) if other.is_funcref() => Self::Function,
            ValType::Ref(_) => Self::Extern,
        }
    }

    pub(crate) fn to_wasmtime(self) -> ValType {
        match self {
            Self::I32 => ValType::I32,
            Self::I64 => ValType::I64,
            Self::F32 => ValType::F32,
            Self::F64 => ValType::F64,
            Self::V128 => ValType::V128,
            Self::Extern => ValType::EXTERNREF,
            Self::Function => ValType::FUNCREF,
        }
    }
}

pub enum Value {
    I32(i32),
    I64(i64),
    F32(f32),
    F64(f64),
    Extern(Option<Reference>),
    Function(Option<FunctionRef>),
}

/// The arguments or the results of a call.
pub type Values = SmallVec<Value, 6>;

/// The indexes whose last [`Reference`] was dropped.
pub(crate) type Released = Arc<Mutex<Vec<u32>>>;

/// Stands for a value of the host, which keeps it under an index until the store
/// [releases](crate::Store::take_released) that index.
#[derive(Clone)]
pub struct Reference(Arc<Lease>);

struct Lease {
    index: u32,
    released: Released,
}

impl Reference {
    pub(crate) fn new(index: u32, released: Released) -> Self {
        Self(Arc::new(Lease { index, released }))
    }

    pub fn index(&self) -> u32 {
        self.0.index
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.released.lock().push(self.index);
    }
}

/// A function in a store. Using it with another store panics.
#[derive(Clone, Copy)]
pub struct FunctionRef {
    pub(crate) func: Func,
    pub(crate) id: usize,
}

impl FunctionRef {
    /// Distinguishes the functions of a store.
    pub fn id(self) -> usize {
        self.id
    }
}

/// A function that is ready for calls.
pub struct Function {
    pub(crate) reference: FunctionRef,
    /// Always the function's own, because calls rely on it.
    pub(crate) signature: Arc<Signature>,
}

impl Function {
    pub fn reference(&self) -> FunctionRef {
        self.reference
    }

    pub fn signature(&self) -> &Arc<Signature> {
        &self.signature
    }
}

/// The type of a function.
pub struct Signature {
    pub(crate) wasmtime: FuncType,
    parameters: Box<[Type]>,
    results: Box<[Type]>,
}

impl Signature {
    pub(crate) fn new(wasmtime: FuncType) -> Arc<Self> {
        let parameters = wasmtime.params().map(Type::from_wasmtime).collect();
        let results = wasmtime.results().map(Type::from_wasmtime).collect();
        Arc::new(Self {
            wasmtime,
            parameters,
            results,
        })
    }

    pub fn parameters(&self) -> &[Type] {
        &self.parameters
    }

    pub fn results(&self) -> &[Type] {
        &self.results
    }
}
