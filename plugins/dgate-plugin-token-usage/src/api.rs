//! What the path of a request says about its cost and its model.

use percent_encoding::percent_decode_str;

/// A longer segment is not the name of a model.
const MAX_MODEL_BYTES: usize = 200;

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Api {
    /// Its calls cost tokens, and its streams tell their usage only on request.
    Completions,
    /// Any other API whose calls cost tokens.
    Billed,
    /// Its calls cost nothing, although they may have a model and a prompt. They are never estimated.
    Free,
    /// The bodies have to tell.
    Unknown,
}

impl Api {
    /// Providers differ in the start of their paths.
    pub(crate) fn from_path(path: &str) -> Self {
        // Servers decode the path, and some ignore its case.
        let path = percent_decode_str(path)
            .decode_utf8_lossy()
            .to_ascii_lowercase();
        // Gemini has its action after a colon.
        let action = path.trim_end_matches('/').rsplit(['/', ':']).next();
        match action.unwrap_or_default() {
            "completions" => Self::Completions,
            "responses" | "embeddings" | "transcriptions" | "translations" | "edits"
            | "variations" => Self::Billed,
            "count_tokens" | "count-tokens" | "counttokens" | "input_tokens" | "tokenize"
            | "detokenize" => Self::Free,
            "moderations" | "files" | "assistants" | "threads" | "conversations" | "cancel" => {
                Self::Free
            }
            // Ollama manages its models with these.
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

/// Whether the path is one of Anthropic or Bedrock, which cache only the prompts that ask for it.
pub(crate) fn caches_only_on_request(path: &str) -> bool {
    path.ends_with("/messages") || path.contains("/model/")
}
