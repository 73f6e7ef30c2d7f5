// Rejects requests without an acceptable client certificate, using ingress-nginx's status codes.
// The gateway has already verified the certificate during the TLS handshake.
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
