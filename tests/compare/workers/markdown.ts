// Converts the Markdown of a request to HTML with marked.

import { marked } from "marked";

export default {
  async fetch(request: Request): Promise<Response> {
    const html = marked.parse(await request.text(), { async: false });
    return new Response(html, { headers: { "Content-Type": "text/html; charset=utf-8" } });
  },
};
