//! Leader election through a Kubernetes Lease. Only the leader writes statuses.
//!
//! A Lease expires when it has not changed for its duration, measured by the local clock. Clock
//! skew between nodes is therefore harmless.

use super::client::{RequestError, named_resource, request};
use k8s_openapi::jiff::Timestamp;
use kube::api::{ApiResource, DynamicObject, PostParams};
use kube::{Api, Client};
use serde_json::{Value, json};
use std::time::{Duration, Instant};
use tokio::sync::watch::{Receiver, Sender, channel};

const DURATION: Duration = Duration::from_secs(15);

/// A leader that cannot renew the Lease steps down after this time, well before another controller
/// takes over.
const RENEWAL_DEADLINE: Duration = Duration::from_secs(10);
const INTERVAL: Duration = Duration::from_secs(2);

/// How long a controller waits after releasing the Lease, so that another one can acquire it.
const REACQUIRE_DELAY: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Role {
    Unknown,
    Leader,
    Follower,
}

/// The controller's side of the election.
pub(super) struct Candidate {
    pub(super) role: Receiver<Role>,
    /// Whether the controller's gateway is working. A leader with a failed gateway would block all
    /// other controllers from writing.
    pub(super) is_eligible: Sender<bool>,
}

pub(super) struct Lease {
    role: Sender<Role>,
    is_eligible: Receiver<bool>,
    api: Api<DynamicObject>,
    name: String,
    identity: String,
    /// The last observed `spec`, and when it was first seen.
    observed: Option<(Value, Instant)>,
}

fn resource() -> ApiResource {
    named_resource("coordination.k8s.io", "v1", "Lease", "leases")
}

impl Lease {
    /// Uses a Lease in the client's default namespace. A restarted container keeps its identity, so
    /// it regains the Lease immediately.
    pub(super) fn new(client: Client, name: String, identity: String) -> (Self, Candidate) {
        let (role_sender, role) = channel(Role::Unknown);
        let (is_eligible, eligibility) = channel(false);
        let lease = Self {
            role: role_sender,
            is_eligible: eligibility,
            api: Api::default_namespaced_with(client, &resource()),
            name,
            identity,
            observed: None,
        };
        (lease, Candidate { role, is_eligible })
    }

    /// Acquires and renews the Lease. Never returns.
    pub(super) async fn run(&mut self) {
        let mut renewed_at = Instant::now();
        let mut is_failing = false;
        loop {
            self.wait_until_eligible().await;
            let started = Instant::now();
            match tokio::time::timeout(RENEWAL_DEADLINE / 2, self.acquire_or_renew()).await {
                Ok(Ok(role)) => {
                    renewed_at = started;
                    is_failing = false;
                    self.publish(role);
                }
                // Another controller was faster.
                Ok(Err(error)) if error.status == Some(409) => {}
                Ok(Err(error)) if !is_failing => {
                    is_failing = true;
                    tracing::warn!(
                        "cannot use the Lease `{}`, so no status may be written: {error}",
                        self.name
                    );
                }
                _ => {}
            }
            if self.is_leader() && renewed_at.elapsed() + INTERVAL >= RENEWAL_DEADLINE {
                self.publish(Role::Unknown);
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }

    fn is_leader(&self) -> bool {
        *self.role.borrow() == Role::Leader
    }

    async fn wait_until_eligible(&mut self) {
        if self.is_leader() && !*self.is_eligible.borrow() {
            self.release().await;
            tokio::time::sleep(REACQUIRE_DELAY).await;
        }
        // The sender is dropped only at shutdown.
        let _ = self.is_eligible.wait_for(|is_eligible| *is_eligible).await;
    }

    fn publish(&self, role: Role) {
        if self.role.send_replace(role) == role {
            return;
        }
        match role {
            Role::Leader => tracing::info!(
                "this controller holds the Lease `{}`, and writes the statuses",
                self.name
            ),
            Role::Follower => tracing::info!("another controller holds the Lease `{}`", self.name),
            Role::Unknown => {
                tracing::info!("this controller no longer holds the Lease `{}`", self.name)
            }
        }
    }

    async fn acquire_or_renew(&mut self) -> Result<Role, RequestError> {
        let Some(mut lease) = request(self.api.get_opt(&self.name)).await? else {
            let mut lease = DynamicObject::new(&self.name, &resource());
            lease.data = json!({"spec": self.renewed(&Value::Null)});
            request(self.api.create(&PostParams::default(), &lease)).await?;
            return Ok(Role::Leader);
        };
        if self.is_held_by_another(&lease.data["spec"]) {
            return Ok(Role::Follower);
        }
        lease.data["spec"] = self.renewed(&lease.data["spec"]);
        request(self.api.replace(&self.name, &PostParams::default(), &lease)).await?;
        Ok(Role::Leader)
    }

    fn is_held_by_another(&mut self, spec: &Value) -> bool {
        let holder = spec["holderIdentity"].as_str().unwrap_or_default();
        if holder.is_empty() || holder == self.identity {
            return false;
        }
        self.observed.take_if(|(observed, _)| observed != spec);
        let (_, since) = self
            .observed
            .get_or_insert_with(|| (spec.clone(), Instant::now()));
        since.elapsed() < DURATION
    }

    fn renewed(&self, spec: &Value) -> Value {
        let now = json!(format!("{:.6}", Timestamp::now()));
        let is_holder = spec["holderIdentity"] == *self.identity;
        json!({
            "holderIdentity": self.identity,
            "leaseDurationSeconds": DURATION.as_secs(),
            "acquireTime": if is_holder { &spec["acquireTime"] } else { &now },
            "renewTime": now,
        })
    }

    /// Releases the Lease so that another controller can take over immediately.
    pub(super) async fn release(&self) {
        if self.is_leader() {
            self.publish(Role::Unknown);
            // If this fails, the Lease expires by itself.
            let _ = tokio::time::timeout(INTERVAL, self.clear_holder()).await;
        }
    }

    async fn clear_holder(&self) -> Result<(), RequestError> {
        let mut lease = request(self.api.get(&self.name)).await?;
        if lease.data["spec"]["holderIdentity"] == *self.identity {
            lease.data["spec"] = json!({});
            request(self.api.replace(&self.name, &PostParams::default(), &lease)).await?;
        }
        Ok(())
    }
}
