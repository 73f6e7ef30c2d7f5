//! The `#[dgate::plugin]` attribute, re-exported by `dgate` and `dgate_core`.

use proc_macro::TokenStream;
use proc_macro_crate::{FoundCrate, crate_name};
use proc_macro2::{Span, TokenStream as Tokens};
use quote::{ToTokens, format_ident, quote};
use syn::parse::{ParseStream, Parser};
use syn::{
    Error, Expr, ExprLit, FnArg, ImplItem, ImplItemFn, Item, Lit, ReturnType, Signature, Type,
};

/// The hooks of the `Plugin` trait.
const HOOKS: [&str; 6] = [
    "fetch_upstream",
    "request_handler",
    "request_modifier",
    "response_modifier",
    "error_handler",
    "request_complete",
];

/// Generates `Plugin::HOOKS` from the hooks defined in an `impl Plugin for …` block. The attribute
/// also reports mistakes that rustc would explain poorly, and leaves all other checks to rustc.
///
/// If you use DGate through another crate's re-export, specify the path:
/// `#[plugin(crate = acme::dgate)]`.
#[proc_macro_attribute]
pub fn plugin(arguments: TokenStream, item: TokenStream) -> TokenStream {
    expand(arguments.into(), item.into())
        .unwrap_or_else(syn::Error::into_compile_error)
        .into()
}

fn expand(arguments: Tokens, item: Tokens) -> syn::Result<Tokens> {
    let crate_path = crate_argument(arguments)?;
    const MISPLACED: &str = "#[plugin] must be placed on `impl Plugin for …`";
    let mut block = match syn::parse2(item)? {
        Item::Impl(block) => block,
        other => return Err(Error::new_spanned(other, MISPLACED)),
    };
    let trait_name = block
        .trait_
        .as_ref()
        .and_then(|(path, _)| path.segments.last());
    if trait_name.is_none_or(|last| last.ident != "Plugin") {
        return Err(Error::new_spanned(&block.self_ty, MISPLACED));
    }
    let mut errors = Errors::default();
    let hooks: Vec<_> = block.items.iter().filter_map(hook).collect();
    for item in &block.items {
        errors.check_item(item);
    }
    for hook in &hooks {
        errors.check_hook(&hook.sig);
    }
    let has_method = |name: &str| {
        let is_method =
            |item: &ImplItem| matches!(item, ImplItem::Fn(method) if method.sig.ident == name);
        block.items.iter().any(is_method)
    };
    let guard = has_method("guard").then(|| format_ident!("GUARD"));
    if errors.0.is_none() && hooks.is_empty() && guard.is_none() && !has_method("layer") {
        let detail = format!(
            "a plugin needs a guard, a hook or a layer: implement one of guard, {}, layer",
            HOOKS.join(", ")
        );
        errors.add(&block.self_ty, &detail);
    }
    errors.into_result()?;
    let core = match crate_path {
        Some(path) => path,
        None => core_path()?,
    };
    let constants = hooks
        .iter()
        .map(|hook| format_ident!("{}", hook.sig.ident.to_string().to_uppercase()))
        .chain(guard);
    let set = quote!(#core::HookSet::NONE #(.union(#core::HookSet::#constants))*);
    for item in &mut block.items {
        // Rust has no overloading, so the handler that takes a `Next` maps to a separate trait
        // method.
        if let ImplItem::Fn(ImplItemFn { sig, .. }) = item
            && sig.ident == "request_handler"
            && sig.inputs.len() == 4
        {
            sig.ident = syn::Ident::new("request_handler_with_next", sig.ident.span());
        }
    }
    block
        .items
        .push(syn::parse2(quote!(const HOOKS: #core::HookSet = #set;))?);
    block.items.push(syn::parse2(config_copier(&core))?);
    block.items.push(syn::parse2(config_text(&core))?);
    Ok(quote!(#block))
}

/// Generates the method through which `plugin::new` finds references to secrets.
fn config_text(core: &Tokens) -> Tokens {
    quote! {
        fn config_text(config: &Self::Config) -> ::core::option::Option<::std::string::String> {
            #core::internal::plugin::ConfigProbe::new(config).text()
        }
    }
}

/// Generates the method through which a gateway creates its own instance of a layer's plugin. Only
/// here is the configuration's type concrete, so that the compiler can see whether it is `Clone`.
fn config_copier(core: &Tokens) -> Tokens {
    quote! {
        fn config_copier(
            config: &Self::Config,
        ) -> ::core::option::Option<#core::internal::plugin::ConfigCopier<Self::Config>> {
            #core::internal::plugin::ConfigProbe::new(config).copier()
        }
    }
}

/// Parses the optional `crate = PATH` argument.
fn crate_argument(arguments: Tokens) -> syn::Result<Option<Tokens>> {
    if arguments.is_empty() {
        return Ok(None);
    }
    let parser = |input: ParseStream<'_>| {
        input.parse::<syn::Token![crate]>()?;
        input.parse::<syn::Token![=]>()?;
        syn::Path::parse_mod_style(input)
    };
    let detail = "#[plugin] takes only `crate = PATH`: `const NAME` sets the name";
    match parser.parse2(arguments.clone()) {
        Ok(path) => Ok(Some(path.into_token_stream())),
        Err(_) => Err(Error::new_spanned(arguments, detail)),
    }
}

fn hook(item: &ImplItem) -> Option<&ImplItemFn> {
    match item {
        ImplItem::Fn(method) if HOOKS.iter().any(|hook| method.sig.ident == hook) => Some(method),
        _ => None,
    }
}

/// All errors in a block, which are reported together.
#[derive(Default)]
struct Errors(Option<Error>);

impl Errors {
    fn add(&mut self, at: &impl ToTokens, detail: &str) {
        let error = Error::new_spanned(at, detail);
        match &mut self.0 {
            Some(all) => all.combine(error),
            none => *none = Some(error),
        }
    }

    fn into_result(self) -> syn::Result<()> {
        self.0.map_or(Ok(()), Err)
    }

    fn check_item(&mut self, item: &ImplItem) {
        match item {
            ImplItem::Const(constant) if constant.ident == "HOOKS" => {
                self.add(constant, "#[plugin] sets HOOKS: remove this line");
            }
            ImplItem::Const(constant) if constant.ident == "NAME" => {
                if let Expr::Lit(ExprLit {
                    lit: Lit::Str(name),
                    ..
                }) = &constant.expr
                    && !is_valid_name(&name.value())
                {
                    self.add(name, "a plugin name may contain only lower-case letters, digits and dashes, such as `my-plugin`");
                }
            }
            ImplItem::Fn(method)
                if method.sig.ident == "guard" && method.sig.asyncness.is_some() =>
            {
                self.add(&method.sig.asyncness, "a guard must be synchronous: write `fn guard`, or the hook `async fn request_modifier`");
            }
            ImplItem::Fn(method) => {
                let name = method.sig.ident.to_string();
                let known = HOOKS.iter().chain(&["guard", "layer"]);
                if let Some(suggestion) = known.copied().find(|known| is_misspelling(&name, known))
                {
                    let detail = format!("a plugin has no `{name}`: did you mean `{suggestion}`?");
                    self.add(&method.sig.ident, &detail);
                }
            }
            _ => {}
        }
    }

    fn check_hook(&mut self, hook: &Signature) {
        let returns_future =
            matches!(&hook.output, ReturnType::Type(_, ty) if matches!(**ty, Type::ImplTrait(_)));
        if hook.asyncness.is_none() && !returns_future {
            self.add(
                &hook.fn_token,
                &format!("a hook is asynchronous: write `async fn {}`", hook.ident),
            );
        }
        match hook.inputs.first() {
            Some(FnArg::Receiver(this))
                if !matches!(this.kind, syn::ReceiverKind::Reference(_, _, None)) =>
            {
                self.add(this, "a hook takes `&self`, because requests run concurrently: keep mutable state in atomics or behind a lock");
            }
            Some(FnArg::Receiver(_)) => {}
            _ => self.add(&hook.ident, "a hook takes `&self`"),
        }
    }
}

/// Returns whether `name` is a valid plugin name in configurations.
fn is_valid_name(name: &str) -> bool {
    let is_allowed = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-';
    name.bytes().all(is_allowed)
        && !name.is_empty()
        && !name.starts_with('-')
        && !name.ends_with('-')
}

/// Whether a method name is a misspelt hook: in camel case as in modules, in singular or plural, or
/// with one letter missing, doubled or changed.
fn is_misspelling(name: &str, known: &str) -> bool {
    let normalize = |text: &str| text.replace('_', "").to_ascii_lowercase();
    name != known
        && (normalize(name) == normalize(known) || strsim::damerau_levenshtein(name, known) <= 2)
}

/// The path `dgate_core` or `dgate`, under the name that the calling crate uses for the dependency.
fn core_path() -> syn::Result<Tokens> {
    for package in ["dgate-core", "dgate"] {
        match crate_name(package) {
            // Inside the package itself and in its doc tests, the name of the library is valid too.
            Ok(FoundCrate::Itself) => {
                let name = format_ident!("{}", package.replace('-', "_"));
                return Ok(quote!(::#name));
            }
            Ok(FoundCrate::Name(name)) => {
                let name = format_ident!("{name}");
                return Ok(quote!(::#name));
            }
            Err(_) => {}
        }
    }
    Err(Error::new(
        Span::call_site(),
        "#[plugin] needs `dgate` or `dgate-core` in the dependencies, or its path: #[plugin(crate = acme::dgate)]",
    ))
}
