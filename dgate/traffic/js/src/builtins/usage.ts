// `dgate/usage`: a consumer's usage of calendar quotas. `usage.rs` checks the module's permissions.

import { natives } from "dgate:idl";

const native = natives<{
  quotas(source: string, name: string, metadata: string, groups: string): Promise<{ limit: number | null }[]>;
}>("dgate/usage");

interface Holder {
  source?: unknown;
  name?: unknown;
  metadata?: unknown;
  groups?: unknown;
}

export async function quotas(consumer: Holder): Promise<unknown> {
  if (typeof consumer?.source !== "string" || typeof consumer.name !== "string") {
    throw new TypeError('quotas: pass a consumer such as { source: "declared", name: "ann" }');
  }
  const metadata = JSON.stringify(consumer.metadata ?? null);
  const all = await native.quotas(consumer.source, consumer.name, metadata, JSON.stringify(consumer.groups ?? []));
  return all.map((quota) => ({ ...quota, limit: quota.limit ?? Infinity }));
}
