// The objects of Kubernetes that users of the controller write, and the applications behind them.

import { once } from "node:events";
import { createServer } from "node:http";
import { api } from "./kubernetes.js";
import { eventually, shell } from "./world.js";

const gatewayGroup = "gateway.networking.k8s.io";
const gatewayKinds = {
  gatewayclasses: "GatewayClass",
  gateways: "Gateway",
  httproutes: "HTTPRoute",
  grpcroutes: "GRPCRoute",
  tlsroutes: "TLSRoute",
  tcproutes: "TCPRoute",
  referencegrants: "ReferenceGrant",
  backendtlspolicies: "BackendTLSPolicy",
};
const versions = {
  endpointslices: "discovery.k8s.io/v1",
  filters: "dgate.io/v1alpha1",
  ingresses: "networking.k8s.io/v1",
  leases: "coordination.k8s.io/v1",
  ...Object.fromEntries(Object.keys(gatewayKinds).map((plural) => [plural, `${gatewayGroup}/v1`])),
};
const customKinds = { ...gatewayKinds, filters: "Filter" };

/** Installs CRDs of Gateway API that accept any field. Unlike the official ones, they add no defaults. */
export async function installGatewayApi() {
  const schema = { openAPIV3Schema: { type: "object", "x-kubernetes-preserve-unknown-fields": true } };
  for (const [plural, kind] of Object.entries(gatewayKinds)) {
    await api("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", "POST", {
      metadata: { name: `${plural}.${gatewayGroup}`, annotations: { "api-approved.kubernetes.io": "unapproved" } },
      spec: {
        group: gatewayGroup,
        scope: kind === "GatewayClass" ? "Cluster" : "Namespaced",
        names: { kind, plural },
        versions: [{ name: "v1", served: true, storage: true, subresources: { status: {} }, schema }],
      },
    });
  }
  for (const plural of Object.keys(gatewayKinds)) await eventually(() => api(`/apis/${gatewayGroup}/v1/${plural}`));
}

let applications = 0;

/** Starts an application at an address of its own. It answers with its name. */
export async function startApplication(name: string) {
  applications += 1;
  const address = `10.88.1.${applications}`;
  await shell(`ip address add ${address}/16 dev pods`);
  const server = createServer((_, response) => response.end(name));
  await once(server.listen(3000, address).unref(), "listening");
  const stop = () => once(server.close(), "close");
  return { address, stop };
}

/** The objects of one namespace. */
export class Objects {
  readonly space: string;

  constructor(space: string) {
    this.space = space;
  }

  path(plural: string) {
    const root = plural in versions ? `/apis/${versions[plural]}` : "/api/v1";
    return `${root}/namespaces/${this.space}/${plural}`;
  }

  get(plural: string, name: string) {
    return api(`${this.path(plural)}/${name}`);
  }

  create(plural: string, name: string, fields) {
    const type = plural in customKinds ? { apiVersion: versions[plural], kind: customKinds[plural] } : {};
    return api(this.path(plural), "POST", { ...type, ...fields, metadata: { name, ...fields.metadata } });
  }

  change(plural: string, name: string, fields) {
    return api(`${this.path(plural)}/${name}`, "PATCH", fields);
  }

  /** Creates the Service `app` with one application, and returns that. */
  async service(answer: string) {
    const application = await startApplication(answer);
    await this.create("services", "app", { spec: { ports: [{ name: "web", port: 80, targetPort: 3000 }] } });
    await this.create("endpointslices", "app", {
      metadata: { labels: { "kubernetes.io/service-name": "app" } },
      addressType: "IPv4",
      ports: [{ name: "web", port: 3000 }],
    });
    await this.endpoints([application]);
    return application;
  }

  /** Sets the endpoints of the Service `app`. */
  endpoints(ready, terminating: { address: string }[] = []) {
    const endpoints = [...ready, ...terminating].map((application) => {
      const isReady = ready.includes(application);
      return { addresses: [application.address], conditions: { ready: isReady, serving: true, terminating: !isReady } };
    });
    return this.change("endpointslices", "app", { endpoints });
  }

  /** Creates an Ingress that leads the host NAME.test to the Service `app`. */
  ingress(name: string, spec = {}, annotations = {}) {
    const paths = [{ path: "/", pathType: "Prefix", backend: { service: { name: "app", port: { name: "web" } } } }];
    const rules = [{ host: `${name}.test`, http: { paths } }];
    return this.create("ingresses", name, { metadata: { annotations }, spec: { rules, ...spec } });
  }

  /** The addresses in the status of an Ingress. */
  async addresses(name: string) {
    const { status } = await this.get("ingresses", name);
    return status.loadBalancer.ingress?.map(({ ip, hostname }) => ip ?? hostname);
  }

  /** The messages of the Warning events about an object. */
  async warnings(name: string) {
    const { items } = await api(`${this.path("events")}?fieldSelector=type=Warning,involvedObject.name=${name}`);
    return items.map(({ message }) => message).join("\n");
  }
}
