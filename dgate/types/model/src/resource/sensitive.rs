//! Access to write-only resource fields, such as secret data and private keys, which the Admin API
//! never returns.

use super::{Domain, Secret, Service, Spec};
use serde_json::Value as Json;

/// The JSON pointer and the value of a sensitive field.
pub(crate) type Sensitive = (&'static str, Json);

impl Spec {
    /// The sensitive field, if it is set.
    pub fn sensitive(&self) -> Option<Sensitive> {
        let text = |text: &Option<String>| text.clone().map(Json::String);
        match self {
            Self::Secret(Secret { data, .. }) => Some(("/data", text(data)?)),
            Self::Domain(Domain { key, .. }) => Some(("/key", text(key)?)),
            Self::Service(service) => {
                Some(("/tls/client_key", text(&service.tls.as_ref()?.client_key)?))
            }
            Self::Consumer(consumer) => Some(("/credentials", consumer.credentials_json(false)?)),
            _ => None,
        }
    }

    /// Serializes the declared fields and the sensitive field, for backups.
    pub fn to_json_with_sensitive(&self) -> Json {
        self.to_json_with(match self {
            Self::Consumer(consumer) => {
                let credentials = consumer.credentials_json(true);
                credentials.map(|credentials| ("/credentials", credentials))
            }
            _ => self.sensitive(),
        })
    }

    /// Serializes all stored fields, for replication to other cluster nodes.
    pub fn to_replicated_json(&self) -> Json {
        self.to_json_with(self.sensitive())
    }

    fn to_json_with(&self, sensitive: Option<Sensitive>) -> Json {
        let mut json = self.to_json_with_files();
        if let Some((pointer, value)) = sensitive
            && let Some((parent, last)) = pointer.rsplit_once('/')
            && let Some(Json::Object(fields)) = json.pointer_mut(parent)
        {
            fields.insert(last.to_owned(), value);
        }
        json
    }

    /// Copies the stored sensitive field or asset contents if the new version omits them, because
    /// clients cannot read these values to send them back.
    pub fn retain_omitted_sensitive(&mut self, stored: &Self) {
        match (self, stored) {
            (Self::Secret(new), Self::Secret(old)) if new.data.is_none() => {
                new.data.clone_from(&old.data);
            }
            (Self::Domain(new), Self::Domain(old)) if new.cert.is_some() && new.key.is_none() => {
                new.key.clone_from(&old.key);
            }
            (Self::Consumer(new), Self::Consumer(old)) if new.credentials.is_none() => {
                new.keep_credentials(old);
            }
            (Self::Service(new), Self::Service(old)) => keep_client_key(new, old),
            (new @ Self::Module(_), old) => new.keep_contents(old),
            _ => {}
        }
    }

    /// Removes a consumer's `credentials` or a secret's `data`, so that the stored value is kept.
    pub fn omit_credentials(&mut self) {
        match self {
            Self::Consumer(consumer) => consumer.credentials = None,
            Self::Secret(secret) => secret.data = None,
            _ => {}
        }
    }

    /// Copies a consumer's `credentials` or a secret's `data` from another version.
    pub fn copy_credentials(&mut self, from: &Self) {
        match (self, from) {
            (Self::Consumer(to), Self::Consumer(from)) => {
                to.keep_credentials(from);
            }
            (Self::Secret(to), Self::Secret(from)) => to.data.clone_from(&from.data),
            _ => {}
        }
    }

    /// The pointer and error message for a required sensitive field that is neither set nor stored.
    pub fn missing_sensitive_field(&self) -> Option<(&'static str, &'static str)> {
        match self {
            Self::Secret(secret) if secret.data.is_none() => Some((
                "/data",
                "data is missing, and there is no stored value to keep",
            )),
            _ => None,
        }
    }
}

fn keep_client_key(new: &mut Service, old: &Service) {
    if let Some(new) = &mut new.tls
        && let Some(old) = &old.tls
        && new.client_cert.is_some()
        && new.client_key.is_none()
    {
        new.client_key.clone_from(&old.client_key);
    }
}
