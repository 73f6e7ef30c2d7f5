//! The thread that frees idle JavaScript engines. It runs as long as there are groups.

use super::Group;
use parking_lot::Mutex;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Weak};
use std::time::Duration;

/// Time between two sweeps.
const PERIOD: Duration = Duration::from_secs(2);

struct Swept {
    groups: Vec<Weak<Group>>,
    runs: bool,
}

static SWEPT: Mutex<Swept> = Mutex::new(Swept {
    groups: Vec::new(),
    runs: false,
});

/// Registers a group for sweeping until it is dropped, and starts the thread if necessary.
pub(super) fn add(group: &Arc<Group>) {
    let mut swept = SWEPT.lock();
    swept.groups.push(Arc::downgrade(group));
    if !swept.runs {
        let thread = std::thread::Builder::new().name("dgate-sweeper".to_owned());
        swept.runs = thread.spawn(run).is_ok();
    }
}

fn run() {
    loop {
        std::thread::sleep(PERIOD);
        let mut swept = SWEPT.lock();
        swept.groups.retain(|group| group.strong_count() > 0);
        if swept.groups.is_empty() {
            swept.runs = false;
            return;
        }
        let groups = swept.groups.clone();
        drop(swept);
        for group in groups.iter().filter_map(Weak::upgrade) {
            // Globals may hold any body, and a body may panic if it is dropped outside its runtime.
            let _ = catch_unwind(AssertUnwindSafe(move || group.sweep(PERIOD)));
        }
    }
}
