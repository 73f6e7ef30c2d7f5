// The Amazon Route 53 DNS provider. A name's TXT values form one record set, which must be replaced as a whole.
import { apiUrl, failure, send, sleep, TransientError } from "./api";
import { signedHeaders } from "./aws-signature";
import { dnsHook, isValue, quoted, TTL, type TxtRecord } from "./hook";

const VERSION = "2013-04-01";
const ADVICE =
  "check AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, and allow ListHostedZonesByName, ListResourceRecordSets, " +
  "ChangeResourceRecordSets and GetChange";
/** Retryable error codes that are returned with status 400. */
const BUSY = ["Throttling", "PriorRequestNotComplete"];
/** Matches the `InvalidChangeBatch` messages caused by a concurrent modification. */
const OUTDATED = /already exists|not found|do not match/;
const POLL_SECONDS = 2;
const MAX_POLLS = 60;

interface RecordSet {
  ttl: string;
  /** The values, still XML-escaped except for quotes. */
  values: string[];
}

/** Returns the content of each element with this name. API responses never nest elements of the same name. */
function elements(xml: string, name: string): string[] {
  const matches = xml.matchAll(new RegExp(`<${name}>(.*?)</${name}>`, "gs"));
  return Array.from(matches, (match) => match[1]);
}

const element = (xml: string, name: string): string | undefined => elements(xml, name)[0];
const withQuotes = (text: string) => text.replace(/&quot;|&#34;/g, '"');
/** The API writes ids as `/hostedzone/ID` and `/change/ID`. */
const bareId = (id: string) => id.replace(/^.*\//, "");

async function call(method: string, path: string, body?: string): Promise<string> {
  const url = apiUrl("AWS_ENDPOINT_URL_ROUTE_53", "https://route53.amazonaws.com", `/${VERSION}${path}`);
  const headers = signedHeaders(method, url, body ?? "");
  if (body !== undefined) headers["content-type"] = "application/xml";
  const reply = await send(method, url, headers, body);
  if (reply.ok) return reply.text;
  const message = element(reply.text, "Message") ?? "";
  const error = failure(reply, message, ADVICE);
  const isBusy = BUSY.includes(element(reply.text, "Code") ?? "");
  const isOutdated = reply.text.includes("InvalidChangeBatch") && OUTDATED.test(message);
  throw isBusy || isOutdated ? new TransientError(error.message) : error;
}

async function readSet({ zoneId, name }: TxtRecord): Promise<RecordSet> {
  const query = new URLSearchParams({ name: `${name}.`, type: "TXT", maxitems: "1" });
  const set = element(await call("GET", `/hostedzone/${zoneId}/rrset?${query}`), "ResourceRecordSet") ?? "";
  // `name` only sets where the listing starts, so the result may be the next record set.
  if (element(set, "Name") !== `${name}.` || element(set, "Type") !== "TXT") return { ttl: String(TTL), values: [] };
  return { ttl: element(set, "TTL") ?? String(TTL), values: elements(set, "Value").map(withQuotes) };
}

function change(action: "CREATE" | "DELETE", name: string, { ttl, values }: RecordSet): string {
  if (values.length === 0) return "";
  const records = values.map((value) => `<ResourceRecord><Value>${value}</Value></ResourceRecord>`).join("");
  const set = `<Name>${name}.</Name><Type>TXT</Type><TTL>${ttl}</TTL><ResourceRecords>${records}</ResourceRecords>`;
  return `<Change><Action>${action}</Action><ResourceRecordSet>${set}</ResourceRecordSet></Change>`;
}

/** Deletes and recreates the set. Unlike `UPSERT`, this fails if another client has added a value concurrently. */
function replaceSet({ zoneId, name }: TxtRecord, old: RecordSet, values: string[]): Promise<string> {
  const changes = change("DELETE", name, old) + change("CREATE", name, { ...old, values });
  const body =
    `<ChangeResourceRecordSetsRequest xmlns="https://route53.amazonaws.com/doc/${VERSION}/">` +
    `<ChangeBatch><Changes>${changes}</Changes></ChangeBatch></ChangeResourceRecordSetsRequest>`;
  return call("POST", `/hostedzone/${zoneId}/rrset`, body);
}

/** Waits for global propagation. The gateway reaches only the nearest anycast servers, but the CA may query others. */
async function waitUntilInSync(submitted: string): Promise<void> {
  const id = bareId(element(submitted, "Id") ?? "");
  let status = element(submitted, "Status");
  for (let polls = 0; status !== "INSYNC" && polls < MAX_POLLS; polls++) {
    await sleep(POLL_SECONDS);
    status = element(await call("GET", `/change/${id}`), "Status");
  }
}

export default dnsHook({
  async findZone(name) {
    const configured = process.env.AWS_HOSTED_ZONE_ID;
    if (configured !== undefined) return bareId(configured);
    const list = await call("GET", `/hostedzonesbyname?${new URLSearchParams({ dnsname: name })}`);
    const matchingZones = elements(list, "HostedZone").filter((zone) => element(zone, "Name") === `${name}.`);
    const zones = matchingZones.filter((zone) => element(zone, "PrivateZone") !== "true");
    if (zones.length === 0) return undefined;
    if (zones.length > 1) throw new Error(`the account has several public zones ${name}: set AWS_HOSTED_ZONE_ID`);
    return bareId(element(zones[0], "Id") ?? "");
  },

  async add(record) {
    const old = await readSet(record);
    if (old.values.some((value) => isValue(value, record.value))) return;
    await waitUntilInSync(await replaceSet(record, old, [...old.values, quoted(record.value)]));
  },

  async remove(record) {
    const old = await readSet(record);
    const others = old.values.filter((value) => !isValue(value, record.value));
    if (others.length < old.values.length) await replaceSet(record, old, others);
  },
});
