//! Tells the operator how each call was counted: in the access record, in a metric, and with one warning for each route.

use crate::LOG_TARGET;
use dgate_core::Exchange;

/// How the tokens of a call were counted.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Accuracy {
    /// The provider has stated them.
    Exact,
    /// At least a part is derived from the size of the texts.
    Estimated,
    /// The plugin cannot see them, as on a WebSocket.
    Uncounted,
}

impl Accuracy {
    fn label(self) -> &'static str {
        match self {
            Self::Exact => "exact",
            Self::Estimated => "estimated",
            Self::Uncounted => "uncounted",
        }
    }
}

/// Counts a call. `reason` says why it is not exact, if that is so.
pub(crate) fn note_call(ctx: &Exchange, accuracy: Accuracy, reason: &str) {
    if accuracy == Accuracy::Uncounted {
        ctx.mark_tokens_uncounted();
    }
    let Some(route) = ctx.route() else {
        return;
    };
    let is_first = route.metrics.add_model_call(accuracy.label());
    let message = match accuracy {
        Accuracy::Estimated if is_first => {
            "the tokens of a call are estimated: the access log marks such calls with `tokens.estimated`"
        }
        Accuracy::Uncounted if is_first => {
            "the tokens of a call are not counted, so no budget is charged: if such calls cost money, keep them off this route"
        }
        _ => return,
    };
    tracing::warn!(
        target: LOG_TARGET,
        namespace = &*route.namespace,
        route = &*route.name,
        exchange.id = ctx.id(),
        reason,
        "{message}"
    );
}

/// Counts an open WebSocket once, however many instances of the plugin it has passed.
pub(crate) fn note_websocket(ctx: &Exchange) {
    #[derive(Clone)]
    struct Noted;
    let is_new = ctx.vars().insert(Noted).is_none();
    if is_new {
        note_call(
            ctx,
            Accuracy::Uncounted,
            "`token-usage` does not read the messages of a WebSocket",
        );
    }
}
