// The benchmark functions for nginx with njs.

function json(r, value) {
  r.headersOut["Content-Type"] = "application/json";
  r.return(200, JSON.stringify(value));
}

function hello(r) {
  json(r, { message: "hello" });
}

function request() {
  return "1";
}

function response(r) {
  r.headersOut["X-Res"] = "1";
}

function compute(r) {
  const list = JSON.parse(r.requestText)
    .items.map((x) => ({ id: x.id, w: x.v * 2 }))
    .sort((a, b) => a.w - b.w);
  json(r, { count: list.length, items: list });
}

async function fetch(r) {
  const upstreamResponse = await r.subrequest("/hello");
  json(r, Object.assign(JSON.parse(upstreamResponse.responseText), { merged: true }));
}

export default { hello, request, response, compute, fetch };
