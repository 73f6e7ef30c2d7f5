// The Cloudflare DNS provider (API v4). Each TXT value is a separate record.
import { apiUrl, failure, parseJson, sendJson, tryParseJson } from "./api";
import { dnsHook, isValue, quoted, TTL, type TxtRecord } from "./hook";

const ADVICE = "CF_DNS_API_TOKEN must be an API token with the permissions Zone:Read and DNS:Edit";
/** The error code (with status 400) for a malformed token, such as a global API key used as a token. */
const INVALID_HEADERS = 6003;

interface Envelope<Result> {
  success: boolean;
  errors?: { code: number; message: string }[];
  result: Result;
  result_info?: { total_pages: number };
}

function credentials(token = process.env.CF_DNS_API_TOKEN): Record<string, string> {
  if (token !== undefined) return { authorization: `Bearer ${token}` };
  return { "x-auth-email": process.env.CF_API_EMAIL ?? "", "x-auth-key": process.env.CF_API_KEY ?? "" };
}

async function call<Result>(method: string, path: string, body?: object, token?: string): Promise<Envelope<Result>> {
  const url = apiUrl("CLOUDFLARE_BASE_URL", "https://api.cloudflare.com/client/v4", path);
  const reply = await sendJson(method, url, credentials(token), body);
  const envelope = reply.ok ? parseJson<Envelope<Result>>(reply) : tryParseJson<Envelope<Result>>(reply);
  // A DELETE response may omit `success`.
  if (reply.ok && envelope !== undefined && envelope.success !== false) return envelope;
  const errors = envelope?.errors ?? [];
  const error = failure(reply, errors.map(({ code, message }) => `${code} ${message}`).join("; "), ADVICE);
  if (errors.some(({ code }) => code === INVALID_HEADERS)) error.message += `: ${ADVICE}`;
  throw error;
}

async function findRecordIds({ zoneId, name, value }: TxtRecord): Promise<string[]> {
  const ids = [];
  for (let page = 1; ; page++) {
    const query = new URLSearchParams({ type: "TXT", "name.exact": name, per_page: "100", page: String(page) });
    const found = await call<{ id: string; content: string }[]>("GET", `/zones/${zoneId}/dns_records?${query}`);
    const matchingRecords = found.result.filter(({ content }) => isValue(content, value));
    ids.push(...matchingRecords.map(({ id }) => id));
    if (page >= (found.result_info?.total_pages ?? 1)) return ids;
  }
}

export default dnsHook({
  async findZone(name) {
    const path = `/zones?${new URLSearchParams({ name })}`;
    const found = await call<{ id: string; status: string }[]>("GET", path, undefined, process.env.CF_ZONE_API_TOKEN);
    // A user with several accounts may also see a copy of the zone that is pending or has moved.
    const active = found.result.find(({ status }) => status === "active");
    return (active ?? found.result[0])?.id;
  },

  async add(record) {
    const ids = await findRecordIds(record);
    if (ids.length > 0) return;
    const body = { type: "TXT", name: record.name, content: quoted(record.value), ttl: TTL };
    await call("POST", `/zones/${record.zoneId}/dns_records`, body);
  },

  async remove(record) {
    for (const id of await findRecordIds(record)) {
      await call("DELETE", `/zones/${record.zoneId}/dns_records/${id}`);
    }
  },
});
