//! Simulated clients. They race to update one document, create namespaces, and record the outcomes
//! for the linearizability check.

use super::history::{self, Call, Outcome};
use super::scheduler::{self, delay, now, random_below};
use super::world::{self, SimulatedCluster, until};
use super::{Bug, network};
use crate::Cluster;
use dgate_control::{ChangeSet, Options, Rejection};
use dgate_ledger::Entry;
use dgate_model::config::Node;
use dgate_model::resource::{Document, Key, Kind, Spec};
use serde_json::{Value, json};
use std::cell::{Cell, RefCell};
use std::rc::Rc;

pub(super) struct Clients {
    world: Rc<SimulatedCluster>,
    bug: Option<Bug>,
    calls: RefCell<Vec<Call>>,
    /// The namespaces whose creation was acknowledged.
    namespaces: RefCell<Vec<String>>,
    /// The highest version of the document that any client has seen.
    version: Cell<u64>,
    stopped: Cell<bool>,
}

/// The version and the value of the document on a node.
fn document(node: &Cluster) -> (u64, u64) {
    let stored = node
        .control
        .ledger()
        .document(&Key::document("n", "c", "d"))
        .unwrap();
    stored.map_or((0, 0), |stored| {
        (stored.version, stored.data.parse().unwrap())
    })
}

impl Clients {
    pub(super) async fn start(world: Rc<SimulatedCluster>, bug: Option<Bug>) -> Rc<Self> {
        let clients = Rc::new(Self {
            world,
            bug,
            calls: RefCell::default(),
            namespaces: RefCell::default(),
            version: Cell::new(0),
            stopped: Cell::new(false),
        });
        until("the collection", async || {
            clients.put(1, Kind::Namespace, json!({"name": "n"})).await
                && clients
                    .put(1, Kind::Collection, json!({"namespace": "n", "name": "c"}))
                    .await
        })
        .await;
        scheduler::spawn(scheduler::NO_NODE, clients.clone().run());
        clients
    }

    /// Issues concurrent calls in bursts.
    async fn run(self: Rc<Self>) {
        while !self.stopped.get() {
            scheduler::spawn(scheduler::NO_NODE, self.clone().call());
            delay(if random_below(2) == 0 { 10 } else { 700 }).await;
        }
    }

    async fn call(self: Rc<Self>) {
        if random_below(8) == 0 {
            let name = format!("n{}", random_below(1 << 40));
            if self
                .put(self.world.any(), Kind::Namespace, json!({"name": name}))
                .await
            {
                self.namespaces.borrow_mut().push(name);
            }
        } else if self.write(self.world.any()).await != Outcome::Written || random_below(2) == 0 {
            self.read(self.world.any()).await;
        }
    }

    pub(super) async fn put(&self, id: u64, kind: Kind, spec: Value) -> bool {
        let spec = Spec::stored(kind, &Node::from_json(&spec)).unwrap();
        self.propose(id, spec, Options::default()).await == Outcome::Written
    }

    pub(super) async fn propose(&self, id: u64, spec: Spec, options: Options) -> Outcome {
        let Some(node) = network::node(id) else {
            return Outcome::Refused;
        };
        let world = self.world.clone();
        let outcome = scheduler::spawn_on(id, async move {
            match node
                .propose(Entry::now(ChangeSet::put(spec), options))
                .await
            {
                Ok(_) => {
                    world.assert_durable(&node.machine.current_applied_state());
                    Outcome::Written
                }
                Err(Rejection::Precondition(_)) => Outcome::Conflict,
                Err(Rejection::NoQuorum | Rejection::Detached(_)) => Outcome::Refused,
                Err(Rejection::Unconfirmed) => Outcome::Unknown,
                Err(other) => panic!("node {id} rejects a valid change: {other}"),
            }
        });
        outcome.await.unwrap_or(Outcome::Unknown)
    }

    pub(super) async fn write(&self, id: u64) -> Outcome {
        let start = now();
        let version = self.version.get();
        let value = random_below(1 << 50);
        let options = Options {
            if_match: (version > 0).then_some(version),
            if_none_match: version == 0,
            ..Options::default()
        };
        // Record the call first, because the simulation can end before the response arrives.
        let call = Call {
            start,
            end: start,
            version,
            value,
            outcome: Outcome::Unknown,
        };
        let at = self.calls.borrow().len();
        self.calls.borrow_mut().push(call);
        let spec = Spec::Document(Box::new(Document::new("n", "c", "d", value.into())));
        let outcome = self.propose(id, spec, options).await;
        self.calls.borrow_mut()[at] = Call {
            end: now(),
            outcome,
            ..call
        };
        if outcome == Outcome::Written {
            self.version.update(|seen| seen.max(version + 1));
        }
        outcome
    }

    async fn read(&self, id: u64) -> Option<()> {
        let node = network::node(id)?;
        let start = now();
        let bug = self.bug;
        let read = scheduler::spawn_on(id, async move {
            (bug == Some(Bug::ReadsLocally) || node.catch_up().await.is_ok())
                .then(|| document(&node))
        });
        let (version, value) = read.await.ok()??;
        self.calls.borrow_mut().push(Call {
            start,
            end: now(),
            version,
            value,
            outcome: Outcome::Read,
        });
        self.version.update(|seen| seen.max(version));
        Some(())
    }

    /// Checks that every node works again, and that nothing is lost. Returns the number of
    /// acknowledged writes.
    pub(super) async fn finish(&self) -> usize {
        self.stopped.set(true);
        for id in self.world.ids() {
            until("a write on every node", async || {
                self.read(id).await.is_some() && self.write(id).await == Outcome::Written
            })
            .await;
        }
        let state = |node: &Cluster| {
            (
                node.machine.current_applied_state(),
                node.control.state().hash(),
                document(node),
            )
        };
        until("equal states", async || {
            world::nodes()
                .windows(2)
                .all(|pair| state(&pair[0]) == state(&pair[1]))
        })
        .await;
        let state = world::nodes()[0].control.state();
        let namespaces = self.namespaces.borrow();
        for name in &*namespaces {
            assert!(
                state.get(&Key::namespace(name)).is_some(),
                "namespace {name} is lost"
            );
        }
        history::check(&self.calls.borrow()).unwrap() + namespaces.len()
    }
}
