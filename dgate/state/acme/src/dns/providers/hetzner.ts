// The Hetzner DNS provider (Cloud API). A name's TXT values form one record set, which asynchronous actions modify.
import { apiUrl, failure, parseJson, type Reply, sendJson, sleep, TransientError, tryParseJson } from "./api";
import { dnsHook, isValue, quoted, TTL, type TxtRecord } from "./hook";

const AUTH_HINT =
  "HETZNER_API_TOKEN must be a token of the Hetzner Console with write access; keys of the old DNS Console do not work";
/** Error codes indicating that another action is modifying the zone. */
const ZONE_BUSY_CODES = ["conflict", "locked"];
const MAX_POLLS = 60;

interface ApiError {
  code: string;
  message: string;
}

interface Action {
  id: number;
  status: "running" | "success" | "error";
  error: ApiError | null;
}

function request(method: string, path: string, body?: object): Promise<Reply> {
  const url = apiUrl("HCLOUD_ENDPOINT", "https://api.hetzner.cloud/v1", path);
  return sendJson(method, url, { authorization: `Bearer ${process.env.HETZNER_API_TOKEN}` }, body);
}

function parseResponse<Body>(reply: Reply): Body {
  if (reply.ok) return parseJson<Body>(reply);
  const cause = tryParseJson<{ error?: ApiError }>(reply)?.error;
  const error = failure(reply, cause?.message, AUTH_HINT);
  throw ZONE_BUSY_CODES.includes(cause?.code ?? "") ? new TransientError(error.message) : error;
}

const recordSetPath = ({ zoneId, relativeName }: TxtRecord) => `/zones/${zoneId}/rrsets/${relativeName}/TXT`;

async function fetchValues(record: TxtRecord): Promise<string[]> {
  const reply = await request("GET", recordSetPath(record));
  if (reply.status === 404) return [];
  const { rrset } = parseResponse<{ rrset: { records: { value: string }[] } }>(reply);
  return rrset.records.map(({ value }) => value);
}

async function runAction(record: TxtRecord, command: string, ttl?: number): Promise<void> {
  const body = { ttl, records: [{ value: quoted(record.value) }] };
  let { action } = parseResponse<{ action: Action }>(
    await request("POST", `${recordSetPath(record)}/actions/${command}`, body),
  );
  for (let polls = 0; action.status === "running"; polls++) {
    if (polls === MAX_POLLS) throw new Error(`the action ${command} did not finish within ${MAX_POLLS} s`);
    await sleep(1);
    action = parseResponse<{ action: Action }>(await request("GET", `/actions/${action.id}`)).action;
  }
  if (action.status === "error") throw new Error(`the action ${command} has failed: ${action.error?.message}`);
}

export default dnsHook({
  async findZone(name) {
    const reply = await request("GET", `/zones/${name}`);
    // The API may reject a name with an underscore as invalid.
    if ([400, 404, 422].includes(reply.status)) return undefined;
    return String(parseResponse<{ zone: { id: number } }>(reply).zone.id);
  },

  async add(record) {
    const values = await fetchValues(record);
    if (values.some((value) => isValue(value, record.value))) return;
    // The API rejects a TTL that differs from the existing set's TTL.
    await runAction(record, "add_records", values.length === 0 ? TTL : undefined);
  },

  async remove(record) {
    const values = await fetchValues(record);
    if (values.some((value) => isValue(value, record.value))) await runAction(record, "remove_records");
  },
});
