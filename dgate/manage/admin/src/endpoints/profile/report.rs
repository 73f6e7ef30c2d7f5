//! Turns the profiler's call tree into a ranking of functions and a `.cpuprofile`.

use dgate_api::messages::{CpuProfile, FunctionTime};
use dgate_js::{CallNode, CallTree, ProfiledFunction, SAMPLE_INTERVAL};
use serde_json::{Value, json};
use std::cmp::Reverse;
use std::collections::{BTreeMap, HashSet};
use std::iter::successors;

const MAX_FUNCTIONS: usize = 100;

/// With more ticks than this, one sample in the file covers several of them.
const MAX_SAMPLES: u64 = 100_000;

const MICROS_PER_TICK: u64 = SAMPLE_INTERVAL.as_micros() as u64;

pub(super) fn build(tree: &CallTree) -> CpuProfile {
    let ticks: u64 = tree.nodes.iter().map(|node| node.ticks).sum();
    CpuProfile {
        cpu_ms: milliseconds(ticks),
        truncated: tree.is_truncated,
        functions: costliest_functions(&tree.nodes),
        profile: cpuprofile(&tree.nodes, ticks),
    }
}

fn milliseconds(ticks: u64) -> f64 {
    (ticks * MICROS_PER_TICK) as f64 / 1000.0
}

#[derive(Default)]
struct FunctionTicks {
    own: u64,
    total: u64,
}

fn costliest_functions(nodes: &[CallNode]) -> Vec<FunctionTime> {
    let mut functions: BTreeMap<&ProfiledFunction, FunctionTicks> = BTreeMap::new();
    for node in nodes.iter().filter(|node| node.ticks > 0) {
        let stack = successors(Some(node), |node| nodes.get(node.caller?));
        let stack: Vec<_> = stack.map(|node| &*node.function).collect();
        // Built-in functions count as their caller, which is the code that the user can change.
        let mut credited = stack.clone();
        credited.retain(|function| function.position.is_some());
        if credited.is_empty() {
            credited.extend(stack.last());
        }
        if let Some(innermost) = credited.first() {
            functions.entry(*innermost).or_default().own += node.ticks;
        }
        // A recursive function counts once.
        let distinct: HashSet<_> = credited.into_iter().collect();
        for function in distinct {
            functions.entry(function).or_default().total += node.ticks;
        }
    }
    let mut functions = Vec::from_iter(functions);
    functions.sort_by_key(|(_, ticks)| Reverse((ticks.own, ticks.total)));
    functions.truncate(MAX_FUNCTIONS);
    let times = functions.into_iter().map(|(function, ticks)| FunctionTime {
        name: function.name.clone(),
        namespace: function.namespace.clone(),
        module: function.module.clone(),
        file: function.position.as_ref().map(|at| at.file.clone()),
        line: function.position.as_ref().map(|at| at.line),
        self_ms: milliseconds(ticks.own),
        total_ms: milliseconds(ticks.total),
    });
    times.collect()
}

/// Writes the tree with one node for each module below the root. The samples are sorted by stack,
/// because in the order of time, short requests give an unreadable flame chart.
fn cpuprofile(nodes: &[CallNode], ticks: u64) -> Value {
    let mut callees = vec![Vec::new(); nodes.len()];
    let mut modules: BTreeMap<String, Vec<usize>> = BTreeMap::new();
    for (index, node) in nodes.iter().enumerate() {
        match node.caller {
            Some(caller) => callees[caller].push(index),
            None => {
                let module = format!("{}/{}", node.function.namespace, node.function.module);
                modules.entry(module).or_default().push(index);
            }
        }
    }
    let mut writer = ProfileWriter {
        tree: nodes,
        callees: &callees,
        ticks_per_sample: ticks.div_ceil(MAX_SAMPLES).max(1),
        script_ids: BTreeMap::new(),
        nodes: Vec::new(),
        samples: Vec::new(),
        durations: Vec::new(),
    };
    let root = writer.add_node(synthetic_frame("(root)"), None);
    for (module, outermost) in &modules {
        let id = writer.add_node(synthetic_frame(module), Some(root));
        for index in outermost {
            writer.add_subtree(*index, id);
        }
    }
    // A delta is the time before its sample. Readers give the last sample an average duration.
    let mut deltas = writer.durations;
    if deltas.pop().is_some() {
        deltas.insert(0, 0);
    }
    json!({
        "nodes": writer.nodes,
        // DevTools takes a start of 0 for a missing one.
        "startTime": MICROS_PER_TICK,
        "endTime": (ticks + 1) * MICROS_PER_TICK,
        "samples": writer.samples,
        "timeDeltas": deltas,
    })
}

struct ProfileWriter<'a> {
    tree: &'a [CallNode],
    /// The callees of each node of `tree`.
    callees: &'a [Vec<usize>],
    ticks_per_sample: u64,
    /// Distinguishes files of the same name in different modules.
    script_ids: BTreeMap<[&'a str; 3], usize>,
    /// A node's ID is its index plus 1.
    nodes: Vec<Value>,
    samples: Vec<usize>,
    /// The duration of each sample, in microseconds.
    durations: Vec<u64>,
}

impl<'a> ProfileWriter<'a> {
    fn add_node(&mut self, frame: Value, parent: Option<usize>) -> usize {
        let id = self.nodes.len() + 1;
        self.nodes
            .push(json!({"id": id, "callFrame": frame, "hitCount": 0, "children": []}));
        if let Some(parent) = parent
            && let Some(children) = self.nodes[parent - 1]["children"].as_array_mut()
        {
            children.push(id.into());
        }
        id
    }

    /// The profiler limits the depth of its stacks, and thereby this recursion.
    fn add_subtree(&mut self, index: usize, parent: usize) {
        let node = &self.tree[index];
        let frame = self.call_frame(&node.function);
        let id = self.add_node(frame, Some(parent));
        let samples = node.ticks.div_ceil(self.ticks_per_sample);
        self.nodes[id - 1]["hitCount"] = samples.into();
        for _ in 0..samples {
            self.samples.push(id);
            self.durations.push(node.ticks * MICROS_PER_TICK / samples);
        }
        for callee in &self.callees[index] {
            self.add_subtree(*callee, id);
        }
    }

    fn call_frame(&mut self, function: &'a ProfiledFunction) -> Value {
        let Some(position) = &function.position else {
            return synthetic_frame(&function.name);
        };
        let script = [&*function.namespace, &*function.module, &*position.file];
        let next_id = self.script_ids.len() + 1;
        json!({
            "functionName": function.name,
            "scriptId": self.script_ids.entry(script).or_insert(next_id).to_string(),
            "url": position.file,
            "lineNumber": position.line.saturating_sub(1),
            "columnNumber": position.column.saturating_sub(1),
        })
    }
}

/// A call frame without a source file.
fn synthetic_frame(name: &str) -> Value {
    json!({"functionName": name, "scriptId": "0", "url": "", "lineNumber": -1, "columnNumber": -1})
}
