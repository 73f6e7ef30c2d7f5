// Follows the manual's pages on language models and MCP servers, and calls the gateways with the real SDKs.

import type { Suite } from "../suite.ts";
import { checkMcpPage } from "./mcp.ts";
import { checkTutorial } from "./tutorial.ts";

export const models: Suite = {
  name: "models",
  async run(workspace) {
    const applications = ["client", "mcp-client", "mcp-server"];
    await workspace.checkTypes(...applications.map((name) => `applications/${name}.ts`));
    return [...(await checkTutorial(workspace)), ...(await checkMcpPage(workspace))];
  },
};
