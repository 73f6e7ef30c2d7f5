// The DigitalOcean DNS provider (API v2). Each TXT value is a separate record.
import { apiUrl, failure, parseJson, type Reply, sendJson, tryParseJson } from "./api";
import { dnsHook, isValue, TTL, type TxtRecord } from "./hook";

const ADVICE = "DO_AUTH_TOKEN must be a token that may read, create and delete in the scope `domain`";

interface Page {
  domain_records: { id: number; data: string }[];
  links?: { pages?: { next?: string } };
}

function request(method: string, path: string, body?: object): Promise<Reply> {
  const url = apiUrl("DO_API_URL", "https://api.digitalocean.com", `/v2/domains/${path}`);
  return sendJson(method, url, { authorization: `Bearer ${process.env.DO_AUTH_TOKEN}` }, body);
}

function ensureSuccess(reply: Reply): Reply {
  if (reply.ok) return reply;
  throw failure(reply, tryParseJson<{ message?: string }>(reply)?.message, ADVICE);
}

async function findRecordIds({ zoneId, name, value }: TxtRecord): Promise<number[]> {
  const ids = [];
  for (let page = 1; ; page++) {
    // This filter takes the full name, although records have relative ones.
    const query = new URLSearchParams({ type: "TXT", name, per_page: "200", page: String(page) });
    const reply = await request("GET", `${zoneId}/records?${query}`);
    const found = parseJson<Page>(ensureSuccess(reply));
    const matchingRecords = found.domain_records.filter(({ data }) => isValue(data, value));
    ids.push(...matchingRecords.map(({ id }) => id));
    if (!found.links?.pages?.next) return ids;
  }
}

export default dnsHook({
  async findZone(name) {
    const reply = await request("GET", name);
    // The API may reject a name with an underscore as invalid.
    if ([400, 404, 422].includes(reply.status)) return undefined;
    ensureSuccess(reply);
    return name;
  },

  async add(record) {
    const ids = await findRecordIds(record);
    if (ids.length > 0) return;
    const body = { type: "TXT", name: record.relativeName, data: record.value, ttl: TTL };
    ensureSuccess(await request("POST", `${record.zoneId}/records`, body));
  },

  async remove(record) {
    for (const id of await findRecordIds(record)) {
      ensureSuccess(await request("DELETE", `${record.zoneId}/records/${id}`));
    }
  },
});
