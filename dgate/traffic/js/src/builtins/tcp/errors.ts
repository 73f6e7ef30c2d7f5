// Creates the socket errors that originate in JavaScript, and adds Node's fields to the native errors from `errors.rs`.
import { nodeError } from "dgate:node/errors";

/** Linux error numbers, negated as in Node. */
const ERROR_NUMBERS: Record<string, number> = {
  EPIPE: -32,
  ENETUNREACH: -101,
  ECONNRESET: -104,
  ETIMEDOUT: -110,
  ECONNREFUSED: -111,
  EHOSTUNREACH: -113,
  ENOTFOUND: -3008,
};

/** Adds `errno`, `syscall` and address fields to a system call error. */
export function withDetails(error: Error & { code?: string }, host: string, port?: number): Error {
  const errno = ERROR_NUMBERS[error.code ?? ""];
  const syscall = /^(connect|getaddrinfo|read|write) /.exec(error.message)?.[1];
  if (!errno || !syscall) return error;
  Object.assign(error, { errno, syscall });
  if (syscall === "getaddrinfo") Object.assign(error, { hostname: host });
  if (syscall === "connect") Object.assign(error, { address: host, port });
  return error;
}

export const unreadPlainBytes = () =>
  nodeError(Error, "EPROTO", "TLS cannot start, because the server has sent plain bytes that are not read yet");

export const socketClosed = () => nodeError(Error, "ERR_SOCKET_CLOSED", "Socket is closed");

export const unsupported = (message: string) => nodeError(Error, "ERR_FEATURE_UNAVAILABLE_ON_PLATFORM", message);
