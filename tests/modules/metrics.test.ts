import { expect, gateway, test } from "dgate/test";

const source = `import { adjustGauge, count, observe, setGauge } from "dgate/metrics";
export function requestHandler({ query }) {
  const labels = { plan: query.get("plan") };
  count("items", 2, labels);
  setGauge("items", 10, labels);
  adjustGauge("items", -0.5, labels);
  observe("items", 0.25, labels);
  return "ok";
}`;

test("a test reads each kind of metric by its labels", async () => {
  const gw = gateway({ modules: [{ source }] });
  for (const plan of ["free", "free", "gold"]) await gw.fetch(`/?plan=${plan}`);
  const read = (labels = {}) => [gw.counted("items", labels), gw.gauge("items", labels), gw.observed("items", labels)];
  expect(read()).toEqual([6, 19, { count: 3, sum: 0.75 }]);
  expect(read({ plan: "free" })).toEqual([4, 9.5, { count: 2, sum: 0.5 }]);
  expect(read({ plan: "none" })).toEqual([0, undefined, { count: 0, sum: 0 }]);
});
