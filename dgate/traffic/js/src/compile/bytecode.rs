//! Compiles transpiled modules to QuickJS bytecode in a temporary runtime, and converts engine
//! errors to diagnostics with source positions.

use super::imports::specifiers;
use super::{Fault, PreparedModule, engine_name, top_level};
use crate::builtins;
use crate::engine::code::sibling;
use crate::engine::exception::thrown;
use crate::engine::failure::{Failure, Limit, Thrown};
use crate::engine::imports;
use crate::engine::raw::{self, Bytecode, Script, fiber};
use crate::engine::source_maps::{File, SourceMaps};
use parking_lot::Mutex;
use rquickjs::{CaughtError, Context, Runtime};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The maximum number of modules in a group that both import and are imported. QuickJS follows
/// imports recursively without checking its stack, and this bounds the depth even with cycles.
const MAX_INTERMEDIATE_MODULES: usize = 2000;

/// Compiles a group of modules that import each other.
pub(super) fn bytecode(
    members: &[Arc<PreparedModule>],
    maps: &SourceMaps,
) -> Result<BTreeMap<String, Bytecode>, Vec<Fault>> {
    let count = count_intermediate_modules(members);
    if count > MAX_INTERMEDIATE_MODULES {
        let detail = format!(
            "this module is connected to {count} modules that both import and are imported, and the limit is {MAX_INTERMEDIATE_MODULES}: bundle some of them with `dgate module build`"
        );
        return Err(vec![fault_in_first(members, detail)]);
    }
    fiber::on_large_stack(|| compile_group(members, maps)).unwrap_or_else(|| {
        let detail = "the gateway is out of memory".to_owned();
        Err(vec![fault_in_first(members, detail)])
    })
}

fn count_intermediate_modules(members: &[Arc<PreparedModule>]) -> usize {
    let importers: BTreeSet<String> = members
        .iter()
        .filter(|member| specifiers(&member.transpiled).any(|import| import.starts_with("./")))
        .map(|member| engine_name(&member.module.name))
        .collect();
    let intermediate: BTreeSet<String> = members
        .iter()
        .flat_map(|member| specifiers(&member.transpiled))
        .filter_map(|import| sibling(import, |name| importers.contains(name)))
        .collect();
    intermediate.len()
}

fn compile_group(
    members: &[Arc<PreparedModule>],
    maps: &SourceMaps,
) -> Result<BTreeMap<String, Bytecode>, Vec<Fault>> {
    let internal_fault = |detail: String| vec![fault_in_first(members, detail)];
    let runtime = temporary_runtime().map_err(internal_fault)?;
    let bytecodes = Arc::new(Mutex::new(BTreeMap::new()));
    let has_markers = top_level::needs_markers(members);
    let sources: BTreeMap<String, (usize, Arc<PreparedModule>)> = members
        .iter()
        .enumerate()
        .map(|(index, m)| (engine_name(&m.module.name), (index, m.clone())))
        .collect();
    let sources = Arc::new(sources);
    let resolver_sources = sources.clone();
    let loader_sources = sources.clone();
    let compiled = bytecodes.clone();
    let resolve = move |base: &str, name: &str| {
        let is_v1 = resolver_sources
            .get(base)
            .is_some_and(|(_, member)| member.is_v1());
        let lowercase = builtins::v1::lowercase_sibling(name);
        let name = if is_v1 {
            lowercase
                .as_deref()
                .or(builtins::v1::import(name))
                .unwrap_or(name)
        } else {
            name
        };
        if builtins::exists(name) || top_level::marker(name).is_some() {
            Some(name.to_owned())
        } else {
            sibling(name, |name| resolver_sources.contains_key(name))
        }
    };
    imports::set(&runtime, resolve, move |ctx, name| {
        if let Some(builtin) = builtins::code(name) {
            return Some(raw::load(ctx, builtin));
        }
        let source = match loader_sources.get(name) {
            Some((index, member)) if has_markers => {
                top_level::with_marker(&engine_code(member), *index)
            }
            Some((_, member)) => engine_code(member),
            None => top_level::marker(name)?,
        };
        let result = raw::compile(ctx, name, &source, true);
        Some(result.map(|(module, code)| {
            compiled.lock().insert(name.to_owned(), code);
            module
        }))
    });
    let context = Context::full(&runtime).map_err(|e| internal_fault(e.to_string()))?;
    context.with(|ctx| {
        for name in sources.keys() {
            if bytecodes.lock().contains_key(name) {
                continue;
            }
            let import = format!("import {name:?};");
            if let Err(error) = rquickjs::Module::declare(ctx.clone(), "dgate:all", import) {
                let thrown = thrown(&ctx, CaughtError::from_error(&ctx, error));
                return Err(vec![fault_from_exception(members, maps, &thrown)]);
            }
        }
        Ok(())
    })?;
    drop(context);
    Ok(std::mem::take(&mut *bytecodes.lock()))
}

/// Returns whether a group is a single non-strict script. An imported source is always compiled as
/// a module.
pub(super) fn is_script(members: &[Arc<PreparedModule>]) -> bool {
    matches!(members, [only] if only.transpiled.is_script && !only.is_v1())
}

/// Compiles the only member of a group, if it [is a script](is_script).
pub(super) fn script(
    members: &[Arc<PreparedModule>],
    maps: &SourceMaps,
) -> Result<Option<Script>, Vec<Fault>> {
    if !is_script(members) {
        return Ok(None);
    }
    let internal_fault = |detail: String| vec![fault_in_first(members, detail)];
    let runtime = temporary_runtime().map_err(internal_fault)?;
    let context = Context::full(&runtime).map_err(|e| internal_fault(e.to_string()))?;
    let name = engine_name(&members[0].module.name);
    context.with(|ctx| {
        let compiled = Script::compile(&ctx, &name, &engine_code(&members[0]));
        compiled.map(Some).map_err(|error| {
            let thrown = thrown(&ctx, CaughtError::from_error(&ctx, error));
            vec![fault_from_exception(members, maps, &thrown)]
        })
    })
}

/// Returns a module's code with spaces inserted so that QuickJS assigns each function a unique
/// position.
fn engine_code(member: &PreparedModule) -> String {
    member.transpiled.extents.with_gaps(&member.transpiled.code)
}

fn temporary_runtime() -> Result<Runtime, String> {
    if !raw::process_has_room(0) {
        return Err("the gateway is out of memory".to_owned());
    }
    let runtime = Runtime::new().map_err(|e| e.to_string())?;
    runtime.set_max_stack_size(1024 * 1024);
    Ok(runtime)
}

/// Converts an exception to a diagnostic for the module that threw it.
fn fault_from_exception(
    members: &[Arc<PreparedModule>],
    maps: &SourceMaps,
    thrown: &Thrown,
) -> Fault {
    let stack = maps.stack(&thrown.stack);
    let text = match thrown.name.as_str() {
        "" => thrown.message.clone(),
        name => format!("{name}: {}", thrown.message),
    };
    let mut detail = match stack.lines().count() {
        0 | 1 => text,
        _ => format!("{text}\n{stack}"),
    };
    detail += &thrown.causes;
    match maps.first_location(&thrown.stack) {
        Some((File::Module(module), position)) => Fault::new(module, Some(position), detail),
        Some((File::Bundled(file), (line, column))) => {
            let detail = format!("{file}:{line}:{column}: {detail}");
            match maps.bundle_for_stack(&thrown.stack) {
                Some(module) => Fault::new(module, None, detail),
                None => fault_in_first(members, detail),
            }
        }
        None => fault_in_first(members, detail),
    }
}

/// Creates a diagnostic without a position, attributed to the group's first module.
fn fault_in_first(members: &[Arc<PreparedModule>], detail: String) -> Fault {
    Fault::new(members.first().map_or("", |m| &m.module.name), None, detail)
}

pub(super) fn loading_failed(
    members: &[Arc<PreparedModule>],
    maps: &SourceMaps,
    failure: &Failure,
) -> Fault {
    let without_position = |detail: String| fault_in_first(members, detail);
    match failure {
        Failure::Thrown(thrown) => fault_from_exception(members, maps, thrown),
        Failure::Limit(limit @ (Limit::Cpu | Limit::Memory)) => without_position(format!(
            "the module exceeded the limit `{0}` while loading: reduce the work done by top-level code, or raise `limits.{0}`",
            limit.as_str()
        )),
        Failure::Limit(limit) => without_position(format!(
            "the module exceeded the limit `{}` while loading",
            limit.as_str()
        )),
        Failure::Internal(cause) => {
            without_position(format!("the module could not be loaded: {cause}"))
        }
    }
}
