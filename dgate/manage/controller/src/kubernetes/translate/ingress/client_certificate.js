// Refuses requests without an accepted client certificate, with the statuses of ingress-nginx. The gateway has verified the
// certificate in the handshake.
export function requestModifier(ctx) {
  const { REQUIRED, SUBJECT, ERROR_PAGE } = ctx.env;
  const certificate = ctx.client.tls?.cert;
  if (REQUIRED && !certificate) {
    if (ERROR_PAGE) return new Response(null, { status: 302, headers: { location: ERROR_PAGE } });
    return new Response("a client certificate is required\n", { status: 400 });
  }
  if (SUBJECT && !new RegExp(SUBJECT).test(certificate?.subject ?? "")) {
    return new Response("the client certificate is not allowed\n", { status: 403 });
  }
}
