import { sleep } from "dgate";
import { afterEach, expect, gateway, mockFetch, test, upstream, vi } from "dgate/test";

const URL = "https://crowdsec.test";
const decision = (id: number, value: string, duration = "3h59m58.5s") => ({ id, value, duration, scenario: "probing" });

/** `reply` sets the Local API's next responses, and makes an update due. */
function setUp(decisions: object[], settings = {}) {
  let respond = () => Response.json({ new: decisions, deleted: null });
  const api = mockFetch(`${URL}/v1/decisions/stream?*`, () => respond());
  // The endpoint without a stream, which the plugin asks after the stream has returned a list.
  const database = { status: 200 };
  mockFetch(`${URL}/v1/decisions?scopes=*`, async () =>
    database.status !== 200
      ? new Response(null, { status: database.status })
      : Response.json((await respond().json()).new),
  );
  const gw = gateway({
    plugins: [{ name: "module/crowdsec", config: { url: `${URL}/`, api_key: "key", refresh: "1s", ...settings } }],
    collections: ["crowdsec-decisions"],
    service: upstream(),
    limits: { cpu: "10s" },
  });
  async function status(ip: string) {
    const response = await gw.fetch("/", { client: { ip } });
    await response.text();
    return response.status;
  }
  async function update(next = respond) {
    respond = next;
    if (api.requests.length > 0) await sleep(1100);
    await status("127.0.0.1");
    await gw.settled();
  }
  return { api, database, gw, status, update };
}

const slow = { timeout: "60s" } as const;

afterEach(() => void vi.useRealTimers());

test.each([
  ["192.0.2.1", "192.0.2.1", "192.0.2.2"],
  ["172.16.0.0/13", "172.23.255.255", "172.24.0.0"],
  ["10.1.2.3/8", "10.200.0.1", "11.0.0.0"],
  ["::ffff:192.0.2.1", "192.0.2.1", "192.0.2.2"],
  ["::ffff:10.0.0.0/104", "10.200.0.1", "11.0.0.0"],
  ["0.0.0.0/0", "192.0.2.1", "2001:db8::1"],
  ["::/0", "2001:db8::1", "192.0.2.1"],
  ["2001:DB8::/33", "2001:db8:7fff::1", "2001:db8:8000::1"],
  ["2001:0db8:0:0:0:0:0:1", "2001:db8::1", "2001:db8::2"],
])(
  "a decision for %s bans %s, but not %s",
  async (value, inside, outside) => {
    const { gw, status, update } = setUp([decision(1, value), decision(2, "not an address")]);
    await update();
    expect(await status(outside)).toBe(200);
    expect(await status(inside)).toBe(403);
    expect(gw.logFields.crowdsec_scenario).toBe("probing");
  },
  slow,
);

test(
  "an address stays banned until its last decision is deleted",
  async () => {
    const { api, status, update } = setUp([decision(1, "192.0.2.1"), decision(2, "192.0.2.1")]);
    await update();
    await update(() => Response.json({ new: [decision(3, "192.0.2.3")], deleted: [decision(1, "192.0.2.1", "-1s")] }));
    expect([await status("192.0.2.1"), await status("192.0.2.3")]).toEqual([403, 403]);
    await update(() => Response.json({ new: null, deleted: [decision(2, "192.0.2.1", "-1s")] }));
    expect([await status("192.0.2.1"), await status("192.0.2.3")]).toEqual([200, 403]);
    expect(api.requests[0].url).toContain("startup=true");
    expect(api.requests[1].url).toContain("startup=false");
    expect(api.requests[1].headers.get("x-api-key")).toBe("key");
  },
  slow,
);

test.each<[string, () => Response]>([
  ["an error", () => new Response(null, { status: 500 })],
  ["another server's JSON", () => Response.json({ status: "ok" })],
  ["a truncated list", () => new Response('{"new": [')],
])(
  "after %s, decisions apply until they expire, and the next update replaces all of them",
  async (_, failure) => {
    const { api, status, update } = setUp([decision(1, "192.0.2.1"), decision(2, "192.0.2.2", "900ms")]);
    await update();
    await update(failure);
    expect([await status("192.0.2.1"), await status("192.0.2.2")]).toEqual([403, 200]);
    await update(() => Response.json({ new: [decision(3, "192.0.2.3", "1000000h0m0s")], deleted: null }));
    expect([await status("192.0.2.1"), await status("192.0.2.3")]).toEqual([200, 403]);
    expect(api.requests[2].url).toContain("startup=true");
  },
  slow,
);

test(
  "if only the stream is available, a complete download adds bans and lifts none",
  async () => {
    const { database, status, update } = setUp([decision(1, "192.0.2.0/28")]);
    database.status = 404;
    await update();
    await update(() => new Response(null, { status: 500 }));
    await update(() => Response.json({ new: [decision(2, "192.0.2.20")], deleted: null }));
    expect([await status("192.0.2.1"), await status("192.0.2.20"), await status("192.0.2.21")]).toEqual([
      403, 403, 200,
    ]);
  },
  slow,
);

test(
  "a list that a database failure has cut short lifts no ban",
  async () => {
    const { database, status, update } = setUp([decision(1, "192.0.2.1"), decision(2, "192.0.2.2")]);
    await update();
    await update(() => new Response(null, { status: 403 }));
    database.status = 500;
    await update(() => Response.json({ new: [decision(1, "192.0.2.1")], deleted: [] }));
    expect(await status("192.0.2.2")).toBe(403);
    await update(() => Response.json({ new: [decision(1, "192.0.2.1")], deleted: [decision(2, "192.0.2.2", "-1s")] }));
    expect([await status("192.0.2.1"), await status("192.0.2.2")]).toEqual([403, 200]);
  },
  slow,
);

test(
  "deleting a blocklist's refreshed decision lifts its ban, but no ban from another source",
  async () => {
    const listed = (id: number, value: string, origin: string) => ({ ...decision(id, value), origin });
    const { status, update } = setUp([
      listed(1, "192.0.2.1", "CAPI"),
      listed(2, "192.0.2.2", "lists"),
      listed(3, "192.0.2.3", "cscli"),
    ]);
    await update();
    const deleted = [listed(4, "192.0.2.1", "CAPI"), listed(5, "192.0.2.2", "lists"), listed(6, "192.0.2.3", "CAPI")];
    await update(() => Response.json({ new: null, deleted }));
    expect([await status("192.0.2.1"), await status("192.0.2.2"), await status("192.0.2.3")]).toEqual([200, 200, 403]);
  },
  slow,
);

test.each([
  [true, 200],
  [false, 503],
])("without a copy, fail_open: %s gives %d", async (fail_open, expected) => {
  const { status, update } = setUp([], { fail_open, exempt: ["10.0.0.0/8"] });
  await update(() => new Response(null, { status: 403 }));
  expect([await status("192.0.2.1"), await status("10.0.0.1")]).toEqual([expected, 200]);
});

test(
  "exempt addresses pass, and concurrent requests share one update",
  async () => {
    const { api, gw, status } = setUp([decision(1, "192.0.2.0/24")], { exempt: ["192.0.2.128/25"], refresh: "1h" });
    await Promise.all(Array.from({ length: 10 }, () => status("127.0.0.1")));
    await gw.settled();
    expect([await status("192.0.2.127"), await status("192.0.2.128")]).toEqual([403, 200]);
    expect(api.requests).toHaveLength(1);
  },
  slow,
);

test(
  "the stored documents keep their format",
  async () => {
    const { gw, update } = setUp([decision(7, "10.0.0.0/8")]);
    await update();
    const { items } = await gw.collection("crowdsec-decisions").list();
    expect(items.map(({ id }) => id)).toEqual([`${URL}#156`, `${URL}#status`]);
    expect(items[0].data).toEqual({ "ipv4:0a/104": { 7: { scenario: "probing", expires_at: expect.any(Number) } } });
    expect(items[1].data).toMatchObject({ prefix_lengths: [104], updated_at: expect.any(Number) });
  },
  slow,
);

test(
  "an allowed address is banned by the next update, even if an exempt request starts the update",
  async () => {
    const { status, update } = setUp([], { exempt: ["127.0.0.1"] });
    await update();
    expect([await status("192.0.2.1"), await status("192.0.2.1")]).toEqual([200, 200]);
    await update(() => Response.json({ new: [decision(1, "192.0.2.1")], deleted: null }));
    expect([await status("192.0.2.1"), await status("192.0.2.1")]).toEqual([403, 403]);
  },
  slow,
);

test(
  "changes to the shared copy apply before the entry's own update is due",
  async () => {
    const { gw, status, update } = setUp([], { refresh: "1h" });
    await update();
    vi.useFakeTimers();
    expect([await status("10.0.0.1"), await status("10.0.0.1")]).toEqual([200, 200]);
    const copy = gw.collection("crowdsec-decisions");
    const time = Date.now() + 1;
    await copy.put(`${URL}#156`, { "ipv4:0a/104": { 7: { scenario: "probing", expires_at: time + 60_000 } } });
    await copy.put(`${URL}#status`, { attempted_at: time, updated_at: time, changed_at: time, prefix_lengths: [104] });
    vi.advanceTimersByTime(51);
    expect(await status("10.0.0.1")).toBe(403);
  },
  slow,
);
