// Detects bots with isbot, and identifies the browser and device with ua-parser-js.

import { isbot } from "isbot";
import { UAParser } from "ua-parser-js";

export default {
  fetch(request: Request): Response {
    const agent = request.headers.get("User-Agent") ?? "";
    if (isbot(agent)) return new Response("no bots, please", { status: 403 });
    const { browser, os, device } = new UAParser(agent).getResult();
    return Response.json({ browser: browser.name, system: os.name, device: device.type ?? "desktop" });
  },
};
