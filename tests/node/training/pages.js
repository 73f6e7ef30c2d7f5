// Renders a page with LiquidJS, inside a layout of Eta.

import { Eta } from "eta/core";
import { Liquid } from "liquidjs";

const LIST = `{% assign sorted = items | sort: "v" | reverse %}{% for item in sorted limit: 8 %}
  <li class="{% cycle 'odd', 'even' %}">{{ item.id | replace: "-", " " | capitalize | escape }}
  {% if item.v > 95 %}{{ item.v | times: 1.19 | round: 2 }}{% else %}<em>{{ item.v | minus: 1 }}</em>{% endif %}
{% endfor %}`;

const liquid = new Liquid();
const eta = new Eta();
eta.loadTemplate("@layout", "<title><%= it.title %></title><ul><%~ it.list %></ul>");

export default {
  async fetch() {
    const items = Array.from({ length: 20 }, (_, n) => ({ id: `item-${n}`, v: (n * 37) % 101 }));
    const list = await liquid.parseAndRender(LIST, { items });
    const page = eta.render("@layout", { title: "Items <new & used>", list });
    return new Response(page, { headers: { "content-type": "text/html" } });
  },
};
