//! Mixes changes of customers with deployments in random order. No withdrawn key may work again,
//! and no customer, plan, suspension or document may be lost.

use super::*;
use dgate_core::consumer::Credential;
use fastrand::Rng;
use std::collections::{BTreeMap, BTreeSet};

const ROUNDS: usize = 4;

/// The start of the name of the consumer that the files declare. All others sign up through the
/// Admin API.
const PARTNER: &str = "partner";

#[derive(Clone, Copy, Debug)]
enum Step {
    SignUp,
    Revoke,
    Suspend,
    DeleteCustomer,
    WriteDocuments,
    Deploy,
    DeployNewKey,
    Rename,
    RollOut,
    RollBack,
    Export,
    ApplyExport,
    Restart,
    BackUp,
    Restore,
    MoveToNewGateway,
}

const STEPS: [Step; 17] = [
    Step::SignUp,
    Step::SignUp,
    Step::Revoke,
    Step::Suspend,
    Step::DeleteCustomer,
    Step::WriteDocuments,
    Step::Deploy,
    Step::DeployNewKey,
    Step::Rename,
    Step::RollOut,
    Step::RollBack,
    Step::Export,
    Step::ApplyExport,
    Step::Restart,
    Step::BackUp,
    Step::Restore,
    Step::MoveToNewGateway,
];

/// The gateway's nodes, and everything that they have acknowledged.
struct Shop {
    nodes: Vec<Process>,
    random: Rng,
    /// The number of steps so far, which makes names and values unique.
    count: usize,
    /// The name of the consumer in the files.
    partner: String,
    /// The keys of that consumer.
    declared_keys: Vec<String>,
    /// The consumer of each key that was not withdrawn.
    keys: BTreeMap<String, String>,
    withdrawn_keys: BTreeSet<String>,
    suspended: BTreeSet<String>,
    /// The group of each customer that exists.
    plans: BTreeMap<String, String>,
    documents: BTreeMap<String, usize>,
    export: Option<String>,
    backup: Option<String>,
}

impl Shop {
    fn files(&self) -> Value {
        let keys = self.declared_keys.iter();
        let credentials: Vec<_> = keys.map(|key| json!({"key": key})).collect();
        let mock = json!({"name": "mock", "config": {"body": self.count.to_string()}});
        json!({
            "collections": [{"name": "orders"}],
            "documents": [{"collection": "orders", "id": "count", "data": 0}],
            "consumers": [{"name": self.partner, "credentials": credentials}],
            "routes": [{"name": "api", "paths": ["/"], "plugins": [{"name": "key-auth"}, mock]}],
        })
    }

    fn any_node(&mut self) -> &Process {
        &self.nodes[self.random.usize(..self.nodes.len())]
    }

    async fn write(&mut self, method: &str, path: &str, body: Option<Value>) -> Reply {
        let response = call_with_retry(self.any_node(), method, path, body).await;
        assert!(response.status < 300, "{path}: {}", response.text());
        response
    }

    async fn deploy(&mut self) {
        let files = self.files();
        self.write("POST", "apply?prune=true", Some(files)).await;
    }

    /// Moves the first customer to another plan.
    async fn buy_plan(&mut self) {
        let Some((name, plan)) = self.plans.iter_mut().next() else {
            return;
        };
        *plan = format!("plan-{}", self.count);
        let path = format!("consumer/default/{name}");
        let body = json!({"groups": [plan]});
        let response = call_with_retry(&self.nodes[0], "PATCH", &path, Some(body)).await;
        assert!(response.status < 300, "{}", response.text());
    }

    /// An owner applies the customers of an export, and then files without them.
    async fn apply_customers_as_owner(&self, export: &str) {
        let mut export: Value = serde_json::from_str(export).unwrap();
        let mut customers = export["consumers"].take();
        let Some(list) = customers.as_array_mut() else {
            return;
        };
        list.retain(|consumer| !consumer["name"].as_str().unwrap().starts_with(PARTNER));
        let namespaces = json!([{"name": "git"}]);
        for files in [
            json!({"namespaces": namespaces, "consumers": customers}),
            json!({"namespaces": namespaces}),
        ] {
            let response =
                call_with_retry(&self.nodes[0], "POST", "apply?owner=git", Some(files)).await;
            assert!(response.status < 300, "{}", response.text());
        }
    }

    /// Returns a valid key with its consumer.
    fn any_key(&mut self) -> Option<(String, String)> {
        let (key, consumer) = self.random.choice(&self.keys)?;
        Some((key.clone(), consumer.clone()))
    }

    fn new_key(&mut self, consumer: &str) -> String {
        let key = format!("key-{}-of-{consumer}-0123456789", self.count);
        self.keys.insert(key.clone(), consumer.to_owned());
        key
    }

    fn withdraw(&mut self, key: String) {
        self.keys.remove(&key);
        self.withdrawn_keys.insert(key);
    }

    async fn run(&mut self, step: Step) {
        self.count += 1;
        let count = self.count;
        match step {
            Step::SignUp => {
                let name = format!("customer-{count}");
                self.buy_plan().await;
                self.plans.insert(name.clone(), "free".to_owned());
                let body =
                    json!({"credentials": [{"key": self.new_key(&name)}], "groups": ["free"]});
                self.write("PUT", &format!("consumer/default/{name}"), Some(body))
                    .await;
            }
            Step::Revoke => {
                if let Some((key, name)) = self.any_key() {
                    let id = Credential::Key(key.clone()).id().text;
                    let path = format!("consumer/default/{name}/credential/{id}");
                    self.write("DELETE", &path, None).await;
                    self.withdraw(key);
                }
            }
            Step::Suspend => {
                if let Some((_, name)) = self.any_key() {
                    let path = format!("consumer/default/{name}");
                    self.write("PATCH", &path, Some(json!({"disabled": true})))
                        .await;
                    self.suspended.insert(name);
                }
            }
            Step::DeleteCustomer => {
                if let Some((key, name)) = self
                    .any_key()
                    .filter(|(_, name)| !name.starts_with(PARTNER))
                {
                    self.write("DELETE", &format!("consumer/default/{name}"), None)
                        .await;
                    self.plans.remove(&name);
                    self.withdraw(key);
                }
            }
            Step::WriteDocuments => {
                for id in ["count".to_owned(), format!("order-{count}")] {
                    let path = format!("document/default/orders/{id}");
                    self.write("PUT", &path, Some(json!({"data": count}))).await;
                    self.documents.insert(path, count);
                }
            }
            Step::Deploy => self.deploy().await,
            Step::DeployNewKey => {
                let key = self.new_key(&self.partner.clone());
                self.declared_keys.push(key);
                if self.declared_keys.len() > 2 {
                    let oldest = self.declared_keys.remove(0);
                    self.withdraw(oldest);
                }
                self.deploy().await;
            }
            Step::Rename => {
                let name = format!("{PARTNER}-{count}");
                for holder in self.keys.values_mut() {
                    if *holder == self.partner {
                        holder.clone_from(&name);
                    }
                }
                if self.suspended.contains(&self.partner)
                    && self.keys.values().any(|it| *it == name)
                {
                    self.suspended.insert(name.clone());
                }
                self.partner = name;
                self.deploy().await;
            }
            Step::MoveToNewGateway => {
                if let [old] = &mut self.nodes[..] {
                    let backup = back_up(old).await;
                    *old = start_with_storage();
                    restore(old, &backup);
                }
            }
            Step::RollOut => {
                let body = json!({"changes": self.files(), "steps": ["50%"], "sticky": "none"});
                let started = self
                    .write("POST", "rollout/apply?prune=true", Some(body))
                    .await;
                let id = started.json()["rollouts"][0]["id"].as_u64().unwrap();
                let action = if self.random.bool() {
                    "promote"
                } else {
                    "abort"
                };
                self.write("POST", &format!("rollout/{id}/{action}"), None)
                    .await;
            }
            Step::RollBack => {
                let response = self.write("GET", "namespace?consistent=true", None).await;
                let newest: u64 = response
                    .header("x-dgate-revision")
                    .unwrap()
                    .parse()
                    .unwrap();
                let body = json!({"to": self.random.u64(1..=newest)});
                self.write("POST", "rollback", Some(body)).await;
            }
            Step::Export => {
                let dir = client(self.any_node());
                self.export = Some(assert_succeeds(&dir, &["export", "-o", "json"]));
            }
            Step::ApplyExport => {
                if let Some(export) = self.export.clone() {
                    let dir = client(self.any_node()).file("export.yaml", &export);
                    assert_succeeds(&dir, &["apply", "-f", "export.yaml"]);
                    self.apply_customers_as_owner(&export).await;
                }
            }
            Step::Restart => {
                let index = self.random.usize(..self.nodes.len());
                let node = self.nodes.remove(index).kill().serve(&[]);
                wait_until_ready(&node).await;
                self.nodes.push(node);
            }
            Step::BackUp => {
                let backup = back_up(self.any_node()).await;
                self.backup = Some(backup);
            }
            Step::Restore => {
                if let Some(backup) = self.backup.clone() {
                    let dir = cli_with_passphrase(self.any_node()).file("backup", &backup);
                    let output = dir.run(&["restore", "backup"]);
                    if output.code != Some(0) {
                        assert!(output.stderr.contains("--keep-newer"), "{output:?}");
                        assert_succeeds(&dir, &["restore", "backup", "--keep-newer"]);
                    }
                }
            }
        }
    }

    async fn assert_nothing_is_lost_or_revived(&self, context: &str) {
        let valid = self.keys.iter().map(|(key, consumer)| {
            let is_suspended = self.suspended.contains(consumer);
            (key, if is_suspended { 403 } else { 200 })
        });
        let withdrawn = self.withdrawn_keys.iter().map(|key| (key, 401));
        let statuses: Vec<_> = valid.chain(withdrawn).collect();
        for node in &self.nodes {
            catch_up(node).await;
            for (key, status) in &statuses {
                let response =
                    call(node.addr(), "GET", "/", &[("apikey", key.as_str())], None).await;
                assert_eq!(response.status, *status, "{key} after {context}");
            }
            let page = node.call_api("GET", "consumer", None).await.json();
            let mut plans = BTreeMap::new();
            for consumer in page["items"].as_array().unwrap() {
                let name = consumer["name"].as_str().unwrap();
                if !name.starts_with(PARTNER) {
                    let plan = consumer["groups"][0].as_str().unwrap();
                    plans.insert(name.to_owned(), plan.to_owned());
                }
            }
            assert_eq!(plans, self.plans, "after {context}");
            for (path, data) in &self.documents {
                let document = node.call_api("GET", path, None).await.json();
                assert_eq!(document["data"], *data, "{path} after {context}");
            }
        }
    }
}

fn start_with_storage() -> Process {
    Process::start(json!({"storage": {"path": "data"}}))
}

async fn run_random_steps(nodes: Vec<Process>, seed: u64) {
    let mut shop = Shop {
        nodes,
        random: Rng::with_seed(seed),
        count: 0,
        partner: PARTNER.to_owned(),
        declared_keys: Vec::new(),
        keys: BTreeMap::new(),
        withdrawn_keys: BTreeSet::new(),
        suspended: BTreeSet::new(),
        plans: BTreeMap::new(),
        documents: BTreeMap::new(),
        export: None,
        backup: None,
    };
    let mut steps = vec![Step::DeployNewKey];
    for _ in 0..ROUNDS {
        let mut round = STEPS;
        shop.random.shuffle(&mut round);
        steps.extend(round);
    }
    for (index, step) in steps.iter().enumerate() {
        shop.run(*step).await;
        let context = format!("{:?} with seed {seed}", &steps[..=index]);
        shop.assert_nothing_is_lost_or_revived(&context).await;
    }
}

#[tokio::test]
async fn deployments_never_touch_customers_on_one_node() {
    for seed in 1..=2 {
        run_random_steps(vec![start_with_storage()], seed).await;
    }
}

#[tokio::test]
async fn deployments_never_touch_customers_on_three_nodes() {
    let nodes: [Process; 3] = start_voters().await;
    run_random_steps(nodes.into(), 4).await;
}
