//! Translates header values with nginx variables into strings with DGate placeholders.

use super::action::Action;
use super::auth_variables::with_unset_variables;
use super::forwarded;
use super::symbolic_request::SymbolicRequest;
use super::syntax::Directive;
use super::template::{Template, TemplatePiece};
use super::upstreams::Target;
use serde_json::{Value, json};

/// Renders the value of a header directive, enabling `placeholders` in `config` if needed.
pub(super) fn render(
    request: &SymbolicRequest<'_>,
    set: &Directive,
    action: &mut Action,
    config: &mut Value,
) -> Option<String> {
    let template = request.expand(set, set.arg(1)).ok()?;
    let template = forwarded::ignoring_forwarded_headers(request, &template);
    let template = Template::from_iter(template.pieces().iter().map(without_decoding));
    let text = action.render(&template, &request.selection.paths)?;
    if template.constant().is_none() {
        config["placeholders"] = json!(true);
    }
    Some(text.replace(['\r', '\n'], " "))
}

/// Selects raw query placeholders, because nginx does not decode `$arg_name`.
fn without_decoding(piece: &TemplatePiece) -> TemplatePiece {
    match piece {
        TemplatePiece::Placeholder(name) => {
            TemplatePiece::Placeholder(name.replacen("request.query.", "request.raw_query.", 1))
        }
        _ => piece.clone(),
    }
}

/// Returns a copy of the request with the variables that nginx defines only while proxying.
pub(super) fn for_upstream<'a>(
    request: &SymbolicRequest<'a>,
    target: &Target<'_>,
) -> SymbolicRequest<'a> {
    let mut proxied_request = with_unset_variables(request);
    let default_port = if target.has_tls { "443" } else { "80" };
    let address = target.address.as_str();
    let address = if address.starts_with("unix:") {
        "localhost"
    } else {
        address
    };
    let port = address.rsplit_once(':').map(|(_, port)| port);
    let port = port
        .filter(|port| !port.ends_with(']'))
        .unwrap_or(default_port);
    let host = address
        .strip_suffix(&format!(":{default_port}"))
        .unwrap_or(address);
    proxied_request
        .variables
        .insert("proxy_host".to_owned(), Some(host.into()));
    proxied_request
        .variables
        .insert("proxy_port".to_owned(), Some(port.into()));
    proxied_request
}
