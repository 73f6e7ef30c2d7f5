//! Redirects calls to `lre_exec`, the QuickJS regular expression matcher, to the faster matcher in
//! `engine/regexp`.
//!
//! QuickJS has no hook for this, so the linker redirects the calls: `dgate/build.rs` passes
//! `--wrap=lre_exec`, and the binary defines the wrapper with
//! [`wrap_regexp_matcher!`](crate::wrap_regexp_matcher). Other binaries keep the original matcher.
//! Debug builds run both matchers and abort if they disagree.

use super::{Memory, MemoryCharge};
use crate::engine::regexp::{Charge, ExceededLimit, Header, Host, Matcher, Unit};
use rquickjs::{Ctx, Error, JsLifetime, Result, qjs};
use std::cell::RefCell;
use std::ffi::c_int;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::ptr::{NonNull, null};
use std::slice;
use std::sync::Arc;

/// Maximum size of an engine's pattern cache, which is also capped at a sixteenth of the memory
/// limit.
const MAX_CACHE_BYTES: usize = 4 * 1024 * 1024;

// Return codes of `lre_exec`.
const NO_MATCH: c_int = 0;
const MATCH: c_int = 1;
const OUT_OF_MEMORY: c_int = -1;
const OUT_OF_TIME: c_int = -2;

unsafe extern "C" {
    /// Safe because it only reads constant tables.
    safe fn lre_canonicalize(character: u32, is_unicode: bool) -> c_int;
    fn lre_check_timeout(context: *mut qjs::JSContext) -> c_int;
}

/// Defines the function that `--wrap=lre_exec` calls. It is a macro because only a program that is
/// linked with this argument may name `__real_lre_exec`.
#[macro_export]
macro_rules! wrap_regexp_matcher {
    () => {
        $crate::wrap_regexp_matcher!(
            slots: *mut *const u8,
            bytecode: *const u8,
            text: *const u8,
            start: ::std::ffi::c_int,
            length: ::std::ffi::c_int,
            is_wide: ::std::ffi::c_int,
            context: *mut ::std::ffi::c_void
        );
    };
    ($($argument:ident: $type:ty),+) => {
        unsafe extern "C" {
            fn __real_lre_exec($($argument: $type),+) -> ::std::ffi::c_int;
        }

        #[unsafe(no_mangle)]
        unsafe extern "C" fn __wrap_lre_exec($($argument: $type),+) -> ::std::ffi::c_int {
            let call = $crate::RegexpCall { $($argument),+ };
            // SAFETY: only QuickJS calls this function, with valid `lre_exec` arguments.
            unsafe { call.run(|| __real_lre_exec($($argument),+)) }
        }
    };
}

/// The arguments of `lre_exec`.
pub struct RegexpCall {
    /// Receives the capture positions, as pointers into the input or null.
    pub slots: *mut *const u8,
    pub bytecode: *const u8,
    pub text: *const u8,
    pub start: c_int,
    pub length: c_int,
    /// 1 if the code units have two bytes, and otherwise 0.
    pub is_wide: c_int,
    pub context: *mut std::ffi::c_void,
}

impl RegexpCall {
    /// Runs the match, falling back to `in_engine`, which calls the real `lre_exec`.
    ///
    /// # Safety
    /// The fields must be the arguments of an `lre_exec` call that is in progress.
    pub unsafe fn run(&self, in_engine: impl FnOnce() -> c_int) -> c_int {
        // SAFETY: the caller guarantees the same.
        let compiled = catch_unwind(AssertUnwindSafe(|| unsafe { self.run_compiled() }));
        // A panic cannot unwind through QuickJS. Release builds fall back to the original matcher,
        // and debug builds abort.
        debug_assert!(compiled.is_ok(), "the matcher has panicked");
        let Ok(Some(status)) = compiled else {
            return in_engine();
        };
        if !cfg!(debug_assertions) || status < NO_MATCH {
            return status;
        }
        let groups = |status| {
            // SAFETY: a matcher that has found a match has set the slots of all groups.
            let slots =
                || unsafe { slice::from_raw_parts(self.slots, self.header().group_slots()) };
            (status == MATCH).then(|| slots().to_vec())
        };
        let found = groups(status);
        let engine_status = in_engine();
        if engine_status >= NO_MATCH {
            assert_eq!(
                found,
                groups(engine_status),
                "the matchers of regular expressions differ"
            );
        }
        engine_status
    }

    /// Runs the fast matcher. Returns `None` if it has not compiled the pattern.
    unsafe fn run_compiled(&self) -> Option<c_int> {
        let start = usize::try_from(self.start).ok()?;
        let length = usize::try_from(self.length).ok()?;
        // SAFETY: this thread holds the engine's lock, even while the match is suspended. QuickJS
        // keeps the bytecode and input strings alive during the call, and has allocated as many
        // slots as the header specifies.
        unsafe {
            let ctx = Ctx::from_raw(NonNull::new(self.context.cast())?);
            let data = ctx.userdata::<MatcherData>()?;
            let header = self.header();
            let bytecode = slice::from_raw_parts(self.bytecode, header.total_bytes());
            let result = if self.is_wide == 0 {
                let text = slice::from_raw_parts(self.text, length);
                data.find(&ctx, bytecode, text, start)?
            } else {
                let text = slice::from_raw_parts(self.text.cast::<u16>(), length);
                data.find(&ctx, bytecode, text, start)?
            };
            match result {
                Ok(true) => {}
                Ok(false) => return Some(NO_MATCH),
                Err(ExceededLimit::Memory) => return Some(OUT_OF_MEMORY),
                Err(ExceededLimit::Time) => return Some(OUT_OF_TIME),
            }
            let matcher = data.matcher.borrow();
            for slot in 0..header.group_slots() {
                // QuickJS trusts these pointers, so clamp them to the input.
                self.slots.add(slot).write(
                    matcher.position(slot).map_or(null(), |position: usize| {
                        self.text.add(position.min(length) << self.is_wide)
                    }),
                );
            }
            Some(MATCH)
        }
    }

    unsafe fn header(&self) -> Header {
        // SAFETY: bytecode starts with a header, which is read as bytes.
        Header(unsafe { *self.bytecode.cast() })
    }
}

/// Per-engine matcher state, stored as userdata.
#[derive(JsLifetime)]
struct MatcherData {
    matcher: RefCell<Matcher>,
    memory: Arc<Memory>,
}

impl MatcherData {
    fn find<U: Unit>(
        &self,
        ctx: &Ctx<'_>,
        bytecode: &[u8],
        text: &[U],
        start: usize,
    ) -> Option<std::result::Result<bool, ExceededLimit>> {
        let memory = &self.memory;
        let mut matcher = self.matcher.try_borrow_mut().ok()?;
        matcher.find(bytecode, text, start, &EngineHost { ctx, memory })
    }
}

/// Installs an engine's matcher, which allocates nothing until first use.
pub(super) fn add_matcher(ctx: &Ctx<'_>, memory: &Arc<Memory>) -> Result<()> {
    let data = MatcherData {
        matcher: RefCell::new(Matcher::new(MAX_CACHE_BYTES.min(memory.limit / 16))),
        memory: memory.clone(),
    };
    ctx.store_userdata(data).map_err(|_| Error::Unknown)?;
    Ok(())
}

struct EngineHost<'a, 'js> {
    ctx: &'a Ctx<'js>,
    memory: &'a Arc<Memory>,
}

impl Host for EngineHost<'_, '_> {
    fn fold_case(&self, character: u32, is_unicode: bool) -> u32 {
        lre_canonicalize(character, is_unicode).cast_unsigned()
    }

    fn is_cpu_budget_exhausted(&self) -> bool {
        // SAFETY: the context is alive and locked by this thread. The function calls the interrupt
        // handler.
        unsafe { lre_check_timeout(self.ctx.as_raw().as_ptr()) != 0 }
    }

    fn charge(&self, bytes: usize) -> Option<Charge> {
        Some(Box::new(MemoryCharge::new(self.memory, bytes)?))
    }

    fn charge_if_spare(&self, bytes: usize) -> Option<Charge> {
        if self.memory.total() + bytes > self.memory.limit / 4 * 3 {
            return None;
        }
        self.charge(bytes)
    }
}

#[cfg(test)]
pub(crate) mod reference {
    //! The QuickJS pattern compiler and matcher, as a reference for tests. Test binaries are linked
    //! without `--wrap`.

    use super::*;
    use std::ffi::{CString, c_char};

    unsafe extern "C" {
        fn lre_compile(
            length: *mut c_int,
            error: *mut c_char,
            error_length: c_int,
            source: *const c_char,
            source_length: usize,
            flags: c_int,
            context: *mut qjs::JSContext,
        ) -> *mut u8;
        fn lre_exec(
            slots: *mut *const u8,
            bytecode: *const u8,
            text: *const u8,
            start: c_int,
            length: c_int,
            is_wide: c_int,
            context: *mut qjs::JSContext,
        ) -> c_int;
    }

    pub(crate) fn fold_case(character: u32, is_unicode: bool) -> u32 {
        lre_canonicalize(character, is_unicode).cast_unsigned()
    }

    /// A pattern compiled by QuickJS.
    pub(crate) struct Compiled(Vec<u8>);

    impl Compiled {
        /// `None` if the pattern is invalid.
        pub(crate) fn new(ctx: &Ctx<'_>, source: &str, flags: &str) -> Option<Self> {
            let flags = flags
                .chars()
                .map(|flag| 1 << "gimsuyd-v".find(flag).unwrap())
                .sum();
            let source = CString::new(source).unwrap();
            let context = ctx.as_raw().as_ptr();
            let mut length = 0;
            let mut error = [0; 64];
            // SAFETY: each pointer comes with its length. The result belongs to the allocator of
            // the context.
            unsafe {
                let code = lre_compile(
                    &raw mut length,
                    error.as_mut_ptr(),
                    64,
                    source.as_ptr(),
                    source.count_bytes(),
                    flags,
                    context,
                );
                let code = NonNull::new(code)?.as_ptr();
                let bytes =
                    slice::from_raw_parts(code, Header(*code.cast()).total_bytes()).to_vec();
                qjs::js_free(context, code.cast());
                Some(Self(bytes))
            }
        }

        pub(crate) fn bytes(&self) -> &[u8] {
            &self.0
        }

        /// Returns the capture positions, which are empty if there is no match. Returns `None` if
        /// interrupted.
        pub(crate) fn find<U: Unit>(
            &self,
            ctx: &Ctx<'_>,
            text: &[U],
            start: usize,
        ) -> Option<Vec<Option<usize>>> {
            assert!(start <= text.len());
            let header = Header(*self.0.first_chunk().unwrap());
            let mut slots = vec![null(); header.all_slots()];
            let base = text.as_ptr().cast::<u8>();
            let is_wide = c_int::from(size_of::<U>() == 2);
            // SAFETY: QuickJS generated the bytecode, and `slots` has the length that its header
            // specifies.
            let status = unsafe {
                lre_exec(
                    slots.as_mut_ptr(),
                    self.0.as_ptr(),
                    base,
                    start as c_int,
                    text.len() as c_int,
                    is_wide,
                    ctx.as_raw().as_ptr(),
                )
            };
            let position = |slot: &*const u8| {
                (!slot.is_null()).then(|| (slot.addr() - base.addr()) >> is_wide)
            };
            match status {
                MATCH => Some(slots[..header.group_slots()].iter().map(position).collect()),
                NO_MATCH => Some(Vec::new()),
                _ => None,
            }
        }
    }
}
