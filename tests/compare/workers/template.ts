// Renders a table of rooms with Mustache.

import Mustache from "mustache";

const PAGE = "<!doctype html><h1>{{hotel}}</h1><table>{{#rooms}}{{> row}}{{/rooms}}</table>";
const PARTS = { row: "<tr><td>{{number}}<td>{{about}}<td>{{#isFree}}free{{/isFree}}{{^isFree}}taken{{/isFree}}" };

export default {
  async fetch(request: Request): Promise<Response> {
    const html = Mustache.render(PAGE, await request.json(), PARTS);
    return new Response(html, { headers: { "Content-Type": "text/html; charset=utf-8" } });
  },
};
