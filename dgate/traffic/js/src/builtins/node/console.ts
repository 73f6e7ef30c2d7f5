// The `node:console` module, which re-exports the global `console`.
import { console } from "dgate:console";

// biome-ignore format: a list
export const {
  assert, count, countReset, debug, dir, error, group, groupCollapsed, groupEnd, info, log, table, time, timeEnd, timeLog,
  trace, warn,
} = console as Record<string, unknown>;

export default console;
