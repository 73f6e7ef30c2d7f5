// Verifies a GitHub webhook's signature with Octokit, and summarizes its commits.

import { verify } from "@octokit/webhooks-methods";
import { SECRET } from "./issuer.ts";

interface Push {
  ref: string;
  commits: { modified: string[] }[];
}

export default {
  async fetch(request: Request): Promise<Response> {
    const body = await request.text();
    const signature = request.headers.get("X-Hub-Signature-256");
    if (!signature || !(await verify(SECRET, body, signature))) return new Response("wrong signature", { status: 401 });
    const { ref, commits }: Push = JSON.parse(body);
    const files = new Set(commits.flatMap(({ modified }) => modified));
    return Response.json({ branch: ref.replace("refs/heads/", ""), commits: commits.length, files: files.size });
  },
};
