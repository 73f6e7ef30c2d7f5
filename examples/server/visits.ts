// Counts visits in a document of the gateway's storage, so the count survives a restart.
import { collection } from "dgate/state";

export const position = "last";

export async function requestHandler(): Promise<Response> {
  const visits = await collection("visits").increment("all");
  return Response.json({ visits });
}
