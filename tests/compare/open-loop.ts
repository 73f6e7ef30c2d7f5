// A minimal HTTP/1.1 client for latency and queue scenarios. `sendAt` sends requests at planned times whether or not
// earlier ones have finished, so a stalled gateway cannot slow down the measurement.

import { once } from "node:events";
import net from "node:net";
import { setTimeout } from "node:timers/promises";

export async function connect(address: string): Promise<net.Socket> {
  const { hostname, port } = new URL(`http://${address}`);
  const socket = net.connect({ host: hostname, port: Number(port), noDelay: true });
  await once(socket, "connect");
  return socket;
}

/** Whether `received` is a whole response. Throws unless its status is 200 and it declares its length. */
export function isComplete(received: string): boolean {
  const headEnd = received.indexOf("\r\n\r\n");
  if (headEnd < 0) return false;
  const length = received.slice(0, headEnd).match(/^content-length: (\d+)/im)?.[1];
  if (!received.startsWith("HTTP/1.1 200") || !length) throw new Error(`wrong response: ${received.slice(0, 600)}`);
  return received.length >= headEnd + 4 + Number(length);
}

/** Sends a GET, or a POST of an ASCII `body`, and resolves when the response is complete. */
export function send(socket: net.Socket, path: string, body?: string): Promise<void> {
  return new Promise((resolve, reject) => {
    let received = "";
    const onClose = () => reject(new Error("the gateway closed a connection"));
    const onData = (chunk: Buffer) => {
      received += chunk.toString("latin1");
      try {
        if (!isComplete(received)) return;
        socket.off("data", onData).off("close", onClose).off("error", reject);
        resolve();
      } catch (error) {
        reject(error);
      }
    };
    if (socket.destroyed) return onClose();
    socket.on("data", onData).on("close", onClose).on("error", reject);
    const head = `${path} HTTP/1.1\r\nHost: localhost\r\n`;
    socket.write(body ? `POST ${head}Content-Length: ${body.length}\r\n\r\n${body}` : `GET ${head}\r\n`);
  });
}

/**
 * Sends a GET at each offset, in ms, and returns the latencies in ms. They include any wait for a free connection, but
 * not the lateness of this process's timer.
 */
export async function sendAt(sockets: net.Socket[], path: string, offsets: number[]): Promise<number[]> {
  const idle = [...sockets];
  const waiting: ((socket: net.Socket) => void)[] = [];
  const timeRequest = async () => {
    const since = performance.now();
    const socket = idle.shift() ?? (await new Promise<net.Socket>((resolve) => waiting.push(resolve)));
    await send(socket, path);
    const latency = performance.now() - since;
    const next = waiting.shift();
    if (next) next(socket);
    else idle.push(socket);
    return latency;
  };
  const start = performance.now();
  const requests: Promise<number>[] = [];
  for (const offset of offsets) {
    const early = start + offset - performance.now();
    if (early > 0) await setTimeout(early);
    const request = timeRequest();
    // `Promise.all` reports the failure.
    request.catch(() => {});
    requests.push(request);
  }
  return Promise.all(requests);
}
