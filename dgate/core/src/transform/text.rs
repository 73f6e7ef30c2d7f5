//! A configured header or query parameter value, which is either a literal or a template.

use super::ParsedOperations;
use crate::exchange::Exchange;
use crate::placeholder::Template;

/// A configured value that is either a literal or a template.
#[derive(Clone, Debug)]
pub enum Text<L> {
    /// A fixed value, already encoded for its output context.
    Literal(L),
    /// A value that is rendered for each request.
    Template(Template),
}

impl<N, L> ParsedOperations<N, Text<L>> {
    /// Captures the request values that the placeholders need. See [`Template::keep`].
    pub fn keep<B>(&self, ctx: &Exchange, req: &http::Request<B>) {
        for text in self.values() {
            if let Text::Template(template) = text {
                template.keep(ctx, req);
            }
        }
    }
}
