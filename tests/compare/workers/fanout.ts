// Calls three services concurrently, validates their responses with zod, and merges them.

import * as z from "zod/mini";

const Status = z.object({ message: z.string(), version: z.int(), tags: z.array(z.string()) });
const SERVICES = ["users", "orders", "stock"];

export default {
  async fetch(_request: Request, env: { UPSTREAM: string }): Promise<Response> {
    const fetchStatus = async (service: string) => {
      const response = await fetch(`${env.UPSTREAM}/${service}/status`);
      const { version, tags } = Status.parse(await response.json());
      return [service, { version, tags }];
    };
    return Response.json(Object.fromEntries(await Promise.all(SERVICES.map(fetchStatus))));
  },
};
