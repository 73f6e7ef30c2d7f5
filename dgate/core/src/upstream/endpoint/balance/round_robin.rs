//! Lock-free smooth weighted round robin.
//!
//! The order is computed once, with the algorithm of nginx's `ngx_http_upstream_round_robin`, and
//! each request takes the next slot in it. Weights are divided by their greatest common divisor.
//! The order is limited to 4,096 slots; larger weights are rounded to fit.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

const MAX_ORDER_LENGTH: u64 = 4096;

/// A precomputed sequence of endpoint indexes and a shared cursor into it.
#[derive(Debug)]
pub(super) struct RoundRobin {
    order: Vec<u16>,
    next: AtomicUsize,
}

impl RoundRobin {
    /// Computes the order for these weights. An endpoint with weight 0 gets no slot unless all
    /// weights are 0.
    pub(super) fn new(weights: &[u32]) -> Self {
        let order = if weights.len() < 2 {
            Vec::new()
        } else {
            smooth_order(&reduce_weights(weights))
        };
        // Start at a random slot so that processes that start together do not all choose the first
        // endpoint.
        Self {
            next: AtomicUsize::new(fastrand::usize(..order.len().max(1))),
            order,
        }
    }

    /// The next endpoint in order for which `is_eligible` returns true.
    pub(super) fn pick(&self, is_eligible: impl Fn(usize) -> bool) -> Option<usize> {
        if self.order.is_empty() {
            return is_eligible(0).then_some(0);
        }
        let rotation = (0..self.order.len()).map(|_| self.advance());
        // Concurrent requests also advance the cursor and may make this one skip an endpoint, so
        // fall back to a full scan.
        let all = self.order.iter().map(|index| usize::from(*index));
        rotation.chain(all).find(|index| is_eligible(*index))
    }

    fn advance(&self) -> usize {
        usize::from(self.order[self.next.fetch_add(1, Relaxed) % self.order.len()])
    }
}

/// Scales the weights down proportionally, rounding them if their sum would exceed
/// [`MAX_ORDER_LENGTH`].
fn reduce_weights(weights: &[u32]) -> Vec<u64> {
    let sum: u64 = weights.iter().map(|w| u64::from(*w)).sum();
    if sum == 0 {
        return vec![1; weights.len()];
    }
    let divisor = weights.iter().fold(0, |a, b| gcd(a, u64::from(*b)));
    if sum / divisor <= MAX_ORDER_LENGTH {
        return weights.iter().map(|w| u64::from(*w) / divisor).collect();
    }
    let scaled = |w: u64| (w * MAX_ORDER_LENGTH / sum).max(u64::from(w > 0));
    weights.iter().map(|w| scaled(u64::from(*w))).collect()
}

fn gcd(a: u64, b: u64) -> u64 {
    if b == 0 { a } else { gcd(b, a % b) }
}

/// Builds an evenly interleaved order in which an endpoint with weight n appears n times.
fn smooth_order(weights: &[u64]) -> Vec<u16> {
    // Fast path that avoids the quadratic loop below.
    if weights.iter().all(|weight| *weight <= 1) {
        let serving = (0..weights.len()).filter(|index| weights[*index] == 1);
        return serving.map(|index| index as u16).collect();
    }
    let total: i64 = weights.iter().map(|w| *w as i64).sum();
    let mut current = vec![0i64; weights.len()];
    (0..total)
        .map(|_| {
            let mut best = 0;
            for (index, weight) in weights.iter().enumerate() {
                current[index] += *weight as i64;
                if current[index] > current[best] {
                    best = index;
                }
            }
            current[best] -= total;
            best as u16
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spreads_requests_by_weight() {
        assert_eq!(smooth_order(&[5, 1, 1]), [0, 0, 1, 0, 2, 0, 0]);
        assert_eq!(
            smooth_order(&[1, 0, 1, 1]).repeat(2),
            smooth_order(&[2, 0, 2, 2])
        );
        let rotation = RoundRobin::new(&[300, 100]);
        let picks: Vec<_> = (0..8).map(|_| rotation.pick(|_| true)).collect();
        assert_eq!(picks.iter().filter(|p| **p == Some(0)).count(), 6);
    }

    #[test]
    fn chooses_only_matching_endpoints() {
        let rotation = RoundRobin::new(&[1, 1, 1]);
        assert!((0..20).all(|_| rotation.pick(|index| index == 2) == Some(2)));
        assert_eq!(rotation.pick(|_| false), None);
    }

    #[test]
    fn finds_an_eligible_endpoint_despite_concurrent_picks() {
        let rotation = RoundRobin::new(&[99, 1]);
        for _ in 0..2 {
            // Simulate another thread that takes every second slot.
            let light = rotation.pick(|index| {
                rotation.advance();
                index == 1
            });
            assert_eq!(light, Some(1));
            rotation.advance();
        }
    }

    #[test]
    fn rounds_large_weights_and_skips_zero() {
        let rotation = RoundRobin::new(&[1_000_000_000, 1, 0]);
        assert!(rotation.order.len() <= MAX_ORDER_LENGTH as usize + 2);
        assert!(!rotation.order.contains(&2) && rotation.order.contains(&1));
    }
}
