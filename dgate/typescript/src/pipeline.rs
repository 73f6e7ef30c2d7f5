//! Runs the compiler passes in order: validation, transformation, analysis and code generation. It
//! runs on the thread spawned by [`transpile`](crate::transpile), with swc's globals set.

use swc_core::common::{GLOBALS, Globals, Mark};
use swc_core::ecma::ast::{Module, Program};
use swc_core::ecma::transforms::base::fixer::fixer;
use swc_core::ecma::transforms::base::helpers::{HELPERS, Helpers, inject_helpers};
use swc_core::ecma::transforms::base::hygiene::hygiene;
use swc_core::ecma::transforms::base::resolver;
use swc_core::ecma::transforms::proposal::decorators::{self, decorators};
use swc_core::ecma::transforms::typescript::{Config, typescript};

use crate::diagnostic::{SpannedError, into_diagnostics};
use crate::position::LineIndex;
use crate::{
    Diagnostic, Extents, Language, Transpiled, accessor, collect, emit, is_bundle, legality, names,
    namespaces, outline, parse, scope, script, usage,
};

/// A source, and how to compile it.
#[derive(Clone, Copy)]
pub(crate) struct Input<'a> {
    pub(crate) source: &'a str,
    pub(crate) language: Language,
    /// Set when compiling for `dgate-js`, which also enables scripts and function source ranges.
    pub(crate) engine_query: Option<usage::Query>,
}

pub(crate) fn run(input: &Input<'_>, lines: &LineIndex<'_>) -> Result<Transpiled, Vec<Diagnostic>> {
    GLOBALS
        .set(&Globals::new(), || {
            // `false`: helper functions are written into the module, because there is no package to
            // import them from.
            HELPERS.set(&Helpers::new(false), || compile(input, lines))
        })
        .map_err(|errors| into_diagnostics(errors, lines))
}

fn compile(input: &Input<'_>, lines: &LineIndex<'_>) -> Result<Transpiled, Vec<SpannedError>> {
    let source = input.source;
    let is_for_engine = input.engine_query.is_some();
    let mut is_typescript = input.language == Language::TypeScript;
    let mut module = match parse::parse(source, input.language) {
        Err(errors) if is_for_engine => {
            is_typescript = false;
            parse::script(source)
                .filter(script::is_script)
                .ok_or(errors)?
        }
        parsed => parsed?,
    };
    let is_script = is_for_engine && script::is_script(&module);

    let mut errors = legality::check(&module);
    // A script may declare a function twice. The engine reports its other redeclarations.
    if !is_script {
        errors.extend(scope::check(&module));
    }
    // Lower accessors first, so that the resolver assigns scopes to the generated names and the
    // decorator pass sees ordinary getters.
    let has_accessors = accessor::lower(&mut module).unwrap_or_else(|accessor_errors| {
        errors.extend(accessor_errors);
        false
    });
    if !errors.is_empty() {
        return Err(errors);
    }

    if is_typescript {
        namespaces::add_temporary_declarations(&mut module);
    }
    let unresolved = Mark::new();
    let top_level = Mark::new();
    let mut program = Program::Module(module);
    program.mutate(resolver(unresolved, top_level, is_typescript));
    if is_typescript {
        if let Program::Module(module) = &mut program {
            namespaces::rewrite_member_uses(module);
        }
        program.mutate(decorators(decorators::Config {
            legacy: true,
            emit_metadata: false,
            use_define_for_class_fields: true,
        }));
        let config = Config {
            native_class_properties: true,
            ..Config::default()
        };
        program.mutate(typescript(config, unresolved, top_level));
    }
    // Collect imports and exports before the hygiene pass, which renames bindings and discards the
    // marks on undeclared names.
    let mut transpiled = collect::collect(expect_module(&program)?, unresolved, lines)?;
    transpiled.is_script = is_script;
    if let Some(query) = input.engine_query {
        transpiled.usage = usage::collect(expect_module(&program)?, unresolved, query);
    }
    if !is_bundle(source) {
        transpiled.functions = outline::outline(expect_module(&program)?, lines);
    }

    if !is_typescript && !has_accessors {
        if is_bundle(source) {
            transpiled.blanks = names::find_name_calls(source, expect_module(&program)?);
        }
        if is_for_engine {
            transpiled.extents = Extents::new(source, expect_module(&program)?);
        } else {
            transpiled.code = transpiled.whole_code(source);
        }
        return Ok(transpiled);
    }
    program.mutate(inject_helpers(unresolved));
    program.mutate(hygiene());
    program.mutate(fixer(None));
    let (code, map) = emit::emit(expect_module(&program)?, lines).map_err(|error| {
        vec![SpannedError::at(
            0,
            format!("the code can't be written: {error}"),
        )]
    })?;
    drop(program);
    if is_for_engine && let Some(emitted_module) = parse::output(&code) {
        transpiled.extents = Extents::new(&code, &emitted_module);
    }
    transpiled.code = code;
    transpiled.map = Some(map);
    Ok(transpiled)
}

fn expect_module(program: &Program) -> Result<&Module, Vec<SpannedError>> {
    program
        .as_module()
        .ok_or_else(|| vec![SpannedError::at(0, "not a module")])
}
