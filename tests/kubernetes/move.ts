// The move from ingress-nginx in the steps of the manual, while a visitor follows the address in the status of an Ingress.
// A small server stands in for nginx, and the test writes the objects that its chart and its controller would.

import assert from "node:assert/strict";
import { dirname, join } from "node:path";
import { setTimeout } from "node:timers/promises";
import { podOf } from "./controller.ts";
import { endpoints, pods } from "./kubelet.js";
import { api, kubeconfig, namespace } from "./kubernetes.js";
import { Objects, startApplication } from "./objects.ts";
import { Release } from "./release.js";
import { ask, binary, eventually, run } from "./world.js";

const classes = "/apis/networking.k8s.io/v1/ingressclasses";
const snippet = "nginx.ingress.kubernetes.io/configuration-snippet";
const balancer = "192.0.2.2";
const site = new Objects("legacy");
const headers = { host: "site.test" };

const withAddress = (ip: string) => ({ status: { loadBalancer: { ingress: [{ ip }] } } });

const print = (...flags: string[]) =>
  run(join(dirname(binary), "dgate-controller"), [
    "kubernetes",
    "--ingress-nginx",
    "--print",
    "--namespaces=legacy",
    `--kubeconfig=${kubeconfig}`,
    ...flags,
  ]);

/** Does the work of DNS and of DGate's load balancer. */
async function visit() {
  const [address] = await site.addresses("site");
  if (address !== balancer) return ask(`http://${address}:3000/`, { headers });
  const [{ addresses }] = endpoints("move", "dgate");
  return ask(`http://${addresses[0]}:8080/`, { headers });
}

/** Visits the site until `stop`. `answers` gets each one that differs from the one before. */
function startVisitor() {
  const answers: string[] = [];
  let running = true;
  let current: Promise<string>;
  const visits = (async () => {
    for (; running; await setTimeout(100)) {
      current = visit().then(({ status, text }) => `${status} ${text}`, String);
      const answer = await current;
      if (answer !== answers.at(-1)) answers.push(answer);
    }
  })();
  return {
    answers,
    finishVisit: () => current,
    stop() {
      running = false;
      return visits;
    },
  };
}

export async function moveFromNginx(step) {
  const controller = { enabled: true, ingressNginx: true, className: "move", namespaces: ["legacy"] };
  // An old pod drains until the test ends it, so a busy machine cannot lose a request.
  const release = new Release("move", {
    mode: "stateless",
    replicas: 1,
    shutdown: { drainSeconds: 3600 },
    service: { type: "LoadBalancer" },
    controller: { ...controller, status: false },
  });
  const nginx = await startApplication("nginx");
  await api(classes, "POST", { metadata: { name: "nginx" }, spec: { controller: "k8s.io/ingress-nginx" } });
  await namespace("legacy");
  await site.service("application");
  await site.ingress("site", { ingressClassName: "nginx" }, { [snippet]: "deny 192.0.2.99;" });
  await site.change("ingresses", "site/status", withAddress(nginx.address));
  const visitor = startVisitor();
  let node: Awaited<ReturnType<Release["settled"]>>;

  /** Upgrades the release, and ends the old pod once the load balancer has dropped it. */
  async function replacePod(values) {
    await release.helm(values);
    await eventually(() => {
      const listed = endpoints("move", "dgate").map(({ targetRef }) => pods.get(targetRef.uid)?.container);
      assert.ok(node.stopped && listed.length === 1 && listed[0] !== node);
    });
    await visitor.finishVisit();
    await node.kill();
    [node] = await release.settled(node);
  }

  await step("--print fails for what would be closed, and names the global restrictions", async () => {
    await site.create("configmaps", "ingress-nginx-controller", {
      metadata: { labels: { "app.kubernetes.io/name": "ingress-nginx" } },
      data: { "block-cidrs": "192.0.2.98" },
    });
    await assert.rejects(print(), /configuration-snippet.*`block-cidrs`.*would refuse requests.*legacy\/site/s);
    await site.change("ingresses", "site", { metadata: { annotations: { [snippet]: "add_header X-Moved yes;" } } });
    await assert.rejects(print(), /would be lost/);
    assert.match(await print("--nginx-moved=block-cidrs"), /x-moved/);
  });

  await step("serves beside nginx with the role editor, and writes nothing", async () => {
    await site.ingress(
      "vault",
      { ingressClassName: "nginx" },
      { "nginx.ingress.kubernetes.io/ssl-passthrough": "true" },
    );
    // Two releases must not create it at the same time.
    await eventually(() => api("/apis/apiextensions.k8s.io/v1/customresourcedefinitions/filters.dgate.io"));
    [node] = await release.install();
    await api(`${release.core}/services/dgate/status`, "PATCH", withAddress(balancer));
    assert.equal((await ask(`http://${node.address}:8080/`, { headers })).text, "application");
    assert.match(await node.exec("dgate", "list", "streams"), /legacy.vault/);
    await assert.rejects(podOf(node).sidecar.exec("dgate", "put", "namespace", "more"), /role `admin`/);
    await assert.rejects(new Objects("move").get("leases", "dgate-controller"), /not found/);
    assert.deepEqual(await site.addresses("site"), [nginx.address]);
  });

  await step("takes the address over", async () => {
    await replacePod({ controller });
    await eventually(() => assert.equal(visitor.answers.at(-1), "200 application"));
  });

  await step("serves after ingress-nginx is uninstalled, also in a new pod, and no request has failed", async () => {
    await nginx.stop();
    await api(`${classes}/nginx`, "DELETE");
    await replacePod({ controller, podAnnotations: { restarted: "true" } });
    await visitor.finishVisit();
    assert.deepEqual(visitor.answers, ["200 nginx", "200 application"]);
  });
  await visitor.stop();
}
