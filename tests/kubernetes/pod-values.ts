// The key that stateless pods share, and the values that platform teams add to the pods.

import assert from "node:assert/strict";
import { api, apply, chart, helm, namespace } from "./kubernetes.js";
import { Release } from "./release.js";
import { bridge } from "./world.js";

const render = (space: string, values) => helm(["template", "dgate", chart, `--namespace=${space}`], values);

const STICKY = {
  services: [{ name: "app", urls: [`http://${bridge}:9`], load_balancer: { sticky: "server" } }],
  routes: [{ name: "app", paths: ["/app"], service: "app" }],
};

export async function stateKey(step) {
  const values = { mode: "stateless", replicas: 1, config: { resources: STICKY } };
  const storedKey = async (release) => (await api(`${release.core}/secrets/dgate-state-key`)).data.key;
  /** A gateway reports sticky cookies as unshared unless it has accepted the key. */
  async function assertKeyIsUsed(release) {
    const [node] = await release.settled();
    const { notices } = await node.json("status");
    assert.deepEqual(
      notices.map(({ code }) => code),
      ["storage_off"],
    );
  }
  const installed = new Release("key-helm", values);
  let key: string;

  await step("Helm generates a key, and an upgrade keeps it", async () => {
    await installed.install();
    await assertKeyIsUsed(installed);
    key = await storedKey(installed);
    await installed.upgrade({ commonLabels: { team: "edge" } });
    assert.equal(await storedKey(installed), key);
  });

  await step("`helm template` prints no key, and a Job stores one that later syncs keep", async () => {
    const release = new Release("key-gitops", values);
    await namespace(release.space);
    const rendered = await render(release.space, release.values);
    assert.equal(await render(release.space, release.values), rendered);
    assert.equal((await apply(rendered))["Secret/dgate-state-key"].data, undefined);
    await assertKeyIsUsed(release);
    const filled = await storedKey(release);
    assert.notEqual(filled, key);
    // The labels change the Job's immutable template, so they need a new Job.
    await apply(await render(release.space, { ...release.values, commonLabels: { team: "edge" } }));
    await release.settled();
    assert.equal(await storedKey(release), filled);
  });

  await step("a key of your own needs no Secret or Job from the chart", async () => {
    const env = [{ name: "DGATE_SECRET_KEY_FILE", value: "/vault/key" }];
    for (const own of [{ storage: { existingSecret: "own" } }, { env }]) {
      assert.doesNotMatch(await render("default", { mode: "stateless", ...own }), /state-key|kind: Job/);
    }
  });
}

export async function podValues(step) {
  const tryOut = async (values) => apply(await render("pod-values", values), "&dryRun=All");
  const ports = (rule) => rule.ports.map(({ port, protocol }) => `${port}/${protocol}`);
  await namespace("pod-values");

  await step("common labels are on all objects, but in no selector or volume template", async () => {
    const commonLabels = { team: "edge", cost: "100" };
    const objects = await tryOut({ mode: "cluster", commonLabels, service: { labels: { team: "network" } } });
    for (const [name, { metadata }] of Object.entries<{ metadata }>(objects)) {
      assert.equal(metadata.labels.cost, "100", name);
      assert.equal(metadata.labels.team, name === "Service/dgate" ? "network" : "edge", name);
    }
    const { selector, template, volumeClaimTemplates } = objects["StatefulSet/dgate"].spec;
    assert.equal(template.metadata.labels.team, "edge");
    assert.doesNotMatch(JSON.stringify([selector, volumeClaimTemplates, objects["Service/dgate"].spec]), /team/);
  });

  await step("`storage: none` is valid only for stateless pods", async () => {
    const config = { storage: "none" };
    assert.match(await render("pod-values", { mode: "stateless", config }), /storage: none/);
    await assert.rejects(render("pod-values", { mode: "single", config }), /needs mode=stateless/);
  });

  await step("extra containers and arguments follow those of the chart", async () => {
    const objects = await tryOut({
      mode: "stateless",
      extraArgs: ["--await-restore"],
      extraContainers: [{ name: "logs", image: "logs" }],
      extraInitContainers: [{ name: "mesh", image: "mesh", restartPolicy: "Always" }],
      controller: { enabled: true, namespaces: ["pod-values"], extensions: ["*"], extraArgs: ["--no-hsts"] },
    });
    const { containers, initContainers } = objects["Deployment/dgate"].spec.template.spec;
    assert.deepEqual(
      [...initContainers, ...containers].map(({ name }) => name),
      ["mesh", "keys", "controller", "dgate", "logs"],
    );
    assert.equal(containers[0].args.at(-1), "--await-restore");
    assert.deepEqual(initContainers[2].args.slice(-2), ["--extensions=*", "--no-hsts"]);
  });

  await step("the NetworkPolicy opens every proxy listener, and restricts the other ports", async () => {
    const proxy = { tls: { self_signed: true, http3: true }, streams: { listen: ":5432" } };
    const values = { mode: "cluster", admin: { expose: true }, config: { proxy }, networkPolicy: { enabled: true } };
    const { spec } = (await tryOut(values))["NetworkPolicy/dgate"];
    assert.deepEqual(spec.policyTypes, ["Ingress"]);
    assert.deepEqual(
      spec.ingress.map((rule) => [ports(rule), rule.from]),
      [
        [["8080/TCP", "8443/TCP", "5432/TCP", "8443/UDP"], undefined],
        [["9081/TCP"], [{ namespaceSelector: {} }]],
        [["9080/TCP"], [{ podSelector: {} }]],
        [["9090/TCP"], [{ podSelector: spec.podSelector }]],
      ],
    );
  });

  await step("egress rules leave DNS and the other nodes reachable", async () => {
    const networkPolicy = { enabled: true, egress: [{ ports: [{ port: 443 }] }] };
    const { spec } = (await tryOut({ mode: "cluster", networkPolicy }))["NetworkPolicy/dgate"];
    assert.deepEqual(spec.policyTypes, ["Ingress", "Egress"]);
    assert.deepEqual(spec.egress.map(ports), [["53/UDP", "53/TCP"], ["9090/TCP"], ["443/TCP"]]);
  });

  await step("errors name the value", async () => {
    for (const [values, error] of [
      [{ commonLabels: { "app.kubernetes.io/name": "edge" } }, /remove it from commonLabels/],
      [{ hostNetwork: true, networkPolicy: { enabled: true } }, /remove networkPolicy.enabled/],
      [{ extraContainers: [{ name: "logs" }] }, /extraContainers/],
      [{ controller: { enabled: true, extensions: ["team-*"] } }, /extensions/],
    ] as const) {
      await assert.rejects(render("default", values), error);
    }
  });
}
