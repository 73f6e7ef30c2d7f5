//! Tests for the circuit breaker's state transitions.

use super::*;
use std::time::Duration;
use tokio::time::advance;

fn breaker(change: serde_json::Value) -> Arc<Breaker> {
    let mut config = serde_json::json!({"min_requests": 4, "half_open_requests": 2});
    let more = change.as_object().expect("an object").clone();
    config.as_object_mut().expect("an object").extend(more);
    Arc::new(Breaker::new(
        serde_json::from_value(config).expect("a breaker"),
    ))
}

/// Makes one call per entry in `failed`, and returns whether each call was admitted.
fn calls(breaker: &Arc<Breaker>, failed: &[bool]) -> Vec<bool> {
    let call = |failed: &bool| match breaker.try_acquire() {
        Ok(permit) => {
            permit.end(Some(*failed));
            true
        }
        Err(_) => false,
    };
    failed.iter().map(call).collect()
}

#[tokio::test(start_paused = true)]
async fn opens_by_the_ratio_once_there_are_enough_calls() {
    let circuit = breaker(serde_json::json!({}));
    assert_eq!(calls(&circuit, &[true, false, true]), [true; 3]);
    assert_eq!(circuit.state(), BreakerState::Closed);
    assert_eq!(calls(&circuit, &[false, false]), [true, false]);
    assert_eq!(circuit.state(), BreakerState::Open);
    let below = breaker(serde_json::json!({}));
    calls(&below, &[true, false, false, false, true, false, false]);
    assert_eq!(below.state(), BreakerState::Closed);
}

#[tokio::test(start_paused = true)]
async fn ignores_failures_from_an_earlier_window() {
    let circuit = breaker(serde_json::json!({"window": "10s"}));
    calls(&circuit, &[true, true, true]);
    advance(Duration::from_secs(11)).await;
    calls(&circuit, &[true, true, true]);
    assert_eq!(circuit.state(), BreakerState::Closed);
    calls(&circuit, &[true]);
    assert_eq!(circuit.state(), BreakerState::Open);
}

#[tokio::test(start_paused = true)]
async fn opens_by_failures_in_a_row_and_by_slow_calls() {
    let row = breaker(serde_json::json!({"consecutive_failures": 3, "min_requests": 1000}));
    calls(&row, &[true, true, false, true, true]);
    assert_eq!(row.state(), BreakerState::Closed);
    calls(&row, &[true]);
    assert_eq!(row.state(), BreakerState::Open);

    let slow = breaker(serde_json::json!({"slow_call": "50ms"}));
    for _ in 0..4 {
        let permit = slow.try_acquire().expect("closed");
        advance(Duration::from_millis(50)).await;
        permit.end(Some(false));
    }
    assert_eq!(slow.state(), BreakerState::Open);
}

#[tokio::test(start_paused = true)]
async fn lets_a_few_probes_through_and_closes_when_all_succeed() {
    let circuit = breaker(serde_json::json!({"open_for": "5s"}));
    calls(&circuit, &[true; 4]);
    assert_eq!(circuit.try_acquire().err(), Some(Duration::from_secs(5)));
    advance(Duration::from_secs(5)).await;
    assert!(circuit.admits());
    let first = circuit.try_acquire().expect("a probe");
    let second = circuit.try_acquire().expect("a probe");
    assert!(!circuit.admits() && circuit.try_acquire().is_err());
    first.end(Some(false));
    assert!(
        circuit.try_acquire().is_err(),
        "a completed probe still counts toward its round"
    );
    // A client disconnect frees the probe slot.
    drop(second);
    let third = circuit.try_acquire().expect("a replacement probe");
    assert_eq!(circuit.state(), BreakerState::HalfOpen);
    third.end(Some(false));
    assert_eq!(circuit.state(), BreakerState::Closed);
}

#[tokio::test(start_paused = true)]
async fn replaces_hanging_probes_with_exponential_backoff() {
    let circuit = breaker(serde_json::json!({"open_for": "1s"}));
    calls(&circuit, &[true; 4]);
    advance(Duration::from_secs(1)).await;
    let mut endless = Vec::new();
    for seconds in [1, 2, 4, 8, 16, 32, 60, 60] {
        endless.extend([(); 2].map(|()| circuit.try_acquire().expect("a probe")));
        advance(Duration::from_millis(seconds * 1000 - 1)).await;
        assert!(!circuit.admits() && circuit.try_acquire().is_err());
        advance(Duration::from_millis(1)).await;
    }
    assert_eq!(calls(&circuit, &[false, false]), [true, true]);
    assert_eq!(circuit.state(), BreakerState::Closed);
    for probe in endless {
        probe.end(Some(true));
    }
    assert_eq!(
        circuit.state(),
        BreakerState::Closed,
        "late probe results are ignored"
    );
}

#[tokio::test(start_paused = true)]
async fn doubles_the_open_time_after_each_failed_probe() {
    let circuit = breaker(
        serde_json::json!({"open_for": "1s", "max_open_for": "3s", "half_open_requests": 1}),
    );
    calls(&circuit, &[true; 4]);
    for seconds in [1, 2, 3, 3] {
        assert_eq!(circuit.retry_in(), Duration::from_secs(seconds));
        advance(Duration::from_secs(seconds)).await;
        assert_eq!(calls(&circuit, &[true, true]), [true, false]);
    }
    advance(Duration::from_secs(3)).await;
    calls(&circuit, &[false]);
    calls(&circuit, &[true; 4]);
    assert_eq!(circuit.retry_in(), Duration::from_secs(1));
}

#[tokio::test(start_paused = true)]
async fn ignores_calls_of_an_earlier_state() {
    let circuit = breaker(serde_json::json!({"open_for": "1s", "half_open_requests": 1}));
    let late = circuit.try_acquire().expect("closed");
    let later = circuit.try_acquire().expect("closed");
    calls(&circuit, &[true; 4]);
    advance(Duration::from_secs(1)).await;
    let probe = circuit.try_acquire().expect("a probe");
    late.end(Some(false));
    assert_eq!(circuit.state(), BreakerState::HalfOpen);
    later.end(Some(true));
    assert_eq!(circuit.state(), BreakerState::HalfOpen);
    probe.end(Some(false));
    assert_eq!(circuit.state(), BreakerState::Closed);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn limits_probes_across_threads() {
    let circuit = breaker(
        serde_json::json!({"open_for": "1ms", "max_open_for": "1ms", "half_open_requests": 3}),
    );
    for _ in 0..20 {
        while circuit.state() != BreakerState::Open {
            calls(&circuit, &[true]);
        }
        while !circuit.admits() {
            tokio::task::yield_now().await;
        }
        let tasks: Vec<_> = (0..16)
            .map(|_| {
                let circuit = circuit.clone();
                tokio::spawn(async move { circuit.try_acquire().ok() })
            })
            .collect();
        let mut permits = Vec::new();
        for task in tasks {
            permits.extend(task.await.expect("no panic"));
        }
        assert!(permits.len() <= 3, "{} probes", permits.len());
        permits.into_iter().for_each(|p| p.end(Some(false)));
    }
}
