//! `dgate-controller fill-secret`: stores generated keys in an empty Secret. A Job of the Helm
//! chart runs it, because `helm template` would generate different keys on every run.

use super::client::{api_resource, connect, request, with_retries};
use super::objects::ObjectKind;
use kube::Api;
use kube::api::{DynamicObject, Patch, PatchParams};
use serde_json::json;

#[derive(clap::Args)]
pub(crate) struct FillSecret {
    /// Name of a Secret in the pod's namespace
    name: String,
    /// The Secret's keys, each with the file that contains its value
    #[arg(required = true, value_name = "ENTRY=FILE")]
    entries: Vec<String>,
}

impl FillSecret {
    pub(crate) async fn run(self) -> Result<(), String> {
        let mut data = json!({});
        for entry in &self.entries {
            let (name, file) = entry
                .split_once('=')
                .ok_or_else(|| format!("`{entry}`: write ENTRY=FILE"))?;
            let bytes = std::fs::read(file).map_err(|error| format!("{file}: {error}"))?;
            data[name] = json!(data_encoding::BASE64.encode(&bytes));
        }
        let resource = api_resource(ObjectKind::Secret, "v1");
        let client = with_retries(connect(None).await?);
        let api: Api<DynamicObject> = Api::default_namespaced_with(client, &resource);
        let failed = |error| format!("cannot fill the Secret `{}`: {error}", self.name);
        let secret = request(api.get(&self.name)).await.map_err(failed)?;
        if secret.data["data"]
            .as_object()
            .is_some_and(|entries| !entries.is_empty())
        {
            return Ok(());
        }
        // Marking the Secret immutable stops a second Job from overwriting it, and other tools from
        // emptying it.
        let patch = Patch::Merge(json!({"data": data, "immutable": true}));
        request(api.patch(&self.name, &PatchParams::default(), &patch))
            .await
            .map_err(failed)?;
        Ok(())
    }
}
