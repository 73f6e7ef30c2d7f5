//! Initializes aws-lc's random number generator at startup, so that the first TLS handshake is not
//! delayed. Initialization can take 50 ms unless aws-lc is built without CPU jitter entropy.

use std::thread::{Builder, JoinHandle};

/// The thread that initializes the generator. Dropping this joins the thread, because aws-lc aborts
/// if initialization runs while the process is exiting.
pub(super) struct WarmUp(Option<JoinHandle<()>>);

impl WarmUp {
    pub(super) fn start() -> Self {
        // On failure, the first handshake retries the initialization and reports the error.
        Self::run_in_thread(|| _ = aws_lc_rs::rand::fill(&mut [0; 1]))
    }

    fn run_in_thread(work: impl FnOnce() + Send + 'static) -> Self {
        let thread = Builder::new().name("dgate-random".to_owned());
        Self(thread.spawn(work).ok())
    }
}

impl Drop for WarmUp {
    fn drop(&mut self) {
        if let Some(thread) = self.0.take() {
            let _ = thread.join();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc::channel;

    #[test]
    fn drop_joins_the_thread() {
        let (done, ended) = channel();
        drop(WarmUp::run_in_thread(move || {
            std::thread::sleep(std::time::Duration::from_millis(20));
            done.send(()).unwrap();
        }));
        assert_eq!(ended.try_recv(), Ok(()));
    }
}
