// Clones the JSON document of a request `count` times, and responds with the last clone.

export default {
  async fetch(request: Request): Promise<Response> {
    const count = Number(new URL(request.url).searchParams.get("count"));
    let document = await request.json();
    for (let n = 0; n < count; n++) document = structuredClone(document);
    return Response.json(document);
  },
};
