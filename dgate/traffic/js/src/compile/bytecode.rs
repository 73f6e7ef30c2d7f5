//! Compiles transpiled modules to QuickJS bytecode in a temporary runtime, and converts engine
//! errors to diagnostics with source positions.

use super::imports::specifiers;
use super::{Fault, PreparedModule, engine_name, legacy, top_level};
use crate::engine::code::sibling;
use crate::engine::code_cache::{self, CodeCache};
use crate::engine::exception::thrown;
use crate::engine::failure::{Failure, Limit, Thrown};
use crate::engine::imports;
use crate::engine::raw::{self, Bytecode, Script, fiber};
use crate::engine::source_maps::{File, SourceMaps};
use rquickjs::{CaughtError, Context, Runtime};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

const OUT_OF_MEMORY: &str = "the gateway is out of memory";

/// The maximum number of modules in a group that both import and are imported. QuickJS follows
/// imports recursively without checking its stack, and this bounds the depth even with cycles.
const MAX_INTERMEDIATE_MODULES: usize = 2000;

/// Compiles a group of modules that import each other.
pub(super) fn bytecode(
    members: &[Arc<PreparedModule>],
    maps: &SourceMaps,
    cache: &CodeCache,
) -> Result<BTreeMap<String, Arc<Bytecode>>, Vec<Fault>> {
    let count = count_intermediate_modules(members);
    if count > MAX_INTERMEDIATE_MODULES {
        let detail = format!(
            "this module is connected to {count} modules that both import and are imported, and the limit is {MAX_INTERMEDIATE_MODULES}: bundle some of them with `dgate module build`"
        );
        return Err(vec![fault_in_first(members, detail)]);
    }
    let compile = || compile_group(members, Compiler::new(members, maps, cache));
    fiber::on_large_stack(compile)
        .unwrap_or_else(|| Err(vec![fault_in_first(members, OUT_OF_MEMORY.to_owned())]))
}

fn compile_group(
    members: &[Arc<PreparedModule>],
    mut compiler: Compiler<'_>,
) -> Result<BTreeMap<String, Arc<Bytecode>>, Vec<Fault>> {
    let has_markers = top_level::needs_markers(members);
    let mut modules = BTreeMap::new();
    for (index, member) in members.iter().enumerate() {
        let mut code = engine_code(member);
        if has_markers {
            let (name, marker) = top_level::marker(index);
            code += &format!("\n;import \"{name}\";");
            modules.insert(
                name.clone(),
                compiler.compile(Goal::Module, &name, &marker)?,
            );
        }
        let name = engine_name(&member.module.name);
        modules.insert(name.clone(), compiler.compile(Goal::Module, &name, &code)?);
    }
    Ok(modules)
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

/// Returns whether a group is a single non-strict script. An imported source is always compiled as
/// a module.
pub(super) fn is_script(members: &[Arc<PreparedModule>]) -> bool {
    matches!(members, [only] if only.transpiled.is_script && !only.is_v1())
}

/// Compiles the only member of a group, if it [is a script](is_script).
pub(super) fn script(
    members: &[Arc<PreparedModule>],
    maps: &SourceMaps,
    cache: &CodeCache,
) -> Result<Option<Script>, Vec<Fault>> {
    if !is_script(members) {
        return Ok(None);
    }
    let name = engine_name(&members[0].module.name);
    let mut compiler = Compiler::new(members, maps, cache);
    let code = compiler.compile(Goal::Script, &name, &engine_code(&members[0]))?;
    Ok(Some(Script(code)))
}

/// Returns a module's code with spaces inserted so that QuickJS assigns each function a unique
/// position.
fn engine_code(member: &PreparedModule) -> String {
    let transpiled = &member.transpiled;
    let code = transpiled.whole_code(member.module.code());
    let mut code = transpiled.extents.with_gaps(&code);
    if member.is_v1() {
        code += &legacy::export_of_hooks(transpiled);
    }
    code
}

/// How code is parsed.
#[derive(Clone, Copy)]
enum Goal {
    Module,
    Script,
}

/// Compiles the members of a group. Bytecode contains its imports as written, so a member's bytecode
/// does not depend on the others.
struct Compiler<'a> {
    members: &'a [Arc<PreparedModule>],
    maps: &'a SourceMaps,
    cache: &'a CodeCache,
    /// Created for the first code that is not cached.
    context: Option<Context>,
}

impl<'a> Compiler<'a> {
    fn new(members: &'a [Arc<PreparedModule>], maps: &'a SourceMaps, cache: &'a CodeCache) -> Self {
        Self {
            members,
            maps,
            cache,
            context: None,
        }
    }

    fn compile(&mut self, goal: Goal, name: &str, code: &str) -> Result<Arc<Bytecode>, Vec<Fault>> {
        let key = code_cache::key(&[b"bytecode", &[goal as u8], name.as_bytes(), code.as_bytes()]);
        let result = self
            .cache
            .get_or_compile(key, || self.run_engine(goal, name, code));
        result.map_err(|fault| vec![fault])
    }

    fn run_engine(&mut self, goal: Goal, name: &str, code: &str) -> Result<Bytecode, Fault> {
        let context = self.context.take().map_or_else(temporary_context, Ok);
        let context = context.map_err(|detail| fault_in_first(self.members, detail))?;
        self.context.insert(context).with(|ctx| {
            let result = match goal {
                Goal::Module => raw::compile(&ctx, name, code, true),
                Goal::Script => Script::compile(&ctx, name, code),
            };
            result.map_err(|error| {
                let thrown = thrown(&ctx, CaughtError::from_error(&ctx, error));
                fault_from_exception(self.members, self.maps, &thrown)
            })
        })
    }
}

fn temporary_context() -> Result<Context, String> {
    if !raw::process_has_room(0) {
        return Err(OUT_OF_MEMORY.to_owned());
    }
    let runtime = Runtime::new().map_err(|e| e.to_string())?;
    runtime.set_max_stack_size(1024 * 1024);
    imports::set_stubs(&runtime);
    Context::full(&runtime).map_err(|e| e.to_string())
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
