// The informational members of `process`. They are the same on every machine, like those of `node:os`, except that the
// memory is that of the module's engine.
import { natives } from "dgate:idl";

const native = natives<{ memory(): { used: number; limit: number } }>("dgate:workers/process_info");

const zero = () => 0;
const ignore = () => {};
const noCpuTime = () => ({ user: 0, system: 0 });

export function memoryUsage() {
  const { used } = native.memory();
  return { rss: used, heapTotal: used, heapUsed: used, external: 0, arrayBuffers: 0 };
}
memoryUsage.rss = () => native.memory().used;

export const constrainedMemory = () => native.memory().limit;
export const availableMemory = () => Math.max(0, constrainedMemory() - memoryUsage.rss());

const RESOURCE_COUNTERS = `userCPUTime systemCPUTime maxRSS sharedMemorySize unsharedDataSize unsharedStackSize minorPageFault
  majorPageFault swappedOut fsRead fsWrite ipcSent ipcReceived signalsCount voluntaryContextSwitches involuntaryContextSwitches`;

export const resourceUsage = () => Object.fromEntries(RESOURCE_COUNTERS.split(/\s+/).map((name) => [name, 0]));
export const cpuUsage = noCpuTime;
export const threadCpuUsage = noCpuTime;

export const allowedNodeEnvironmentFlags = new Set<string>();
export const argv0 = "dgate";
export const config = { target_defaults: {}, variables: {} };
export const debugPort = 0;
export const execPath = "/dgate";
export const features = { debug: false, inspector: false, ipv6: true, tls: true, typescript: false, uv: false };
export const ppid = 0;
export const release = { name: "dgate" };
export const sourceMapsEnabled = true;

export const getActiveResourcesInfo = (): string[] => [];
export const getegid = zero;
export const geteuid = zero;
export const getgid = zero;
export const getgroups = (): number[] => [];
export const getuid = zero;
export const hasUncaughtExceptionCaptureCallback = () => false;
export const ref = ignore;
export const setSourceMapsEnabled = ignore;
export const umask = () => 0o022;
export const unref = ignore;
