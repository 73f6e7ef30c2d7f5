// A copy of a suite's folder in target/interop, with its packages and the processes that the suite starts.

import { type ChildProcess, execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { cpSync, existsSync, mkdirSync, openSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { type AddressInfo, connect, createServer } from "node:net";
import { delimiter, join, resolve } from "node:path";
import { setTimeout } from "node:timers/promises";

const TARGET = resolve(process.env.CARGO_TARGET_DIR ?? "target");
const BINARY = resolve(process.env.DGATE_BIN ?? join(TARGET, "debug/dgate"));
const STARTUP_MS = 120_000;

export class Workspace {
  readonly folder: string;
  /** Generated files and logs. Each run starts with an empty folder. */
  readonly output: string;
  readonly #env: NodeJS.ProcessEnv;
  readonly #processes: ChildProcess[] = [];

  constructor(suite: string) {
    this.folder = join(TARGET, "interop", suite);
    this.output = join(this.folder, "output");
    cpSync(join("tests/interop", suite), this.folder, { recursive: true });
    rmSync(this.output, { recursive: true, force: true });
    mkdirSync(this.output);
    const suiteTools = [join(this.folder, "venv/bin"), join(this.folder, "node_modules/.bin")];
    // The repository's tools come last, because they include an old npm.
    const path = [...suiteTools, process.env.PATH, resolve("tests/node/node_modules/.bin")];
    this.#env = { ...process.env, PATH: path.join(delimiter), DGATE_BIN: BINARY };
  }

  async install(): Promise<void> {
    await this.#whenChanged("package-lock.json", () => this.run("npm", ["ci", "--no-audit", "--ignore-scripts"]));
    await this.#whenChanged("requirements.txt", async () => {
      rmSync(join(this.folder, "venv"), { recursive: true, force: true });
      await this.run("python3", ["-m", "venv", "venv"]);
      await this.run("pip", ["install", "--no-deps", "--only-binary", ":all:", "--requirement", "requirements.txt"]);
    });
  }

  /** Calls `install` if the suite has this file, and its content has not been installed yet. */
  async #whenChanged(name: string, install: () => Promise<unknown>): Promise<void> {
    const file = join(this.folder, name);
    const stamp = `${file}.installed`;
    if (!existsSync(file) || (existsSync(stamp) && readFileSync(stamp).equals(readFileSync(file)))) return;
    await install();
    cpSync(file, stamp);
  }

  /** Runs a program to its end, and returns its standard output. */
  run(program: string, args: string[], input = ""): Promise<string> {
    return new Promise((succeeds, fails) => {
      const child = execFile(program, args, { cwd: this.folder, env: this.#env }, (error, stdout) =>
        error ? fails(new Error(`${error.message}\n${stdout}`)) : succeeds(stdout),
      );
      child.stdin?.end(input || undefined);
    });
  }

  /** Checks the types of files that import the suite's packages. `just lint` cannot, because it lacks the packages. */
  async checkTypes(...sources: string[]): Promise<void> {
    const types = ["--typeRoots", resolve("tests/node/node_modules/@types"), "--types", "node", "--skipLibCheck"];
    await this.run("tsc", ["--noEmit", "--ignoreConfig", "--strict", "--module", "nodenext", ...types, ...sources]);
  }

  /** Starts a server on a free loopback port, and returns its URL when it accepts connections. */
  async serve(name: string, command: (port: number) => [string, ...string[]]): Promise<string> {
    const port = await freePort();
    const [program, ...args] = command(port);
    const logFile = join(this.output, `${name}.log`);
    const log = openSync(logFile, "w");
    const child = spawn(program, args, { cwd: this.folder, env: this.#env, stdio: ["ignore", log, log] });
    this.#processes.push(child);
    await once(child, "spawn");
    const deadline = Date.now() + STARTUP_MS;
    while (!(await isListening(port))) {
      if (child.exitCode !== null || Date.now() > deadline) {
        throw new Error(`${name} did not start:\n${readFileSync(logFile, "utf8")}`);
      }
      await setTimeout(100);
    }
    return `http://127.0.0.1:${port}`;
  }

  /** Starts a gateway with these resources and settings of `proxy`, and returns its URL. */
  gateway(name: string, resources: object, proxy: object = {}): Promise<string> {
    return this.serve(name, (port) => {
      const file = join(this.output, `${name}.json`);
      const listeners = { proxy: { ...proxy, listen: `127.0.0.1:${port}` }, admin: { listen: "127.0.0.1:0" } };
      writeFileSync(file, JSON.stringify({ version: 1, ...listeners, storage: { path: name }, resources }));
      return [BINARY, "serve", "-c", file];
    });
  }

  stop(): void {
    for (const child of this.#processes) child.kill("SIGKILL");
  }
}

export async function freePort(): Promise<number> {
  const server = createServer();
  await once(server.listen(0, "127.0.0.1"), "listening");
  const { port } = server.address() as AddressInfo;
  await once(server.close(), "close");
  return port;
}

async function isListening(port: number): Promise<boolean> {
  const socket = connect(port, "127.0.0.1");
  try {
    await once(socket, "connect");
    return true;
  } catch {
    return false;
  } finally {
    socket.destroy();
  }
}
