//! The thread that frees idle JavaScript engines. It runs as long as there are groups.

use super::Group;
use parking_lot::Mutex;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Weak};
use std::time::Duration;

/// Time between two sweeps.
const PERIOD: Duration = Duration::from_secs(2);

struct Sweeper {
    groups: Vec<Weak<Group>>,
    is_running: bool,
}

static SWEEPER: Mutex<Sweeper> = Mutex::new(Sweeper {
    groups: Vec::new(),
    is_running: false,
});

/// Registers a group for sweeping until it is dropped, and starts the thread if necessary.
pub(super) fn add(group: &Arc<Group>) {
    let mut sweeper = SWEEPER.lock();
    sweeper.groups.push(Arc::downgrade(group));
    if !sweeper.is_running {
        let thread = std::thread::Builder::new().name("dgate-sweeper".to_owned());
        sweeper.is_running = thread.spawn(run).is_ok();
    }
}

fn run() {
    loop {
        std::thread::sleep(PERIOD);
        let mut sweeper = SWEEPER.lock();
        sweeper.groups.retain(|group| group.strong_count() > 0);
        if sweeper.groups.is_empty() {
            sweeper.is_running = false;
            return;
        }
        let groups = sweeper.groups.clone();
        drop(sweeper);
        for group in groups.iter().filter_map(Weak::upgrade) {
            // Dropping an engine also drops any HTTP bodies that modules stored in global
            // variables. Some body types panic when dropped outside their Tokio runtime, which must
            // not terminate this thread.
            let _ = catch_unwind(AssertUnwindSafe(move || group.sweep(PERIOD)));
        }
    }
}
