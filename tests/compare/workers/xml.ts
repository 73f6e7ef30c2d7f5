// Converts an RSS feed to JSON with fast-xml-parser.

import { XMLParser } from "fast-xml-parser";

interface Item {
  title: string;
  link: string;
  enclosure: { length: string };
}

const parser = new XMLParser({ ignoreAttributes: false, attributeNamePrefix: "" });

export default {
  async fetch(request: Request): Promise<Response> {
    const items: Item[] = parser.parse(await request.text()).rss.channel.item;
    return Response.json(items.map(({ title, link, enclosure }) => ({ title, link, bytes: Number(enclosure.length) })));
  },
};
