// Starts benchmark processes pinned to one core, and stops them by process group.

import { spawn } from "node:child_process";
import { closeSync, openSync, readFileSync } from "node:fs";
import { basename, join } from "node:path";
import { PATH } from "./tools.ts";

/** Omits `DGATE_*` variables, because they would override the configuration. */
const inherited = Object.fromEntries(Object.entries(process.env).filter(([name]) => !name.startsWith("DGATE_")));

/** Disables storage with a variable, because releases before 4.0 reject `storage: none` in the file. */
const env = { ...inherited, PATH, DGATE_STORAGE: "none" };

/** Each program leads its own process group, which includes its workers. */
const running = new Map<number, Promise<unknown>>();

export interface Program {
  pid: number;
  /** The exit code, or null after a signal. */
  ended: Promise<number | null>;
  /** Returns the combined stdout and stderr. */
  output(): string;
}

function kill(pid: number): void {
  try {
    process.kill(-pid, "SIGKILL");
  } catch {
    // The process group has already exited.
  }
}

export function start(command: string[], core: number, folder: string): Program {
  const log = join(folder, `${basename(command[0] ?? "")}-${running.size}.log`);
  const file = openSync(log, "w");
  const child = spawn("taskset", ["-c", String(core), ...command], {
    cwd: folder,
    env,
    detached: true,
    stdio: ["ignore", file, file],
  });
  closeSync(file);
  const { pid } = child;
  if (pid === undefined) throw new Error(`cannot start ${command[0]}`);
  const ended = new Promise<number | null>((resolve) => {
    child.on("exit", (code) => {
      kill(pid);
      running.delete(pid);
      resolve(code);
    });
  });
  running.set(pid, ended);
  return { pid, ended, output: () => readFileSync(log, "utf8") };
}

export const isRunning = (program: Program) => running.has(program.pid);

/** Runs a program to completion, and returns its output. */
export async function run(command: string[], core: number, folder: string, seconds: number): Promise<string> {
  const program = start(command, core, folder);
  const timer = setTimeout(() => kill(program.pid), seconds * 1000);
  const code = await program.ended;
  clearTimeout(timer);
  if (code === 0) return program.output();
  throw new Error(`${command[0]} ${code === null ? "did not finish" : "failed"}:\n${program.output().slice(-600)}`);
}

/** Stops a program gracefully, or kills it after a minute. */
export async function stop(program: Program): Promise<void> {
  process.kill(program.pid, "SIGTERM");
  const timer = setTimeout(() => kill(program.pid), 60_000);
  await program.ended;
  clearTimeout(timer);
}

/** Kills all started programs. The signals are sent synchronously, so this also works in an exit handler. */
export function stopAll(): Promise<unknown> {
  for (const pid of running.keys()) kill(pid);
  return Promise.all(running.values());
}
