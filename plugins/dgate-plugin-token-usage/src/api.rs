//! Infers from a request path whether an LLM API call is billed, and which model it uses.

use percent_encoding::percent_decode_str;

/// Maximum length of a model name in a path.
const MAX_MODEL_BYTES: usize = 200;

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Api {
    /// A billed API whose streams only report usage on request.
    Completions,
    /// Any other API whose calls cost tokens.
    Billed,
    /// An unbilled API. Usage is never estimated, even if the request contains a model and a
    /// prompt.
    Free,
    /// An unrecognized path, which must be classified from the bodies.
    Unknown,
}

impl Api {
    /// Classifies a path by its last segment, because prefixes differ between providers.
    ///
    /// `exchange::is_free_of_tokens` recognizes the calls that are always free. The ones listed here
    /// run a model at some providers, such as Mistral's `conversations`, so budgets still block them.
    pub(crate) fn from_path(path: &str) -> Self {
        // Servers decode the path, and some ignore its case.
        let path = percent_decode_str(path)
            .decode_utf8_lossy()
            .to_ascii_lowercase();
        // Gemini separates the action with a colon.
        let action = path.trim_end_matches('/').rsplit(['/', ':']).next();
        match action.unwrap_or_default() {
            "completions" => Self::Completions,
            "responses" | "embeddings" | "transcriptions" | "translations" | "edits"
            | "variations" | "interactions" => Self::Billed,
            "assistants" | "threads" | "conversations" => Self::Free,
            // Ollama's model management endpoints.
            "show" | "pull" | "push" | "copy" | "create" => Self::Free,
            "messages" if path.contains("/threads/") => Self::Free,
            _ => Self::Unknown,
        }
    }
}

/// The model in Gemini's `…/models/NAME:action` or in Bedrock's `…/model/NAME/action`.
pub(crate) fn model_in_path(path: &str) -> Option<String> {
    let path = percent_decode_str(path).decode_utf8_lossy();
    let (name, _) = match path.split_once("/models/") {
        Some((_, rest)) => rest.rsplit_once(':')?,
        None => {
            let (_, rest) = path.split_once("/model/")?;
            rest.rsplit_once("/converse")
                .or_else(|| rest.rsplit_once("/invoke"))?
        }
    };
    (name.len() <= MAX_MODEL_BYTES).then(|| name.to_owned())
}

/// Whether the path belongs to Anthropic or Bedrock, where prompt caching is opt-in.
pub(crate) fn caches_only_on_request(path: &str) -> bool {
    path.ends_with("/messages") || path.contains("/model/")
}
