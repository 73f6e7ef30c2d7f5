//! The only method is a misspelt guard.
#![allow(unused_imports)]

use dgate_core::{BoxError, Exchange, Flow, Guard, Plugin, Request, Setup, plugin};

struct Tag;

#[plugin]
impl Plugin for Tag {
    const NAME: &'static str = "tag";
    type Config = ();
    fn new(_: (), _: &Setup) -> Result<Self, BoxError> {
        Ok(Self)
    }
    fn gaurd(&self, _: &Exchange, _: &mut Request) -> Flow<Guard> {
        Ok(Guard::Passed)
    }
}

fn main() {}
