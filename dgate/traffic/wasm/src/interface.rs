//! Reads what a binary imports and exports, without compiling it.

use crate::{Error, Type};
use wasmparser::{BinaryReaderError, ExternalKind, Parser, Payload, TypeRef, ValType};

/// What an instance allocates besides its functions and globals, in bytes.
const INSTANCE_OVERHEAD: usize = 4 << 10;

/// What an instance allocates for a function, a global, an import or an export at most.
const BYTES_PER_ITEM: usize = 48;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Function,
    Table,
    Memory,
    Global,
    Tag,
}

impl Kind {
    /// The name in the JavaScript API.
    pub fn name(self) -> &'static str {
        match self {
            Self::Function => "function",
            Self::Table => "table",
            Self::Memory => "memory",
            Self::Global => "global",
            Self::Tag => "tag",
        }
    }
}

pub struct Import {
    pub module: String,
    pub name: String,
    pub kind: Kind,
    /// The type of a global.
    pub value_type: Option<Type>,
}

pub struct Export {
    pub name: String,
    pub kind: Kind,
    /// The position among the module's items of this kind, where imports come first.
    pub index: u32,
}

#[derive(Default)]
pub struct Interface {
    pub imports: Vec<Import>,
    pub exports: Vec<Export>,
    /// The other items for which an instance allocates memory.
    items: usize,
}

impl Interface {
    pub fn read(bytes: &[u8]) -> Result<Self, Error> {
        Self::parse(bytes).map_err(|error| Error::Compile(format!("invalid WebAssembly: {error}")))
    }

    fn parse(bytes: &[u8]) -> Result<Self, BinaryReaderError> {
        let mut interface = Self::default();
        for payload in Parser::new(0).parse_all(bytes) {
            match payload? {
                Payload::ImportSection(section) => {
                    for import in section.into_imports() {
                        interface.imports.push(Import::from(import?));
                    }
                }
                Payload::ExportSection(section) => {
                    for export in section {
                        interface.exports.push(Export::from(export?));
                    }
                }
                Payload::FunctionSection(section) => interface.items += section.count() as usize,
                Payload::GlobalSection(section) => interface.items += section.count() as usize,
                // An element takes at least one byte.
                Payload::ElementSection(section) => interface.items += section.range().count(),
                Payload::CodeSectionStart { .. } => break,
                _ => {}
            }
        }
        Ok(interface)
    }

    /// An upper bound of what an instance allocates, apart from memories and tables.
    pub(crate) fn instance_bytes(&self) -> usize {
        INSTANCE_OVERHEAD + (self.imports.len() + self.exports.len() + self.items) * BYTES_PER_ITEM
    }
}

impl From<wasmparser::Import<'_>> for Import {
    fn from(import: wasmparser::Import<'_>) -> Self {
        let (kind, value_type) = match import.ty {
            TypeRef::Func(_) | TypeRef::FuncExact(_) => (Kind::Function, None),
            TypeRef::Table(_) => (Kind::Table, None),
            TypeRef::Memory(_) => (Kind::Memory, None),
            TypeRef::Global(global) => (Kind::Global, Some(value_type(global.content_type))),
            TypeRef::Tag(_) => (Kind::Tag, None),
        };
        Self {
            module: import.module.to_owned(),
            name: import.name.to_owned(),
            kind,
            value_type,
        }
    }
}

impl From<wasmparser::Export<'_>> for Export {
    fn from(export: wasmparser::Export<'_>) -> Self {
        Self {
            name: export.name.to_owned(),
            kind: match export.kind {
                ExternalKind::Func | ExternalKind::FuncExact => Kind::Function,
                ExternalKind::Table => Kind::Table,
                ExternalKind::Memory => Kind::Memory,
                ExternalKind::Global => Kind::Global,
                ExternalKind::Tag => Kind::Tag,
            },
            index: export.index,
        }
    }
}

fn value_type(parsed: ValType) -> Type {
    match parsed {
        ValType::I32 => Type::I32,
        ValType::I64 => Type::I64,
        ValType::F32 => Type::F32,
        ValType::F64 => Type::F64,
        ValType::V128 => Type::V128,
        ValType::Ref(reference) if reference.is_func_ref() => Type::Function,
        ValType::Ref(_) => Type::Extern,
    }
}

/// Returns the contents of the custom sections with this name.
pub fn custom_sections<'a>(bytes: &'a [u8], name: &'a str) -> impl Iterator<Item = &'a [u8]> {
    let payloads = Parser::new(0).parse_all(bytes).map_while(Result::ok);
    payloads.filter_map(move |payload| match payload {
        Payload::CustomSection(section) if section.name() == name => Some(section.data()),
        _ => None,
    })
}
