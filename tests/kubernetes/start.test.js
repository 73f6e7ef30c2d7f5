// Tests the Helm chart: DGATE_BIN=target/debug/dgate node --test tests/kubernetes
//
// This file runs scenarios.js with its own network, mounts and process ids. So no packet leaves the test, and the kernel
// ends all processes when it ends. dgate-controller must be beside DGATE_BIN.

import { spawnSync } from "node:child_process";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";

const programs = ["helm", "kube-apiserver", "kube-controller-manager", "etcd", "ip", "unshare", "nsenter", "setpriv"];
const unshare = ["unshare", "--net", "--mount", "--pid", "--kill-child", "--mount-proc"];
const works = (command, ...args) => spawnSync(command, args).status === 0;

function obstacle() {
  const missing = programs.filter((program) => !works("sh", "-c", `command -v ${program}`));
  if (missing.length > 0) return `not on PATH: ${missing.join(", ")}. See .github/CONTRIBUTING.md`;
  if (!works(...unshare, "ip", "link", "add", "pods", "type", "bridge")) return "namespaces need root";
}

const reason = obstacle();
if (reason) {
  test("the chart", { skip: `SKIPPED: ${reason}` });
} else {
  const work = mkdtempSync(join(tmpdir(), "dgate-kubernetes-"));
  const scenarios = [process.execPath, ...process.execArgv, join(import.meta.dirname, "scenarios.js"), work];
  const { status } = spawnSync("setpriv", ["--pdeathsig=KILL", ...unshare, ...scenarios], { stdio: "inherit" });
  rmSync(work, { recursive: true, force: true });
  process.exitCode = status ?? 1;
}
