//! Adapts closures to the rquickjs `Resolver` and `Loader` traits.

use rquickjs::loader::{ImportAttributes, Loader, Resolver};
use rquickjs::module::Declared;
use rquickjs::{Ctx, Error, Module, Result, Runtime};

/// Resolves every import to an empty module. That is enough for compiling, because the engine checks
/// imported names only when it links a module.
pub(crate) fn set_stubs(runtime: &Runtime) {
    set(
        runtime,
        |_, _, _| Some("dgate:stub".to_owned()),
        |ctx, name| Some(Module::declare(ctx.clone(), name, "")),
    );
}

/// Installs a module loader. `resolve` maps the importing module and a specifier to a module name,
/// and `load` loads that module. Both return `None` if the module does not exist.
pub(crate) fn set<R, L>(runtime: &Runtime, resolve: R, load: L)
where
    R: Fn(&Ctx<'_>, &str, &str) -> Option<String> + Send + 'static,
    L: for<'js> Fn(&Ctx<'js>, &str) -> Option<LoadedModule<'js>> + Send + 'static,
{
    runtime.set_loader(FromFn(resolve), FromFn(load));
}

type LoadedModule<'js> = Result<Module<'js, Declared>>;

struct FromFn<F>(F);

impl<F: Fn(&Ctx<'_>, &str, &str) -> Option<String>> Resolver for FromFn<F> {
    fn resolve<'js>(
        &mut self,
        ctx: &Ctx<'js>,
        base: &str,
        name: &str,
        _: Option<ImportAttributes<'js>>,
    ) -> Result<String> {
        // The stack contains the position of the import.
        self.0(ctx, base, name).ok_or_else(|| Error::new_resolving(base, name))
    }
}

impl<F: for<'js> Fn(&Ctx<'js>, &str) -> Option<LoadedModule<'js>>> Loader for FromFn<F> {
    fn load<'js>(
        &mut self,
        ctx: &Ctx<'js>,
        name: &str,
        _: Option<ImportAttributes<'js>>,
    ) -> LoadedModule<'js> {
        self.0(ctx, name).unwrap_or_else(|| Err(Error::new_loading(name)))
    }
}
