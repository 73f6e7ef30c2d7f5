//! The native half of `frames.ts`: it makes the current frame a reaction of each promise that code may wait for.
//!
//! | Code | When the frame is queued |
//! | --- | --- |
//! | `await promise`, `promise.then` | the engine reads `constructor`, and the getter calls [`mark`] |
//! | `await` of another value | the engine creates a promise for the value |
//! | `then` of a subclass | the engine creates the promise of the result |
//! | `then` of a thenable | never: the frame in which its promise was created is called before it |

use crate::engine::frames::Frames;
use crate::engine::raw::promises::{self, PromiseObserver};
use crate::engine::vm::vm;
use rquickjs::function::Func;
use rquickjs::object::Property;
use rquickjs::{Ctx, Function, Object, Result, Symbol, Value};
use std::cell::Cell;

pub(super) fn install<'js>(_: &Ctx<'js>, native: &Object<'js>) -> Result<()> {
    native.set("start", Func::from(start))?;
    native.set("select", Func::from(select))?;
    native.set("mark", Func::from(mark))
}

fn start<'js>(
    ctx: Ctx<'js>,
    root: Function<'js>,
    key: Symbol<'js>,
    promise_prototype: Object<'js>,
) -> Result<()> {
    promises::observe::<FrameObserver>(&ctx)?;
    let frames = Frames {
        current: root.clone(),
        root,
        key,
        promise_prototype,
        is_marking: Cell::new(false),
    };
    vm(&ctx)?.frames.replace(Some(Box::new(frames)));
    Ok(())
}

fn select<'js>(ctx: Ctx<'js>, frame: Function<'js>) -> Result<()> {
    let vm = vm(&ctx)?;
    let mut frames = vm.frames.borrow_mut();
    if let Some(frames) = frames.as_mut() {
        frames.current = frame;
    }
    Ok(())
}

fn mark<'js>(ctx: Ctx<'js>, promise: Value<'js>) -> Result<()> {
    let vm = vm(&ctx)?;
    let frames = vm.frames.borrow();
    match frames.as_deref() {
        Some(frames) => frames.mark(&promise),
        None => Ok(()),
    }
}

struct FrameObserver;

impl PromiseObserver for FrameObserver {
    fn created<'js>(promise: &Object<'js>, parent: Option<&Object<'js>>) -> Result<()> {
        let vm = vm(promise.ctx())?;
        let frames = vm.frames.borrow();
        let Some(frames) = frames.as_deref() else {
            return Ok(());
        };
        if frames.is_marking.get() {
            return Ok(());
        }
        if frames.current != frames.root {
            promise.prop(frames.key.clone(), Property::from(frames.current.clone()))?;
        }
        let Some(parent) = parent else {
            return frames.mark(promise.as_value());
        };
        if parent.get_prototype().as_ref() == Some(&frames.promise_prototype) {
            // The getter of `constructor` has marked it.
            return Ok(());
        }
        frames.mark(parent.as_value())
    }

    fn adopts(promise: &Object<'_>) -> Result<()> {
        // A frame calls `select`, so nothing may be borrowed while it runs.
        match frame_of(promise)? {
            Some(frame) => frame.call(()),
            None => Ok(()),
        }
    }
}

/// The frame in which a promise was created.
fn frame_of<'js>(promise: &Object<'js>) -> Result<Option<Function<'js>>> {
    let vm = vm(promise.ctx())?;
    let frames = vm.frames.borrow();
    let Some(frames) = frames.as_deref() else {
        return Ok(None);
    };
    let own: Option<Function<'js>> = promise.get(frames.key.clone())?;
    Ok(Some(own.unwrap_or_else(|| frames.root.clone())))
}
