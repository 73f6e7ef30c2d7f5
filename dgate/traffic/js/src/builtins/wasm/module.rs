//! The native functions that compile and describe modules, and that find a group's files.

use super::limits::{charge, engine, throw};
use crate::engine::failure::Limit;
use crate::engine::long_calls;
use crate::engine::raw::{self, MemoryCharge};
use crate::engine::text::Text;
use crate::engine::vm::vm;
use crate::engine::wasm_code::Requester;
use dgate_wasm::{Error, Interface, Module, Type};
use rquickjs::class::Trace;
use rquickjs::function::Func;
use rquickjs::{ArrayBuffer, Class, Ctx, Exception, JsLifetime, Object, Result, Value};
use std::sync::Arc;

/// What a compiled module costs at least, because the process can have only so many.
const MODULE_OVERHEAD: usize = 128 << 10;

/// Validating takes about this many passes over the bytes.
const VALIDATION_PASSES: usize = 20;

/// What a `WebAssembly.Module` contains.
#[derive(Trace, JsLifetime)]
#[rquickjs::class(frozen)]
pub(super) struct CompiledModule {
    #[qjs(skip_trace)]
    pub(super) code: Arc<Module>,
    #[qjs(skip_trace)]
    pub(super) interface: Interface,
    #[qjs(skip_trace)]
    bytes: Arc<[u8]>,
    /// `None` for a file, which all engines share.
    #[qjs(skip_trace)]
    _charge: Option<MemoryCharge>,
}

impl CompiledModule {
    fn new(ctx: &Ctx<'_>, code: Arc<Module>, bytes: &Arc<[u8]>) -> Result<Self> {
        let engine = engine(ctx)?;
        engine.clock.queue.set_uses_wasm();
        let mut files = engine.code.wasm.files.iter();
        let file = files.find(|file| {
            let compiled = file.compiled.as_ref();
            compiled.is_ok_and(|compiled| Arc::ptr_eq(compiled, &code))
        });
        let mut memory_charge = None;
        if file.is_none() {
            let size = MODULE_OVERHEAD + code.size() + bytes.len();
            let exceeded = || Exception::throw_range(ctx, "the memory limit is exceeded");
            memory_charge = Some(charge(ctx, size).ok_or_else(exceeded)?);
        }
        Ok(Self {
            code,
            interface: Interface::read(bytes).map_err(|error| throw(ctx, error))?,
            bytes: file.map_or(bytes, |file| &file.bytes).clone(),
            _charge: memory_charge,
        })
    }
}

pub(super) fn install<'js>(_: &Ctx<'js>, native: &Object<'js>) -> Result<()> {
    native.set("compile", Func::from(compile))?;
    native.set("validate", Func::from(validate))?;
    native.set("imports", Func::from(imports))?;
    native.set("exports", Func::from(exports))?;
    native.set("customSections", Func::from(custom_sections))
}

pub(super) fn install_files<'js>(_: &Ctx<'js>, native: &Object<'js>) -> Result<()> {
    native.set("compiled", Func::from(compiled_file))?;
    native.set("read", Func::from(read_file))
}

fn copy_bytes(source: &Value<'_>) -> Result<Vec<u8>> {
    let message = "WebAssembly needs an ArrayBuffer or a view of one";
    raw::copy_bytes(source).ok_or_else(|| Exception::throw_type(source.ctx(), message))
}

fn compile<'js>(ctx: Ctx<'js>, source: Value<'js>) -> Result<CompiledModule> {
    let bytes: Arc<[u8]> = copy_bytes(&source)?.into();
    let engine = engine(&ctx)?;
    let call = vm(&ctx)?.current.borrow().clone();
    let requester = Requester {
        namespace: &engine.code.namespace,
        clock: &engine.clock,
        wall_limit: call.as_ref().map(|call| call.module.limits.wall),
    };
    let code = engine.code.wasm.compile(&bytes, &requester);
    if let Some(call) = call
        && code.is_err()
        && requester.time_left().is_zero()
    {
        call.exceed(Limit::Wall);
    }
    CompiledModule::new(&ctx, code.map_err(|error| throw(&ctx, error))?, &bytes)
}

fn validate<'js>(ctx: Ctx<'js>, source: Value<'js>) -> Result<bool> {
    let bytes = copy_bytes(&source)?;
    let estimate = long_calls::estimate_for_bytes(bytes.len().saturating_mul(VALIDATION_PASSES));
    long_calls::run(&ctx, estimate, move || Module::validate(&bytes).is_ok())
}

fn imports<'js>(ctx: Ctx<'js>, module: Class<'js, CompiledModule>) -> Result<Vec<Object<'js>>> {
    let module = module.borrow();
    let imports = module.interface.imports.iter().map(|import| {
        let object = Object::new(ctx.clone())?;
        object.set("module", &*import.module)?;
        object.set("name", &*import.name)?;
        object.set("kind", import.kind.name())?;
        object.set("type", import.value_type.map(Type::name))?;
        Ok(object)
    });
    imports.collect()
}

fn exports<'js>(ctx: Ctx<'js>, module: Class<'js, CompiledModule>) -> Result<Vec<Object<'js>>> {
    let module = module.borrow();
    let exports = module.interface.exports.iter().map(|export| {
        let object = Object::new(ctx.clone())?;
        object.set("name", &*export.name)?;
        object.set("kind", export.kind.name())?;
        object.set("index", export.index)?;
        Ok(object)
    });
    exports.collect()
}

fn custom_sections<'js>(
    ctx: Ctx<'js>,
    module: Class<'js, CompiledModule>,
    Text(name): Text,
) -> Result<Vec<ArrayBuffer<'js>>> {
    let module = module.borrow();
    let sections = dgate_wasm::custom_sections(&module.bytes, &name);
    sections.map(|bytes| raw::buffer(&ctx, bytes)).collect()
}

/// Returns the module for an imported file. Two modules of a group may use one name, so the hash
/// identifies the file.
fn compiled_file(ctx: Ctx<'_>, Text(name): Text, Text(hash): Text) -> Result<CompiledModule> {
    let engine = engine(&ctx)?;
    let mut files = engine.code.wasm.files.iter();
    let Some(file) = files.find(|file| file.hash == *hash) else {
        let message = format!(
            "`wasm.files` lacks the file {name} that the source imports: send the module with `dgate apply`, or from an export"
        );
        return Err(Exception::throw_message(&ctx, &message));
    };
    let code = file.compiled.clone();
    let code = code.map_err(|message| throw(&ctx, Error::Compile(message)))?;
    CompiledModule::new(&ctx, code, &file.bytes)
}

/// Returns a copy of the file with this name, if there is one.
fn read_file(ctx: Ctx<'_>, Text(name): Text) -> Result<Option<ArrayBuffer<'_>>> {
    let engine = engine(&ctx)?;
    let files = engine.code.wasm.files.iter();
    let mut files = files.filter(|file| file.name == *name);
    let Some(file) = files.next() else {
        return Ok(None);
    };
    if files.any(|other| other.hash != file.hash) {
        let message = format!(
            "modules that import each other have different files named {name}: write `import wasm from \"package/{name}\"`, and pass that module to the package"
        );
        return Err(Exception::throw_message(&ctx, &message));
    }
    raw::buffer(&ctx, &file.bytes).map(Some)
}
